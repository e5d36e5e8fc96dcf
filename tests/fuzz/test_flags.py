"""Random command lines and `streaming` sections produce either options or a clear one-line error."""

from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import FlagError, parse
from server.config.syntax.render import render
from server.config.table.file_keys import KEYS, SECTIONS
from server.errors import ConfigError
from tests.support.effort import examples

NAMES = [name for flag in FLAGS for name in flag.names if name not in ("c", "config", "sc", "stan_config")]
VALUES = st.one_of(
    st.text(max_size=12),
    st.sampled_from(
        ["", "-1", "0", "1", "true", "false", "10s", "1h", "-5m", "1KB", "FILE", "MEMORY", "SQL", "a,b", "d"]
    ),
    st.sampled_from(
        ["nats://h:1", "nats://u:p@h:1", "udp://h:1", "99999999999999999999", "\udcff", "a.b", "*", "x" * 300]
    ),
)
WORDS = st.one_of(
    st.tuples(st.sampled_from(["-", "--"]), st.sampled_from(NAMES), VALUES).map(
        lambda word: f"{word[0]}{word[1]}={word[2]}"
    ),
    st.tuples(st.sampled_from(["-", "--", "---", ""]), st.sampled_from(NAMES)).map("".join),
    VALUES,
)
KEY_NAMES = [name for key in KEYS for name in key.names] + [
    name for section in SECTIONS for key in section.keys for name in key.names
]
SCALARS = st.one_of(
    st.booleans(),
    st.integers(-(2**63), 2**63 - 1),
    st.floats(-1e9, 1e9).filter(lambda number: "e" not in repr(number)),
    st.text(st.characters(exclude_categories=("Cs",), exclude_characters="\0"), max_size=12),
    st.sampled_from(["10s", "1h", "file", "MEMORY", "a.b", "foo.>", "nats://h:1", "-1s"]),
)
TREES = st.recursive(
    SCALARS,
    lambda inner: st.one_of(
        st.lists(inner, max_size=3),
        st.dictionaries(
            st.sampled_from([*KEY_NAMES, "channels", *(name for section in SECTIONS for name in section.names)]),
            inner,
            max_size=4,
        ),
    ),
    max_leaves=12,
)


def judged(words: list[str]) -> None:
    """Check that the arguments produce either valid options or a one-line error."""
    try:
        options = evaluate(parse(words, FLAGS).given, {}).options
    except (FlagError, ConfigError) as error:
        text = str(error)
        assert text
        assert "\n" not in text
        text.encode(errors="backslashreplace")
    else:
        assert options.store in ("FILE", "MEMORY")


@pytest.mark.spec("O1-O10")
@pytest.mark.slow
@settings(max_examples=examples(200))
@given(st.lists(WORDS, max_size=6))
def test_random_command_lines_raise_only_flag_or_config_errors(words: list[str]) -> None:
    judged(words)


@pytest.mark.spec("O150-O153")
@pytest.mark.slow
@settings(max_examples=examples(125), suppress_health_check=list(HealthCheck))
@given(st.dictionaries(st.sampled_from([*KEY_NAMES, *(section.names[0] for section in SECTIONS)]), TREES, max_size=5))
def test_random_streaming_configuration_sections_raise_only_config_errors(tmp_path: Path, section: dict) -> None:
    """The sections have wrong types, unknown keys and out-of-range values at every level."""
    path = tmp_path / "c"
    path.write_text(render({"streaming": section}), encoding="utf-8", errors="surrogateescape")
    judged(["-sc", str(path)])
    path.write_text(render(section), encoding="utf-8", errors="surrogateescape")
    judged(["-c", str(path)])
