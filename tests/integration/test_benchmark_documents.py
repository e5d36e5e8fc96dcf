"""The pages that show the benchmarks' figures are generated from the recorded results."""

import json
import re

import pytest

from benchmarks import document, run
from benchmarks.results import Row


def test_partial_benchmark_run_replaces_only_its_own_sections_and_requires_complete_suites() -> None:
    """The README is only generated while all of its figures come from one run."""

    def result(version: str, only: str) -> Row:
        figures = {"total_us": 5, "cpu_percent": 4, "delivery_p50_us": 2000, "delivery_p99_us": 30_000}
        figures["operations_per_s"] = 40
        runs = {
            name: [{key: value * factor for key, value in (figures | {"messages_per_s": 500}).items()}] * 3
            for name, factor in (("ours", 1), ("original", 2), ("original-sync", 3))
        }
        found = {name: {"runs": dict(runs), "errors": {}} for name in run.select(only, run.SELECTORS)}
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
    del part["loads"]["file/beside-bulk"]["runs"]["original-sync"]
    page, chart = document.documents(document.suites_of(whole) | document.suites_of(part)).values()
    assert re.findall(r"Version (\w+) \(commit", page) == ["first", "second"]
    versions = re.findall(r"version (\w+)\):\n\n\| load ", page)
    assert versions == ["first"] * 3 + ["second"] * 3 + ["first"] * 6 + ["second"] * 2 + ["first"] * 5
    assert len(versions) == page.count("\n| load ")
    assert "**A steady service and its neighbours; Default options, three nodes.**\nVersion second " in page
    assert "| file store, beside a bulk import | 2.0 / 30 | 4.0 / 60 |  |" in page
    assert re.findall(r"\*\*([\d.]+)\*\*", page) == ["1.20", "2.00"]
    assert "| this server | original 0.25.6 | ratio | original with `--cluster_sync` | ratio |" in page
    assert "| 500 | 1,000 | 0.50 (0.50 to 0.50) | 250 | **2.00** (2.00 to 2.00) |" in page
    assert "| 5.0 | 10 | 0.50 (0.50 to 0.50) | 20 | 0.25 (0.25 to 0.25) |" in page
    assert re.search(r"(?s)--cluster_sync<.*>2\.00<", chart)
    single = result("third", "readme")
    changed = ("file/sync", "sql/sync", "memory/sync", "memory/burst")
    single["loads"] |= part["loads"] | {name: whole["loads"][name] for name in changed}
    page, _, readme = document.documents(document.suites_of(whole) | document.suites_of(single)).values()
    assert "**Services at full load; Many clients and channels; Other settings.**" in page
    assert re.findall(r"of version (\w+)", readme) == ["third"]
    assert "three nodes (messages/s) | 500 | 1,000 (250 with `--cluster_sync`) |" in readme
    assert "service, three nodes (ms) | 2.0 | 4.0 (6.0 with `--cluster_sync`) |" in readme
    assert "three nodes (operations/s) | 40 | 80 (120 with `--cluster_sync`) |" in readme
    assert "beside a bulk import (ms) | 2.0 | 4.0 |" in readme
    assert "three nodes (% of a core) | 4.0 | 8.0 (12 with `--cluster_sync`) |" in readme
    assert re.search(r"(?s)faster in 1 of \[24 .* level in 3 and slower in 20\.", readme)
    part["loads"]["file/alone"]["errors"] = {"original": "no reply"}
    with pytest.raises(ValueError, match="file/alone failed"):
        document.suites_of(part)
    del part["loads"]["file/alone"]
    with pytest.raises(ValueError, match="file/alone is missing"):
        document.suites_of(part)


def test_generated_benchmark_pages_match_the_recorded_results() -> None:
    for path, text in document.documents(json.loads(document.RESULTS.read_text())).items():
        assert path.read_text() == text, "run benchmarks/document.py"
