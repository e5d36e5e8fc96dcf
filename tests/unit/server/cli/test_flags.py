"""The grammar of the command line."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.cli.flags import Flag, FlagError, parse
from server.config.flag_kind import FlagKind

FLAGS = (
    Flag(("D", "debug"), FlagKind.BOOL),
    Flag(("DV",), FlagKind.BOOL),
    Flag(("p", "port"), FlagKind.INTEGER),
    Flag(("st", "store"), FlagKind.STRING),
    Flag(("ma", "max_age"), FlagKind.DURATION),
    Flag(("mb", "max_bytes"), FlagKind.SIZE),
    Flag(("ns", "nats_server"), FlagKind.LIST),
)


@pytest.mark.spec("O1", "O3-O6")
@pytest.mark.parametrize(
    ("argv", "expected"),
    [
        ([], {}),
        (["-store", "file"], {"store": "file"}),
        (["--store", "file"], {"store": "file"}),
        (["-store=file"], {"store": "file"}),
        (["--store=file"], {"store": "file"}),
        (["--st=a=b"], {"st": "a=b"}),
        (["-st="], {"st": ""}),
        (["-st", ""], {"st": ""}),
        (["-st", "-p"], {"st": "-p"}),
        (["-st", "--"], {"st": "--"}),
        (["-p", "-1"], {"p": -1}),
        (["-p=0x10"], {"p": 16}),
        (["-ma", "1h30m"], {"ma": 5_400_000_000_000}),
        (["-ma", "1d"], {"ma": 86_400_000_000_000}),
        (["-mb", "1KB"], {"mb": "1KB"}),
        (["-ns", "a, b ,c"], {"ns": ("a", "b", "c")}),
        (["-ns", "a,"], {"ns": ("a",)}),
        (["-D"], {"D": True}),
        (["-DV", "-D"], {"DV": True, "D": True}),
    ],
)
def test_options_take_one_or_two_dashes_and_a_value_after_a_space_or_equals_sign(
    argv: list[str], expected: dict[str, object]
) -> None:
    line = parse(argv, FLAGS)
    assert (line.given, line.words) == (expected, ())


@pytest.mark.spec("O2")
@pytest.mark.parametrize("word", ["1", "t", "T", "true", "TRUE", "True"])
def test_true_words_enable_a_boolean(word: str) -> None:
    assert parse([f"-D={word}"], FLAGS).given == {"D": True}


@pytest.mark.spec("O2")
@pytest.mark.parametrize("word", ["0", "f", "F", "false", "FALSE", "False"])
def test_false_words_disable_a_boolean(word: str) -> None:
    assert parse([f"--debug={word}"], FLAGS).given == {"debug": False}


@pytest.mark.spec("O2")
def test_boolean_flag_does_not_consume_the_next_argument() -> None:
    """`-D true` leaves `true` as a positional argument."""
    line = parse(["-D", "true", "-p", "1"], FLAGS)
    assert (line.given, line.words) == ({"D": True}, ("true", "-p", "1"))


@pytest.mark.spec("O8")
@pytest.mark.parametrize(
    ("argv", "words"),
    [
        (["-D", "stray", "-p", "1"], ("stray", "-p", "1")),
        (["-D", "--", "-p", "1"], ("-p", "1")),
        (["-D", "--"], ()),
        (["-D", "-", "-p"], ("-", "-p")),
        (["-D", "", "-p"], ("", "-p")),
    ],
)
def test_parsing_stops_at_the_first_stray_word(argv: list[str], words: tuple[str, ...]) -> None:
    line = parse(argv, FLAGS)
    assert (line.given, line.words) == ({"D": True}, words)


@pytest.mark.spec("O7")
def test_repeated_flag_takes_the_value_and_position_of_its_last_occurrence() -> None:
    """The position decides which of two aliases, such as `-p` and `-port`, wins."""
    line = parse(["-p", "1", "-port", "2", "-p", "3"], FLAGS)
    assert list(line.given.items()) == [("port", 2), ("p", 3)]


@pytest.mark.spec("O9")
@pytest.mark.parametrize(
    ("argv", "message"),
    [
        (["-xxx"], "flag provided but not defined: -xxx"),
        (["--xxx=1"], "flag provided but not defined: -xxx"),
        (["-dv"], "flag provided but not defined: -dv: did you mean -DV?"),
        (["-Dp"], "flag provided but not defined: -Dp"),
        (["--st\xa0file"], "flag provided but not defined: -st with U+00A0 NO-BREAK SPACE after it"),
        (["-\u2013st=file"], "flag provided but not defined: - with U+2013 EN DASH after it"),
        (["-sto", "file"], "flag provided but not defined: -sto: did you mean --store?"),
        (["--max-age=1s"], "flag provided but not defined: -max-age: did you mean --max_age?"),
        (["-p"], "flag needs an argument: -p"),
        (["--port"], "flag needs an argument: -port"),
        (["---p"], "bad flag syntax: ---p"),
        (["-=1"], "bad flag syntax: -=1"),
        (["--=1"], "bad flag syntax: --=1"),
        (["-p", "abc"], 'invalid value "abc" for flag -p: parse error: expected an integer such as 10000'),
        (
            ["-p", "\u20131"],
            (
                'invalid value "\u20131" for flag -p: parse error: expected an integer such as 10000, '
                "without U+2013 EN DASH"
            ),
        ),
        (["-p="], 'invalid value "" for flag -p: parse error: expected an integer such as 10000'),
        (["--port=1k"], 'invalid value "1k" for flag -port: parse error: expected an integer such as 10000'),
        (
            ["-p", "99999999999999999999"],
            'invalid value "99999999999999999999" for flag -p: value out of range',
        ),
        (["-ma", "10"], 'invalid value "10" for flag -ma: parse error: expected a duration such as 30s, 1h30m or 7d'),
        (["-ma", "1w"], 'invalid value "1w" for flag -ma: parse error: expected a duration such as 30s, 1h30m or 7d'),
        (["-D=maybe"], 'invalid boolean value "maybe" for -D: parse error: expected true or false'),
        (["-D="], 'invalid boolean value "" for -D: parse error: expected true or false'),
        (["-D=yes"], 'invalid boolean value "yes" for -D: parse error: expected true or false'),
        (
            ["-p", "a\nb"],
            (
                'invalid value "a\\nb" for flag -p: parse error: expected an integer such as 10000, '
                "without U+000A control character"
            ),
        ),
    ],
)
def test_malformed_options_get_the_errors_of_the_go_flag_package(argv: list[str], message: str) -> None:
    with pytest.raises(FlagError) as caught:
        parse(argv, FLAGS)
    assert str(caught.value) == message


@pytest.mark.slow
@given(st.lists(st.text(max_size=8), max_size=6))
def test_any_command_line_is_parsed_or_refused_without_a_crash(argv: list[str]) -> None:
    try:
        words = list(parse(argv, FLAGS).words)
    except FlagError:
        return
    assert words == argv[len(argv) - len(words) :]


@pytest.mark.spec("O11")
@pytest.mark.parametrize(
    ("names", "expected"),
    [
        ("cid cluster_id", ["-cid", "--cluster_id"]),
        ("P pid", ["-P", "--pid"]),
        ("SDV", ["-SDV"]),
        ("dir", ["--dir"]),
        ("t", ["-t"]),
    ],
)
def test_short_names_are_shown_with_one_dash_and_long_names_with_two(names: str, expected: list[str]) -> None:
    flag = Flag(tuple(names.split()), FlagKind.STRING)
    assert [flag.dashed(name) for name in flag.names] == expected


BACKOFF = [Flag(("backoff",), FlagKind.DURATIONS)]


@pytest.mark.spec("O684")
def test_list_of_durations_allows_spaces_after_commas() -> None:
    assert parse(["-backoff", "1s, 1m30s"], BACKOFF).given == {"backoff": (10**9, 90 * 10**9)}


@pytest.mark.spec("O684")
@pytest.mark.parametrize("text", ["", " ", ",", "1m,", "1m,,2m", "1m 10m", "1m;2m", "[1m,2m]", "5", "1,5s"])
def test_malformed_list_of_durations_is_refused(text: str) -> None:
    """An empty item may come from an unset variable, and `1m 10m` must not be read as 11 minutes."""
    with pytest.raises(FlagError, match=r"parse error: expected comma-separated durations such as 30s,5m,1h$"):
        parse(["-backoff", text], BACKOFF)
