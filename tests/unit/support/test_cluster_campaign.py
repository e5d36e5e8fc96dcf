"""The fault campaign reports which fault classes ran, which could not run, and what failed."""

from datetime import UTC, datetime
from pathlib import Path

import pytest

from tests.support.checkers.history import Violation
from tests.support.cluster.artefacts import repeat_command
from tests.support.cluster.faults import FAULTS
from tests.support.cluster.rounds import GROUPS, RoundResult, RoundSettings
from tools.cluster_campaign import Campaign, line_of, main, parse_classes, row_of, write_row


def result_of(*classes: str, unavailable: str = "", violations: tuple[str, ...] = ()) -> RoundResult:
    """Build the result of a round with seed 5 and 100 acked publishes."""
    found = [Violation(invariant, "orders", "text") for invariant in violations]
    return RoundResult(RoundSettings(5, classes), unavailable=unavailable, acked=100, kills=2, violations=found)


def test_all_fault_classes_are_listed_in_order() -> None:
    """F1 to F18."""
    assert list(FAULTS) == [f"F{number}" for number in range(1, 19)]


def test_list_of_faults_to_inject_is_split_at_commas_and_plus_signs() -> None:
    """In the argument "F1,F3+F9", each code names a class of fault, and a plus sign combines two classes."""
    assert parse_classes("F1,F3+F9") == [("F1",), ("F3", "F9")]
    with pytest.raises(ValueError, match="'F0'; allowed: F1, F2"):
        parse_classes("F1,F0")


def test_invalid_arguments_are_reported_before_anything_starts(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["--classes", "F0"])
    assert "--classes: fault class 'F0'" in capsys.readouterr().err
    with pytest.raises(SystemExit):
        main(["--rounds", "0"])
    assert "--rounds: at least 1" in capsys.readouterr().err


def test_ledger_row_lists_unavailable_fault_classes_without_counting_them() -> None:
    campaign = Campaign(
        [result_of("F3", "F9", violations=("R1", "R1", "R6")), result_of("F1"), result_of("F4", unavailable="why")]
    )
    row = row_of(campaign, "abc123", datetime(2026, 11, 24, tzinfo=UTC))
    assert row == "| 2026-11-24 | abc123 | 2 | F1 F3+F9 | F4 | 200 | 4 | R1:2 R6:1 |\n"


def test_ledger_row_without_violations_shows_none() -> None:
    row = row_of(Campaign([result_of("F1")]), "abc123", datetime(2026, 11, 24, tzinfo=UTC))
    assert row.endswith("| none |\n")


def test_first_row_creates_the_ledger_table_and_later_rows_are_appended(tmp_path: Path) -> None:
    row = row_of(Campaign([result_of("F1")]), "abc123", datetime(2026, 11, 24, tzinfo=UTC))
    for _ in range(2):
        write_row(tmp_path / "ledger.md", row)
    lines = (tmp_path / "ledger.md").read_text().splitlines(keepends=True)
    assert lines[2:] == [row, row]
    assert {line.count("|") for line in lines} == {row.count("|")}


def test_line_of_a_round_that_was_not_run_has_the_reason() -> None:
    assert line_of(result_of("F4", unavailable="no `nft`")) == "seed 5 F4: not run: no `nft`"


def test_repeat_command_has_the_seed_fault_classes_and_length() -> None:
    command = repeat_command(RoundSettings(5, ("F3", "F9"), faults_s=8.0))
    assert command == "python tools/cluster_campaign.py --rounds 1 --seed 5 --classes F3+F9 --seconds 8"
    assert repeat_command(RoundSettings(5, ("F1",), groups=GROUPS)).endswith("--classes F1 --seconds 20 --groups")
