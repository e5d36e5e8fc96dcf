"""Contradictory work queue settings are refused by name, and similar valid ones are accepted."""

from pathlib import Path

import pytest

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from server.config.models.model import Evaluation
from server.errors import OptionError

UNLIMITED = "max_msgs: 0, max_bytes: 0"


def evaluated(directory: Path, limits: str, *words: str) -> Evaluation:
    path = directory / "stan.conf"
    path.write_text(f"streaming {{ store_limits {{ {limits} }} }}")
    return evaluate(parse(["-c", str(path), *words], FLAGS).given, {})


@pytest.mark.spec("O891")
@pytest.mark.parametrize(
    ("limits", "place", "problem"),
    [
        (
            'refuse_when_full: true, max_age: "1h"',
            "in store_limits",
            (
                "refuse_when_full cannot be combined with max_age of 1h0m0s, which would remove unacknowledged "
                'messages: set max_age: "0s" there'
            ),
        ),
        (
            'max_inactivity: "1s", channels { "a.>" { refuse_when_full: true } }',
            'for channel "a.>"',
            (
                "refuse_when_full cannot be combined with the inherited max_inactivity of 1s, which would remove "
                'unacknowledged messages: set max_inactivity: "0s" there'
            ),
        ),
        (
            'channels { "a.>" { refuse_when_full: true }, a.b { max_age: "1s" } }',
            'for channel "a.b"',
            "refuse_when_full cannot be combined with max_age of 1s",
        ),
        (f"refuse_when_full: true, {UNLIMITED}", "in store_limits", "refuse_when_full requires max_msgs or max_bytes"),
        (
            f"refuse_when_full: true, {UNLIMITED}, channels {{ a {{ max_msgs: 1, refuse_when_full: false }} }}",
            "in store_limits",
            "refuse_when_full requires",
        ),
        (
            "max_bytes: 0, channels { a { refuse_when_full: true, max_msgs: -1 } }",
            'for channel "a"',
            "refuse_when_full requires",
        ),
        (
            'remove_acked: true, min_age: "1s", max_age: "1s"',
            "in store_limits",
            "min_age of 1s must be less than max_age of 1s",
        ),
        (
            'min_age: "2s", max_age: "1s", channels { a { remove_acked: true } }',
            'for channel "a"',
            "min_age of 2s must be less than max_age of 1s",
        ),
        ('remove_acked: true, channels { a { min_age: "-1s" } }', 'for channel "a"', "min_age must be 0s or more"),
        ('min_age: "1s", channels { a {} }', "in store_limits", "min_age of 1s requires remove_acked"),
        (
            'channels { "a.*" { min_age: "1s" }, "b.*" { remove_acked: true }, a.b.c { remove_acked: true } }',
            'for channel "a.*"',
            "min_age of 1s requires remove_acked",
        ),
        (
            'channels { ">" { remove_acked: true }, "a.*" { min_age: "1s", remove_acked: false } }',
            'for channel "a.*"',
            "min_age of 1s requires remove_acked",
        ),
        ('keep_for: ["d"]', "in store_limits", 'keep_for "d" requires remove_acked or refuse_when_full'),
        ('channels { a { keep_for: ["d"] }, b { remove_acked: true } }', 'for channel "a"', 'keep_for "d" requires'),
        ('remove_acked: true, keep_for: ["d", ""]', "in store_limits", 'keep_for "d", "" has an invalid name'),
        pytest.param(
            f'remove_acked: true, keep_for: ["{"n" * 509}"]',
            "in store_limits",
            f'keep_for "{"n" * 509}" has 513 bytes',
            id="long",
        ),
    ],
)
def test_contradictory_work_queue_settings_are_refused(tmp_path: Path, limits: str, place: str, problem: str) -> None:
    """The error names the position in the file, the channel pattern and the setting."""
    with pytest.raises(OptionError, match=r"stan\.conf:1:\d+: ") as error:
        evaluated(tmp_path, limits)
    assert f"invalid limits {place}: {problem}" in str(error.value)


@pytest.mark.spec("O891")
@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("--remove_acked --min_age=-1s", "min_age must be 0s or more, got -1s"),
        ("--keep_for a,b:g", 'invalid limits in store_limits: keep_for "a", "b:g" requires remove_acked'),
        ("--min_age 1s", "invalid limits in store_limits: min_age of 1s requires remove_acked"),
        ("--refuse_when_full -ma 1s", "invalid limits in store_limits: refuse_when_full cannot be combined with"),
    ],
)
def test_options_are_checked_too(tmp_path: Path, words: str, expected: str) -> None:
    with pytest.raises(OptionError) as error:
        evaluated(tmp_path, "", *words.split())
    assert str(error.value).startswith(expected)


@pytest.mark.spec("O891")
@pytest.mark.parametrize(
    "limits",
    [
        'max_age: "1h", max_inactivity: "1h", channels { a { refuse_when_full: true, max_age: "0s", mi: "0s" } }',
        'refuse_when_full: true, channels { a { refuse_when_full: false, max_age: "1h" } }',
        f"refuse_when_full: true, {UNLIMITED}, channels {{ a {{ max_bytes: 1 }}, b {{}} }}",
        f"refuse_when_full: true, channels {{ a {{ {UNLIMITED} }} }}",
        'remove_acked: true, min_age: "1s", max_age: "2s"',
        'min_age: "1s", channels { a { remove_acked: true } }',
        'remove_acked: true, min_age: "1h", channels { a { remove_acked: false, max_age: "1s" } }',
        'channels { "a.>" { min_age: "1s" }, a.b { remove_acked: true } }',
        'channels { "*.b" { min_age: "1s" }, "a.*" { remove_acked: true } }',
        'channels { a { min_age: "0s", keep_for: [] } }',
        'keep_for: ["d"], channels { a { refuse_when_full: true }, b {} }',
        'channels { "*.b" { keep_for: ["d", "d:g"] }, "a.*" { remove_acked: true } }',
        'channels { "a.*.c" { refuse_when_full: true }, "*.b.*" { max_age: "1s" } }',
    ],
)
def test_consistent_work_queue_settings_are_accepted_without_a_warning(tmp_path: Path, limits: str) -> None:
    assert evaluated(tmp_path, limits).warnings == ()


@pytest.mark.spec("O890")
def test_an_entry_inherits_replaces_or_clears_keep_for(tmp_path: Path) -> None:
    entries = 'channels { a {}, b { keep_for: ["e:g"] }, c { keep_for: [] } }'
    rules = evaluated(tmp_path, entries, "--remove_acked", "--keep_for", "d").options.limits.rules()
    assert [rules.limits_of(name).keep_for for name in "abc"] == [("d",), ("e:g",), ()]


@pytest.mark.spec("O891")
@pytest.mark.parametrize(("name", "character"), [("a,b", ","), ("a b", " "), ("a:*", "*"), (">", ">")])
def test_name_in_keep_for_that_resembles_a_list_or_pattern_gets_a_warning(
    tmp_path: Path, name: str, character: str
) -> None:
    """An entry that only inherits the name does not repeat the warning."""
    setting = f'keep_for: ["d", "{name}"]'
    found = evaluated(tmp_path, f"remove_acked: true, {setting}, channels {{ a {{}}, b {{ {setting} }} }}")
    assert [warning.partition(", but")[0] for warning in found.warnings] == [
        f'keep_for {place}: the name "{name}" contains "{character}"'
        for place in ("in store_limits", 'for channel "b"')
    ]
