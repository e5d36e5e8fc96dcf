"""The pages that show the benchmarks' figures are generated from the recorded results."""

import json
import re

import pytest

from benchmarks import document, run
from benchmarks.results import Row, is_publishable, summary


def test_partial_benchmark_run_replaces_only_its_own_sections_and_requires_complete_suites() -> None:
    """The README is only generated while all of its figures come from one run."""

    def result(version: str, only: str) -> Row:
        figures = {"total_us": 5, "cpu_percent": 4, "delivery_p50_us": 2000, "delivery_p99_us": 30_000}
        figures |= {"operations_per_s": 40, "neighbour_per_s": 9, "memory_mib": 50, "messages": 1000, "seconds": 3}
        runs = {
            name: [{key: value * factor for key, value in (figures | {"messages_per_s": 500}).items()}] * 3
            for name, factor in (("ours", 1), ("original", 2), ("original-sync", 3))
        }
        found = {name: {"runs": dict(runs), "errors": {}} for name in run.select(only, run.SELECTORS)}
        for name, load in found.items():
            if run.setup_of(name) != "cluster":
                del load["runs"]["original-sync"]
        return conditions | {"version": version, "original": "0.25.6", "jetstream": True, "loads": found}

    conditions = run.conditions(run.parse(["--only", "many"]), [])
    whole = result("first", ",".join(run.CASES))
    part = result("second", "steady,replicated")
    part["loads"]["cluster/sync"]["runs"]["original-sync"] = [{"messages_per_s": 250, "total_us": 20}] * 3
    for name, rate in (("file/sync", 1200), ("sql/sync", 1001)):
        whole["loads"][name]["runs"]["ours"] = [{"messages_per_s": rate, "total_us": 5}] * 3
    for name, rates in (
        ("memory/sync", (900, 1200, 1300)),
        ("memory/burst", (700, 800, 1100)),
    ):  # ranges that include 1
        whole["loads"][name]["runs"]["ours"] = [{"messages_per_s": rate, "total_us": 5} for rate in rates]
    page, chart = document.documents(document.suites_of(whole) | document.suites_of(part)).values()
    assert re.findall(r"Version (\w+) \(commit", page) == ["first", "second"]
    assert "**A steady service and its neighbours; Default options, three nodes.**\nVersion second " in page
    assert "| file store, beside a bulk import | 2.0 | 4.0 |  |" in page
    assert "| file store, beside a bulk import | 30 | 60 |  |" in page
    assert re.findall(r"\*\*([\d.]+)\*\*", page) == ["1.20", "2.00"]
    assert "| this server | original 0.25.6 | ratio | original with `--cluster_sync` | ratio |" in page
    assert "| 500 | 1,000 | 0.50 (0.50 to 0.50) | 250 | **2.00** (2.00 to 2.00) |" in page
    assert "| 5.0 | 10 | 0.50 (0.50 to 0.50) | 20 | 0.25 (0.25 to 0.25) |" in page
    assert re.search(r"(?s)--cluster_sync<.*>2\.00<", chart)
    single = result("third", "readme")
    single["loads"] |= part["loads"] | {"file/sync": whole["loads"]["file/sync"]}
    page, _, readme = document.documents(document.suites_of(whole) | document.suites_of(single)).values()
    assert "**Services at full load; Many clients and channels; Other settings.**" in page
    assert re.findall(r"of version (\w+)", readme) == ["third"]
    assert re.findall(r"(?m)^\| (.*) \| ([\d.]+) \|$", readme) == [
        ("three nodes, asynchronous publisher | yes, with `--cluster_sync`", "0.33"),
        ("three nodes, one synchronous publisher | no, which is its default", "0.50"),
        ("file store, one synchronous publisher | yes", "1.20"),
        ("file store, four workers with MaxInflight 1 | yes", "0.50"),
    ]
    part["loads"]["file/alone"]["errors"] = {"original": "no reply"}
    with pytest.raises(ValueError, match="file/alone failed"):
        document.suites_of(part)
    del part["loads"]["file/alone"]
    with pytest.raises(ValueError, match="file/alone is missing"):
        document.suites_of(part)


@pytest.mark.parametrize(
    ("counts", "has_median", "has_p99"),
    [
        ((1000, 1000, 1000), True, True),
        ((5000, 999, 5000), True, False),
        ((333, 334, 333), True, False),
        ((333, 333, 333), False, False),
    ],
)
def test_percentile_is_published_only_from_a_thousand_messages(
    counts: tuple[int, ...], has_median: bool, has_p99: bool
) -> None:
    results = json.loads(document.RESULTS.read_text())
    load = results["steady"]["loads"]["file/alone"]
    figures = {"cpu_percent": 4, "delivery_p50_us": 7_770_000, "delivery_p99_us": 9_990_000}
    load["runs"] = {name: [figures | {"messages": count} for count in counts] for name in ("ours", "original")}

    page, *_ = document.documents(results).values()
    for text in (summary(load, is_steady=True), page):
        assert ("7,770" in text, "9,990" in text) == (has_median, has_p99)
    assert ("ours ÷ its p50" in summary(load, is_steady=True)) == has_median


def test_default_rounds_have_enough_messages_for_the_latency_of_every_service() -> None:
    """A tenth is to spare, because the services publish at random times."""
    options = run.parse(["--only", "many"])
    without_p99 = set()
    for name in run.select("light,steady", run.SELECTORS):
        case = run.CASES[name]
        messages = 0.9 * case.load.rate * case.length * options.seconds
        rounds = [{"messages": messages, "delivery_p50_us": 1, "delivery_p99_us": 1}] * options.rounds
        assert is_publishable(rounds, "delivery_p50_us") == (case.load.rate > 0), name
        if not is_publishable(rounds, "delivery_p99_us"):
            without_p99.add(case.load.rate)
    assert without_p99 == {0, 20}


def test_results_of_a_new_release_replace_all_those_of_the_previous_one() -> None:
    old = {suite: {"version": "old"} for suite in document.SECTIONS}
    new = {suite: {"version": "new"} for suite in run.README_SUITES}
    assert document.of_one_release(old | new, "new") == new

    del new["replicated"]
    with pytest.raises(ValueError, match="version new has no results for replicated: "):
        document.of_one_release(old | new, "new")


def test_generated_benchmark_pages_match_the_recorded_results() -> None:
    for path, text in document.documents(json.loads(document.RESULTS.read_text())).items():
        assert path.read_text() == text, "run benchmarks/document.py"
