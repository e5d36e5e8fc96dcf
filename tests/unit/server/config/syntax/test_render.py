"""Writing the configuration for nats-server. This project's parser and the real one both validate the output."""

import tempfile
from datetime import UTC, datetime, timedelta, timezone
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from server.config.syntax.grammar import parse_file, plain
from server.config.syntax.nats_tree import NESTING_MAX, PlainValue
from server.config.syntax.render import Renderable, quoted, render
from server.config.units import INT64_MAX, INT64_MIN
from tests.unit.server.config.nats_judge import digest_of, judge

TEXTS = st.text(st.characters(exclude_categories=("Cs",)))
KEYS = st.text(st.characters(exclude_categories=("Cs",), exclude_characters="\0'"), max_size=8) | st.sampled_from(
    ("include", "INCLUDE", "a.b", "a'b", "#", "//", "$x", "port", "{", "}", "1", "\ufeff", "a b")
)
SCALARS = (
    st.booleans()
    | st.integers(INT64_MIN, INT64_MAX)
    | st.floats(allow_nan=False, allow_infinity=False)
    | TEXTS
    | st.datetimes(timezones=st.just(UTC)).map(lambda time: time.replace(microsecond=0, fold=0))
)
TREES = st.dictionaries(
    KEYS,
    st.recursive(
        SCALARS, lambda inner: st.lists(inner, max_size=4) | st.dictionaries(KEYS, inner, max_size=4), max_leaves=12
    ),
    max_size=5,
)

FULL: dict[str, PlainValue] = {
    "port": 4222,
    "debug": True,
    "trace": False,
    "write_deadline": "10s",
    "server_name": "n-1",
    "server_tags": ["region:eu", "$x", "true", "1k", "#no", ""],
    "server_metadata": {"q k": 'a"b\\c\n\t\r\x00\x1f\x7f', "it's": "\u00e9\u4e16\U0001f600\u2028", "": "$2a$11$x"},
    "accounts": {
        "A": {"users": [{"user": "a", "password": "p#;,}] '"}, {"user": "b", "password": "$ecret"}]},
        "B": {"users": [], "mappings": {"foo": [{"destination": "foo.{{partition(3,1)}}", "weight": 100}]}},
    },
    "max_payload": 1048576,
}


def values(text: str) -> PlainValue:
    """Return the values that this project's parser reads from `text`."""
    return plain(parse_file("f", {}, lambda _: text).root)


VARIABLES = [
    "accounts { U: ann, A: x, A { users: [{user: $U, password: $A}] } }",
    'authorization { RIGHTS = {publish: ">"}\n users = [{user: a, password: b, permissions: $RIGHTS}] }',
    "authorization { users: [ {user: a, password: b, permissions { one = x\n two = y\n publish: [$one, $two ] }} ] }",
    "authorization { user: a, password: $user }",
    "accounts { P = {publish: a}\n A { U = [{user: a, password: b, permissions: $P}]\n users: $U } }",
    'cluster { at = "127.0.0.1:-1"\n listen: $at, name: x }',
    'leafnodes { remotes: [ {"to" = "nats://127.0.0.1:1"\n url: $to} ] }',
    "jetstream { limits { most = 4\n max_ack_pending: $most } }",
    "gateway { n = A\n name: $n, n: B, port: 1 }",
]
"""A variable is defined inside of a section; each file is one that nats-server takes, but for the last."""


@pytest.mark.spec("O112", "O142")
@pytest.mark.parametrize("text", VARIABLES)
def test_variables_inside_sections_are_rendered_so_that_nats_server_accepts_them(text: str, tmp_path: Path) -> None:
    found = values(text)
    assert judge(text, tmp_path).is_accepted is (text != VARIABLES[-1])
    assert judge(render(found), tmp_path).is_accepted
    assert values(render(found)) == found


@pytest.mark.spec("O112")
def test_unreferenced_unknown_key_is_still_rejected_by_nats_server(tmp_path: Path) -> None:
    text = render(values("authorization { user: a, password: $user, RIGHTS: 1 }"))
    assert 'unknown field "RIGHTS"' in judge(text, tmp_path).output


def test_output_is_indented_with_one_entry_per_line() -> None:
    tree: dict[str, Renderable] = {
        "port": 4222,
        "float": 1e22,
        "on": True,
        "time": datetime(2016, 5, 4, 10, 11, 12, tzinfo=UTC),
        "a b": "x",
        "include": [],
        "list": [1, "y", 2.5],
        "numbers": (1, 2),
        "none": {},
        "map": {"inner": {"k": [{"d": 1}, [1], "z", {}]}},
    }
    assert render(tree).splitlines() == [
        "port: 4222",
        "float: 10000000000000000000000.0",
        "on: true",
        "time: 2016-05-04T10:11:12Z",
        '"a b": "x"',
        '"include": []',
        'list: [1, "y", 2.5 ]',
        "numbers: [1, 2 ]",
        "none {}",
        "map {",
        "  inner {",
        "    k: [",
        "      {",
        "        d: 1",
        "      }",
        "      [1 ]",
        '      "z"',
        "      {}",
        "    ]",
        "  }",
        "}",
    ]
    assert render({}) == ""


@pytest.mark.slow
@given(TREES)
def test_every_tree_reads_back(tree: dict[str, PlainValue]) -> None:
    again = values(render(tree))
    assert again == tree
    assert repr(again) == repr(tree)


@pytest.mark.spec("O112")
@pytest.mark.parametrize(
    "tree",
    [
        FULL,
        {"port": 4222, "cluster": {"name": "c", "port": -1, "routes": ["nats://u:p%40@h:6222"], "pool_size": 3}},
        {"listen": "[::1]:4222", "authorization": {"user": '$u"', "password": "\\p}"}},
    ],
)
def test_nats_server_reads_the_same_values(tree: dict[str, PlainValue], tmp_path: Path) -> None:
    verdict = judge(render(tree), tmp_path)
    assert verdict.is_accepted, verdict.output
    assert verdict.digest == digest_of(tree)


def test_nats_server_parses_every_type_of_value_in_a_generated_configuration_file(tmp_path: Path) -> None:
    tree: dict[str, PlainValue] = {
        "x": {
            "integers": [0, -1, INT64_MIN, INT64_MAX],
            "floats": [0.5, -0.25, 1e22, 5e-324, 1.7976931348623157e308, 1.0],
            "times": [datetime(1, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)],
            "nested": [[[]], [{}], [[1], {"a": [{"b": [2]}]}], "z"],
            "controls": "".join(map(chr, range(0x20))) + "\x7f\x85\xa0",
            "bytes": "\udcff\udc80",
            "line\nbreak": 1,
            'quote"': 2,
            "brace}]": 3,
            "both'\"kinds": 4,
            "#": 5,
            "//": 6,
            "/": 7,
            "\u00e9": 8,
            "include": 9,
        }
    }
    verdict = judge(render(tree) + "port: $x\nport: 4222\n", tmp_path)
    assert verdict.is_accepted, verdict.output
    assert verdict.digest == digest_of({**tree, "port": 4222})


@pytest.mark.slow
@settings(max_examples=60)
@given(TREES)
def test_nats_server_reads_every_random_tree(tree: dict[str, PlainValue]) -> None:
    with tempfile.TemporaryDirectory() as folder:
        verdict = judge(render({"x": tree}) + "port: $x\nport: 4222\n", Path(folder))
    assert verdict.is_accepted, verdict.output
    assert verdict.digest == digest_of({"x": tree, "port": 4222})


def test_configuration_key_with_both_single_and_double_quotes_is_written_unquoted() -> None:
    key = "a'b\"c"
    assert render({key: 1}) == f"{key}: 1\n"
    assert values(render({key: 1})) == {key: 1}


def test_bytes_that_are_not_utf8_are_written_as_hex_escapes() -> None:
    assert quoted("a\udcff\udc80") == '"a\\xFF\\x80"'
    assert values(render({"a": "\udcff"})) == {"a": "\udcff"}


@pytest.mark.spec("O134")
def test_times_are_written_in_utc() -> None:
    """The configuration format has no other time zone."""
    time = datetime(2016, 5, 4, 12, 0, 0, tzinfo=timezone(timedelta(hours=2)))
    assert render({"a": time}) == "a: 2016-05-04T10:00:00Z\n"


@pytest.mark.parametrize(
    "value",
    [
        INT64_MAX + 1,
        INT64_MIN - 1,
        float("inf"),
        float("nan"),
        datetime(2016, 5, 4, 10, 11, 12),  # noqa: DTZ001  without zone on purpose
        datetime(2016, 5, 4, 10, 11, 12, 5, tzinfo=UTC),
        "secret\ud800",
    ],
)
def test_unrepresentable_values_are_refused_without_being_shown(value: PlainValue) -> None:
    with pytest.raises(ValueError) as caught:
        render({"a": value})
    assert "secret" not in str(caught.value)


@pytest.mark.parametrize("key", ["a\0", "\ud800", "'\" ", "'\"", "{'\"", "#'\""])
def test_unrepresentable_keys_are_refused(key: str) -> None:
    with pytest.raises(ValueError, match="key"):
        render({key: 1})


def test_nesting_is_bounded_as_in_the_parser() -> None:
    tree: PlainValue = []
    for _ in range(NESTING_MAX - 1):
        tree = [tree]
    assert values(render({"a": tree})) == {"a": tree}
    for _ in range(2000):
        tree = [tree]
    with pytest.raises(ValueError, match="levels of nested maps and arrays"):
        render({"a": tree})
