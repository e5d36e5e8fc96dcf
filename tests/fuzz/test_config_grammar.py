"""Any configuration file is either parsed as nats-server parses it or refused (O130-O146)."""

import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from server.config.syntax.grammar import parse_file, plain
from server.config.syntax.lexer import GrammarError
from server.config.syntax.render import render
from tests.support.effort import examples
from tests.unit.server.config.nats_judge import digest_of, judge, wrapped

PIECES = st.sampled_from(
    (
        *"'\"\\:= \n\r\t,;[]{}()#/$-.0aeké\u00a0",
        *(
            "\\n",
            "\\x41",
            "\\xc3",
            "12",
            "2016",
            "kb",
            "true",
            "include ",
            "//",
            "$v",
            "\n)\n",
            "1.5",
            "a: ",
            "b {",
            "c [",
        ),
    )
)
SOUP = st.lists(PIECES, max_size=30).map("".join)

DAMAGED = st.lists(
    st.sampled_from(
        (
            *'"\\-.:=$#() abikoé0\u00a0',
            *("\\n", "\\x41", "\\q", "12", "2016", "kb", "true", "$v", "2016-05-04T10:11:12Z"),
        )
    ),
    max_size=6,
).map("".join)

BLANKS = st.sampled_from(("", " ", "  ", "\t"))
GAPS = st.sampled_from(("", " ", "\n", "\r\n", "\n\n", " # c, } ]\n", "\n// x\n", "\t\n  "))
KEYS = st.sampled_from(("a", "b", "Cc", "x.y", "k-1", "9", "$v", "é", "'q k'", '"d k"', '"include"', "a\\b", "k'#"))
SEPARATORS = st.sampled_from((":", "=", " ", ": ", "  ", " = ", ":\t", " : "))
WORDS = st.sampled_from(
    (
        *(
            "a",
            "é",
            "a#b",
            "$2a$11$x",
            "10s",
            "12abc",
            "1k",
            "1Kb",
            "2mib",
            "-5",
            "-5k",
            "0",
            "007",
            "1.5",
            "-0.25",
        ),
        *(
            "0.0000001",
            "1.2.3.4:55",
            "4222:1",
            "YES",
            "oFF",
            "truex",
            "t\\tb",
            "\\x41",
            "\\xc3\\xa9",
            "\\xff",
            'a"b',
            "a'",
        ),
        *("a=b", "a:b", "u\u00a0v", "2016-05-04T10:11:12Z", "9223372036854775807", "'single \\n'", '"d \\n \\" \\x41"'),
        *('"m\nl"', "null", "1e5", "1_0", "a{b", "5kk", "$s", "''", "0x10", "+5", "127.0.0.1:-1"),
    )
)


def entries(value: st.SearchStrategy[str], ends: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    """Generate the entries of a map, each with its terminator."""
    parts = (GAPS, KEYS, SEPARATORS, value, BLANKS, ends)
    return st.lists(st.tuples(*parts).map("".join), max_size=4).map("".join)


def containers(value: st.SearchStrategy[str]) -> st.SearchStrategy[str]:
    """Generate maps and arrays.

    A space follows each item, because nats-server would read the bracket as part of a number.
    """
    map_ends = st.sampled_from((",", ";", "\n", ", ", " #c\n", ";\n"))
    maps = st.tuples(entries(value, map_ends), GAPS).map(lambda parts: f"{{{''.join(parts)}}}")
    separators = st.sampled_from((",", "\n", ", ", " // c\n"))
    arrays = st.tuples(GAPS, separators, st.lists(value.map("{} ".format), max_size=4), GAPS).map(
        lambda parts: f"[{parts[0]}{parts[1].join(parts[2])}{parts[3]}]"
    )
    return maps | arrays


FILES = entries(st.recursive(WORDS, containers, max_leaves=12), st.just("\n")).map(
    lambda text: wrapped(f"s: v\n{text}")
)


def our_digest(text: str) -> str:
    """Return the digest of the values in `text`, or an empty string if the text is refused."""
    try:
        return digest_of(plain(parse_file("f", {}, lambda _: text).root))
    except GrammarError:
        return ""


@settings(max_examples=examples(200))
@given(SOUP, SOUP)
def test_any_configuration_text_raises_grammar_error_or_survives_a_round_trip(text: str, variable: str) -> None:
    """In the round trip, the parsed values are rendered as text and parsed again."""
    texts = {"f": text, "a": variable}
    try:
        parsed = parse_file("f", {"v": variable}, lambda path: texts.get(path, ""))
    except GrammarError:
        return
    assert plain(parse_file("f", {}, lambda _: render(plain(parsed.root))).root) == plain(parsed.root)


@pytest.mark.spec("O130-O142")
@pytest.mark.slow
@settings(max_examples=examples(100))
@given(FILES)
def test_valid_configuration_files_are_parsed_as_nats_server_parses_them(text: str) -> None:
    """nats-server also reads the same values from our rendering of the parsed file."""
    with tempfile.TemporaryDirectory() as folder:
        verdict = judge(text, Path(folder))
        assert verdict.is_accepted, verdict.output
        assert verdict.digest == our_digest(text)
        handed_on = judge(render(plain(parse_file("f", {}, lambda _: text).root)), Path(folder))
    assert verdict.digest == handed_on.digest, handed_on.output


@pytest.mark.spec("O131-O137")
@pytest.mark.slow
@settings(max_examples=examples(150))
@given(DAMAGED)
def test_odd_values_are_accepted_or_refused_as_by_nats_server(word: str) -> None:
    text = f"v: 1\nx: {word}\nport: $v\nport: $x\nport: 4222\n"
    with tempfile.TemporaryDirectory() as folder:
        verdict = judge(text, Path(folder))
    assert verdict.digest == our_digest(text)
