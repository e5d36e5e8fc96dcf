"""The comparison of two builds reports what is worse beyond the noise, and calls nothing fine that it cannot judge."""

import itertools
import math

import pytest

from benchmarks import compare
from benchmarks.results import Row
from benchmarks.verdicts import FALSE_ALARM, Figure, judge, t_quantile

COST = Figure("cost", 1.15)
RATE = Figure("rate", 1.15, is_rate=True)


def scattered(factor: float, noise: float) -> list[tuple[float, float]]:
    """Ten pairs whose ratios are alternately above and below `factor`."""
    return [(100, 100 * factor * noise), (100, 100 * factor / noise)] * 5


@pytest.mark.parametrize(("tail", "freedom", "value"), [(0.05, 3, 2.353), (0.0005, 3, 12.924), (0.0005, 9, 4.781)])
def test_quantiles_match_the_table_of_the_t_distribution(tail: float, freedom: int, value: float) -> None:
    assert t_quantile(tail, freedom) == pytest.approx(value, abs=0.002)


@pytest.mark.parametrize(
    ("figure", "factor", "noise", "verdict"),
    [
        (COST, 1.3, 1.05, "worse"),
        (RATE, 1.3, 1.05, "fine"),
        (RATE, 0.7, 1.05, "worse"),
        (COST, 1.0, 1.05, "fine"),
        (COST, 1.06, 1.01, "worse"),  # within the margin, but beyond the noise
        (COST, 1.01, 1.0, "fine"),  # the bias of an installation
        (COST, 1.0, 1.5, "too noisy"),
        (COST, 1.3, 1.5, "too noisy"),
        (COST, 0.5, 1.5, "fine"),
    ],
)
def test_verdict_depends_on_the_loss_and_the_noise(figure: Figure, factor: float, noise: float, verdict: str) -> None:
    assert judge(figure, scattered(factor, noise), 40).verdict == verdict


def test_more_figures_require_more_evidence_of_a_loss() -> None:
    assert [judge(COST, scattered(1.15, 1.1), count).verdict for count in (1, 40)] == ["worse", "too noisy"]


def test_one_stalled_pair_or_too_few_pairs_decide_nothing() -> None:
    for pairs in ([(1, 1)] * 9 + [(1, 20)], [(1, 1)] * 3, [(1, 2)] * 3):
        assert judge(COST, pairs, 1).verdict == "too noisy"


def test_equal_builds_are_reported_as_worse_at_the_stated_rate() -> None:
    """With equal builds, each difference is as likely to favour one build as the other. This tries all outcomes."""
    outcomes = itertools.product(*([(1, math.exp(n / 20)), (math.exp(n / 20), 1)] for n in range(1, 9)))
    verdicts = [judge(COST, pairs, 1).verdict for pairs in outcomes]
    assert verdicts.count("worse") == round(FALSE_ALARM * len(verdicts))


def measured(key: str, pairs: list[tuple[float, float]], **fields: int) -> list[Row]:
    return [
        {"runs": {"old": [{key: old, **fields}], "new": [{key: new, **fields}]}, "errors": {}} for old, new in pairs
    ]


@pytest.mark.parametrize(
    ("key", "messages", "is_judged"),
    [
        ("delivery_p99_us", 1000, True),
        ("delivery_p99_us", 999, False),
        ("delivery_p50_us", 100, True),
        ("delivery_p50_us", 99, False),
    ],
)
def test_percentile_is_judged_only_from_a_thousand_messages(key: str, messages: int, is_judged: bool) -> None:
    """There are ten pairs, which count together only for the median."""
    text, status = compare.report({"file/alone": measured(key, scattered(2, 1), messages=messages)})
    assert status == int(is_judged)
    assert ("not judged: file/alone" in text) != is_judged


def test_report_has_the_exit_status_of_its_most_serious_finding() -> None:
    results = {"file/replay": measured("written_bytes", [(0, 0)] * 4)}
    assert compare.report(results)[1] == 0
    results["failover"] = measured("failover_s", scattered(1, 2))
    assert compare.report(results)[1] == 3
    results["start"] = [*measured("start_s", scattered(1, 1)), {"runs": {}, "errors": {"new": "no reply"}}]
    assert compare.report(results)[1] == 2
    results["file/workers"] = measured("written_bytes", [(0, 50)] * 4)
    text, status = compare.report(results)
    assert status == 1
    assert text.splitlines()[1].startswith("file/workers, disk B/message")
    assert "FAILED: start, new build: no reply\n1 worse, 1 too noisy, 1 fine\n" in text
    assert text.endswith("--only failover")


@pytest.mark.parametrize(("name", "status"), [("cluster/light-0", 1), ("file/burst", 0), ("file/beside-bulk", 0)])
def test_higher_share_of_a_core_is_worse_only_if_the_work_is_fixed(name: str, status: int) -> None:
    assert compare.report({name: measured("cpu_percent", scattered(2, 1))})[1] == status


@pytest.mark.parametrize(
    ("options", "text"),
    [(["--pairs", "5"], "even and at least 4, not 5"), (["--only", "fast"], "'fast' is unknown"), ([], "set TMPDIR")],
)
def test_comparison_rejects_invalid_options_and_a_disk_whose_writes_are_not_counted(
    options: list[str], text: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(compare, "tree_written_bytes", lambda _: 0)
    with pytest.raises(SystemExit):
        compare.main(["HEAD", *options])
    assert text in capsys.readouterr().err
