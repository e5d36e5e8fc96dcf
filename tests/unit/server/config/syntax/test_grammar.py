"""The configuration file parser: entries, maps, arrays, includes, references and size limits."""

import contextlib
import errno
from collections.abc import Mapping

import pytest

from server.config.syntax.grammar import (
    COPIED_MAX,
    ENVIRONMENT_MAX,
    INCLUDED_FILES_MAX,
    INCLUDES_MAX,
    TEXT_MAX,
    WARNINGS_MAX,
    ConfigBlock,
    ConfigValue,
    ParsedFile,
    parse_file,
    plain,
)
from server.config.syntax.lexer import FilePosition, GrammarError
from server.config.syntax.nats_tree import NESTING_MAX, PlainValue
from server.errors import ConfigError

MIB = 1 << 20


def parse(text: str, environ: Mapping[str, str] | None = None, **files: str) -> ParsedFile:
    """Parse `text` as the file /etc/f.conf. `files` gives the other files in /etc, by name without `.conf`."""
    texts = {f"/etc/{name}.conf": content for name, content in files.items()} | {"/etc/f.conf": text}

    def read(path: str) -> str:
        if path not in texts:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", path)
        return texts[path]

    return parse_file("/etc/f.conf", environ or {}, read)


def values(text: str, environ: Mapping[str, str] | None = None, **files: str) -> PlainValue:
    """The plain values of `text`."""
    return plain(parse(text, environ, **files).root)


def refusal(text: str, environ: Mapping[str, str] | None = None, **files: str) -> tuple[str, str]:
    """Place and reason of the error that `text` raises."""
    with pytest.raises(GrammarError) as caught:
        parse(text, environ, **files)
    error = caught.value
    assert str(error).startswith(f"{error.position}: Parse error on line {error.position.line}: '{error.reason}'")
    return str(error.position).removeprefix("/etc/"), error.reason


@pytest.mark.spec("O130", "O138", "O139", "O140", "O143", "O144")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", {}),
        ("\n \t# nothing\n// at all", {}),
        ("a: 1", {"a": 1}),
        ("a=1\nb 2\n c\t: 3 \r\nd\n4", {"a": 1, "b": 2, "c": 3, "d": 4}),
        ("a: 1, b: 2; c: 3", {"a": 1, "b": 2, "c": 3}),
        ("a: 1,, b: 2;;\n;c: 3", {"a": 1, "b": 2, "c": 3}),
        ('\'a b\': 1\n"c\'d" = 2\n"": 3', {"a b": 1, "c'd": 2, "": 3}),
        ("a: 1 # x\nb: 2 // y\n# z\nc: [] # v", {"a": 1, "b": 2, "c": []}),
        ("a: 1\na: 2\nA: 3", {"a": 2, "A": 3}),
        ("\ufeffa: 1", {"a": 1}),
        ('{"a": 1, "b": {"c": [1, 2]}}', {"a": 1, "b": {"c": [1, 2]}}),
        ("{\n a: 1\n}\n", {"a": 1}),
        ("{a: 1} b: 2", {"a": 1, "b": 2}),
        ("a {b: 1}\nc{d: 2}\ne:{}\nf[1]", {"a": {"b": 1}, "c": {"d": 2}, "e": {}, "f": [1]}),
        ("a {\n b\n 1\n c:\n 2\n d {e: 3;f: 4,} }", {"a": {"b": 1, "c": 2, "d": {"e": 3, "f": 4}}}),
        ("a: [1, x, 'y', true, 1.5, [], {b: 2}]", {"a": [1, "x", "y", True, 1.5, [], {"b": 2}]}),
        ("a: [\n1\n\n2,\n3 # c\n // d\n]", {"a": [1, 2, 3]}),
        ("included: 1\ninclude: 2\n'include' 3", {"included": 1, "include": 3}),
        ("a:", {"a": ""}),
        ("a: ,b: 1", {"a": "", "b": 1}),
    ],
)
def test_all_forms_of_separators_nesting_and_comments_are_parsed(text: str, expected: PlainValue) -> None:
    assert values(text) == expected


TOP_END = "Expected a top-level value to end with a new line, comment or EOF, but got '{}' instead."
MAP_END = 'Expected a map value terminator "," or a map terminator "}}", but got \'{}\' instead.'
GROUPED = "thousands separators are not allowed: write 10000, not 10,000"
"""To nats-server it is 10, and a key 000 whose value is in the next line."""
ARRAY_END = 'Expected an array value terminator "," or an array terminator "]", but got \'{}\' instead.'


@pytest.mark.spec("O130", "O139", "O144")
@pytest.mark.parametrize(
    ("text", "place", "reason"),
    [
        ("a: 1\nb: 2 d: 3", "f.conf:2:6", TOP_END.format("d")),
        ("a: 'x'y", "f.conf:1:7", TOP_END.format("y")),
        ("a: 1.5h", "f.conf:1:7", TOP_END.format("h")),
        ("a: 'x'\x01", "f.conf:1:7", TOP_END.format("\\x01")),
        ("a:\n1", "f.conf:1:3", "Expected value but found new line"),
        ("a: 1\nb", "f.conf:2:1", "Unexpected EOF: a key without a value"),
        (": 1", "f.conf:1:1", "Unexpected key separator ':'"),
        ("= 1", "f.conf:1:1", "Unexpected key separator '='"),
        ("[1]", "f.conf:1:1", "Expected a key but got '['"),
        ("] 1", "f.conf:1:1", "Expected a key but got ']'"),
        ("'a", "f.conf:1:1", "Unexpected EOF."),
        ("}\na: 1", "f.conf:1:1", "Unexpected '}'"),
        ("{\na: 1\n", "f.conf:1:1", "Unexpected EOF processing map."),
        ("a {\nb: 1", "f.conf:2:5", "Unexpected EOF processing map."),
        ("a {\nb: 1\n", "f.conf:3:1", "Unexpected EOF processing map."),
        ("a {\nb", "f.conf:2:2", "Unexpected EOF processing map."),
        ("a {b:", "f.conf:1:6", "Unexpected EOF processing map."),
        ("a {b: }", "f.conf:1:7", "Expected value but found the end of the map"),
        ("a {b: ,}", "f.conf:1:7", 'Unexpected map value terminator ",".'),
        ("a {b: 1 c: 2}", "f.conf:1:9", MAP_END.format("c")),
        ("a {b: x]}", "f.conf:1:8", MAP_END.format("]")),
        ("a {{b: 1}}", "f.conf:1:4", "Expected a key but got '{'"),
        ("a [1", "f.conf:1:5", "Unexpected EOF processing array."),
        ("a [b c]", "f.conf:1:6", ARRAY_END.format("c")),
        ("a [b;c]", "f.conf:1:5", ARRAY_END.format(";")),
        ("a [1,,2]", "f.conf:1:6", "Unexpected array value terminator ','."),
        ("a: 1 / b", "f.conf:1:6", TOP_END.format("/")),
        ("a: 10,000\nb:5\n", "f.conf:1:4", GROUPED),
        ("a {b 1,048,576 }", "f.conf:1:6", GROUPED),
    ],
)
def test_syntax_error_gives_its_position_and_the_message_of_the_original(text: str, place: str, reason: str) -> None:
    assert refusal(text) == (place, reason)


@pytest.mark.spec("O144")
@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("a: 10 MB", ": a value with spaces needs quotes"),
        ("a {b: my name}", ": a value with spaces needs quotes"),
        ("a: 1.5h", ": the whole value needs quotes"),
        ("a {\n id:\n dir: /x\n}", ": the key above has no value"),
        ("a: 1 / b", ""),
    ],
)
def test_syntax_error_is_followed_by_advice(text: str, advice: str) -> None:
    with pytest.raises(GrammarError) as caught:
        parse(text)
    assert str(caught.value).endswith(f"instead.'{advice}")


@pytest.mark.spec("O138")
def test_commas_between_numbers_are_separators() -> None:
    assert values("a: [1,200,300], b: 5,c: 1") == {"a": [1, 200, 300], "b": 5, "c": 1}


def test_syntax_errors_are_config_errors() -> None:
    with pytest.raises(ConfigError):
        parse("a: 1 b")


@pytest.mark.spec("O143")
def test_redefining_a_section_causes_a_warning() -> None:
    """The last definition wins. Redefining a variable may be deliberate, and has no warning."""
    parsed = parse("a: {b: 1}\nc: 1\nc: 1\nd: {}\ne: $d\nd: {}\nf: {a: {}, a: {}}\na: {c: 1}")
    assert plain(parsed.root)["a"] == {"c": 1}
    assert parsed.warnings == (
        "/etc/f.conf:7:12: 'a' is defined again: the block at /etc/f.conf:7:8 is ignored",
        "/etc/f.conf:8:1: 'a' is defined again: the block at /etc/f.conf:1:4 is ignored",
    )


@pytest.mark.spec("O143")
def test_repeated_key_with_another_value_causes_a_warning_without_the_values() -> None:
    parsed = parse("mirror: [orders]\nmirror: [bills]\nm {pass: one\npass: $P}", {"P": "two"})
    assert plain(parsed.root) == {"mirror": ["bills"], "m": {"pass": "two"}}
    assert parsed.warnings == (
        "/etc/f.conf:2:1: 'mirror' is defined again: the value at /etc/f.conf:1:9 is ignored",
        "/etc/f.conf:4:1: 'pass' is defined again: the value at /etc/f.conf:3:10 is ignored",
    )


@pytest.mark.spec("O143")
@pytest.mark.parametrize(
    "text", ["a: [1k]\na: [1000]", "a: 1\nb: $a\na: 2", "include base.conf\na: 2", "a: 2\ninclude base.conf"]
)
def test_equal_values_variables_and_overrides_of_other_files_cause_no_warning(text: str) -> None:
    assert parse(text, base="a: 1").warnings == ()


@pytest.mark.spec("O143")
def test_keys_and_values_record_their_positions() -> None:
    root = parse("a: 1\n b {\n  'c' = [x,\n y]\n}\na: 2").root
    block = root.entries["b"].value
    assert isinstance(block, ConfigBlock)
    items = block.entries["c"].value
    assert isinstance(items, tuple)
    places = [
        root.position,
        root.key_positions["a"],
        root.entries["a"].position,
        root.key_positions["b"],
        root.entries["b"].position,
        block.position,
        block.key_positions["c"],
        block.entries["c"].position,
        *(item.position for item in items),
    ]
    shown = [f"{place.line}:{place.column}" for place in places]
    assert shown == ["1:1", "6:1", "6:4", "2:2", "2:4", "2:4", "3:3", "3:9", "3:10", "4:2"]
    assert {place.file for place in places} == {"/etc/f.conf"}


@pytest.mark.spec("O131")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a: 1\nb: 1kbb\nc: 2", {"a": 1, "c": 2}),
        ("a: 1\nb: {d: 1kbb}\nc: 2", {"a": 1, "b": {}, "c": 2}),
        ("a: 1\nb: [1kbb, 5]\nc: 2", {"a": 1, "b": [5], "c": 2}),
    ],
)
def test_number_with_an_unknown_suffix_is_dropped_with_a_warning(text: str, expected: PlainValue) -> None:
    """The original drops such a value silently."""
    parsed = parse(text)
    assert plain(parsed.root) == expected
    (warning,) = parsed.warnings
    assert warning.startswith("/etc/f.conf:2:")
    assert "'1kbb'" in warning
    assert "of 'd'" in warning or "of 'b'" in warning


@pytest.mark.spec("O130")
@pytest.mark.parametrize("text", ["a: 1}", "a {b: 1}}\n", "a: 1\n}\n", "a: 1}\nc: 2"])
def test_extra_closing_brace_causes_only_a_warning(text: str) -> None:
    """nats-server tolerates the brace, so existing files may have one."""
    (warning,) = parse(text).warnings
    assert "unmatched '}' is ignored" in warning


def test_number_of_warnings_is_bounded() -> None:
    warnings = parse("a: 1}" * 1000).warnings
    assert len(warnings) == WARNINGS_MAX + 1
    assert "further warnings are omitted" in warnings[-1]


@pytest.mark.spec("O141")
def test_includes_merge_into_the_map_around_them() -> None:
    parsed = parse(
        "a: 1\nINCLUDE 'x.conf'\nb: 5\nm { c: 1\n include ./x.conf; d: 4 }\ne: 6",
        x="a: 2\nb: 3\ninclude y.conf",
        y="c: 9",
    )
    assert plain(parsed.root) == {"a": 2, "b": 5, "c": 9, "m": {"c": 9, "a": 2, "b": 3, "d": 4}, "e": 6}
    assert parsed.root.key_positions["a"] == FilePosition("/etc/x.conf", 1, 1)
    assert parsed.root.entries["c"].position == FilePosition("/etc/y.conf", 1, 4)


@pytest.mark.spec("O141")
def test_an_included_file_without_values_is_warned_about() -> None:
    """The file may be empty on purpose, but it may also have been truncated."""
    parsed = parse("a: 1\ninclude x.conf", x="# b: 2\n")
    assert plain(parsed.root) == {"a": 1}
    assert parsed.warnings == ("/etc/f.conf:2:1: included file '/etc/x.conf' has no values or is empty",)


@pytest.mark.spec("O141")
def test_paths_are_relative_to_the_including_file() -> None:
    texts = {"d/f": "include e/g", "d/e/g": "include ../h\ninclude /i", "d/h": "a: 1", "d/e/i": "b: 2"}
    parsed = parse_file("d/f", {}, texts.__getitem__)
    assert plain(parsed.root) == {"a": 1, "b": 2}


@pytest.mark.spec("O141")
@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("include nope.conf", "error parsing include file 'nope.conf', open /etc/nope.conf: No such file or directory"),
        ("include f.conf", "error parsing include file 'f.conf', it includes itself"),
        ("include ../etc/f.conf", "error parsing include file '../etc/f.conf', it includes itself"),
        ("include\n", "Expected include value but found new line"),
        ("include ", "Expected include value but found nothing"),
        ("include 5", "Expected include value but found start of a number"),
        ("include [x]", "Expected include value but found start of an array"),
    ],
)
def test_invalid_include_is_reported_with_its_position(line: str, reason: str) -> None:
    place, found = refusal(f"a: 1\n{line}")
    assert place.startswith("f.conf:2:")
    assert found == reason


@pytest.mark.spec("O144")
def test_error_in_an_included_file_has_the_position_in_that_file() -> None:
    assert refusal("include x.conf", x="\na: 1 b") == ("x.conf:2:6", TOP_END.format("b"))


def test_missing_main_file_raises_the_os_error() -> None:
    with pytest.raises(FileNotFoundError):
        parse_file("/etc/missing", {}, lambda path: open(path).read())  # noqa: PTH123, SIM115  it does not open


def test_include_depth_is_bounded() -> None:

    def read(path: str) -> str:
        return f"include x{path}"

    with pytest.raises(GrammarError, match=f"more than {INCLUDES_MAX} levels of included files"):
        parse_file("f", {}, read)


def test_total_number_of_includes_is_bounded() -> None:
    texts = {str(level): f"include '{level + 1}'\n" * 50 for level in range(8)} | {"8": ""}
    with pytest.raises(GrammarError, match=f"more than {INCLUDED_FILES_MAX} includes in all"):
        parse_file("0", {}, texts.__getitem__)


def test_repeated_includes_count_towards_the_size_limit() -> None:
    texts = {str(level): f"include '{level + 1}'\n" * 50 for level in range(8)}
    texts["8"] = "#" * MIB
    with pytest.raises(GrammarError, match=f"more than {TEXT_MAX} characters"):
        parse_file("0", {}, texts.__getitem__)


@pytest.mark.spec("O142", "O146")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("v: 1\na: $v", {"v": 1, "a": 1}),
        (
            "v: 1\nm {a: $v; v: 2; b: $v; n {c: [$v], v: 3, d: $v}}",
            {"v": 1, "m": {"a": 1, "v": 2, "b": 2, "n": {"c": [2], "v": 3, "d": 3}}},
        ),
        ("v: {x: [1]}\na: $v\nb: [$v, $v]", {"v": {"x": [1]}, "a": {"x": [1]}, "b": [{"x": [1]}] * 2}),
        ("v: 1\na: $v\nv: 2\nb: $v", {"v": 2, "a": 1, "b": 2}),
        ("include x.conf\na: $v", {"v": 7, "a": 7}),
        ("HOME: 1\na: $HOME", {"HOME": 1, "a": 1}),
        ("a: $HOME", {"a": "/root"}),
        ("a: '$HOME'\nb: \"$HOME\"\nc: x$HOME", {"a": "$HOME", "b": "$HOME", "c": "x$HOME"}),
        ("a: $SIZE\nb: $SIZE", {"a": 8192, "b": 8192}),
        ("a: $DIGITS", {"a": 123}),
        ("a: $QUOTED", {"a": "0123"}),
        ("a: $CHAIN", {"a": [8192, True]}),
        ("a: $MAP", {"a": {"x": 1, "y": 1}}),
        ("a: $EMPTY", {"a": ""}),
        ("a: $2a$11$x.y", {"a": "$2a$11$x.y"}),
        ("x: 1\nm { include uses.conf }", {"x": 1, "m": {"u": "/root"}}),
    ],
)
def test_references_resolve_to_the_innermost_definition_or_else_the_environment(
    text: str, expected: PlainValue
) -> None:
    environ = {
        "HOME": "/root",
        "SIZE": "8KB # comment",
        "DIGITS": "0123",
        "QUOTED": '"0123"',
        "CHAIN": "[$SIZE, yes]\n",
        "MAP": "{x: 1, y: $x}",
        "EMPTY": "",
    }
    assert values(text, environ, x="v: 7", uses="u: $HOME") == expected


@pytest.mark.spec("O142")
@pytest.mark.parametrize(
    ("text", "place", "reason"),
    [
        ("a: 1\nb: $X", "f.conf:2:4", "variable reference for 'X' on line 2 can not be found"),
        ("a: $b\nb: 1", "f.conf:1:4", "variable reference for 'b' on line 1 can not be found"),
        ("m {b: 1}\na: $b", "f.conf:2:4", "variable reference for 'b' on line 2 can not be found"),
        ("a: $", "f.conf:1:4", "variable reference for '' on line 1 can not be found"),
        ("a: $a", "f.conf:1:4", "variable reference for 'a' on line 1 can not be found"),
        ("v: 1\ninclude own.conf", "own.conf:1:4", "variable reference for 'v' on line 1 can not be found"),
        (
            "a: $SELF",
            "f.conf:1:4",
            "variable reference for 'SELF' on line 1 could not be parsed: variable reference cycle for 'SELF'",
        ),
        (
            "a: $WORDS",
            "f.conf:1:4",
            f"variable reference for 'WORDS' on line 1 could not be parsed: {TOP_END.format('[hidden]')}",
        ),
        (
            "a: $LINES",
            "f.conf:1:4",
            "variable reference for 'LINES' on line 1 could not be parsed: expected only one value",
        ),
        (
            "a: $KBB",
            "f.conf:1:4",
            "variable reference for 'KBB' on line 1 could not be parsed: a number with an unknown suffix",
        ),
        (
            "a: $INCLUDES",
            "f.conf:1:4",
            "variable reference for 'INCLUDES' on line 1 could not be parsed: "  # noqa: ISC004  one text
            "an environment variable cannot include a file",
        ),
    ],
)
def test_unknown_or_invalid_reference_is_an_error_at_the_reference(text: str, place: str, reason: str) -> None:
    environ = {"SELF": "[$SELF]", "WORDS": "a b", "LINES": "a\nb: 1", "KBB": "1kbb", "INCLUDES": "{include x.conf}"}
    assert refusal(text, environ, own="a: $v") == (place, reason)


@pytest.mark.parametrize(
    "secret",
    ["$ecret", "99999999999999999999", "{a: 99999999999999999999}", "ecret ecret", "'ecret", "ecret\necret: 1"],
)
def test_errors_do_not_reveal_the_value_of_an_environment_variable(secret: str) -> None:
    _, reason = refusal("a: $PASSWORD", {"PASSWORD": secret})
    assert "variable reference for 'PASSWORD'" in reason
    assert "ecret" not in reason
    assert "999" not in reason


@pytest.mark.spec("O142")
@pytest.mark.parametrize("secret", ["$Z", "a Z", "a\\Z", "-Z", "1.Z", "1234-Z", "{include Z}", '"a"Z', "1kbb"])
def test_error_says_how_to_quote_a_password_in_a_variable_and_shows_no_part_of_it(secret: str) -> None:
    with pytest.raises(GrammarError, match="must include quotes, as in 'text'") as caught:
        parse("password: $PASSWORD", {"PASSWORD": secret})
    assert "Z" not in str(caught.value).replace("Zulu", "")
    assert plain(parse("password: $PASSWORD", {"PASSWORD": f"'{secret}'"}).root) == {"password": secret}


@pytest.mark.spec("O142")
@pytest.mark.parametrize(("name", "shown"), [("abc", "[hidden]"), ("2y$11$A", "[hidden]"), ("SHOP_2", "SHOP_2")])
def test_unquoted_password_is_not_shown_as_an_undefined_variable(name: str, shown: str) -> None:
    assert refusal(f"password: ${name}")[1] == f"variable reference for '{shown}' on line 1 can not be found"


@pytest.mark.spec("O112")
def test_keys_that_are_referenced_are_marked_as_variables() -> None:
    root = parse("v: 1\nw: 2\nm {u: 3, a: $v, b: $u}\nv: 5\ninclude x.conf\n", x="y: 1\nz: $y").root
    inner = root.entries["m"].value
    assert isinstance(inner, ConfigBlock)
    used = {key for block in (root, inner) for key, node in block.entries.items() if node.is_referenced}
    assert used == {"v", "u", "y"}


def test_referenced_value_has_the_position_of_the_reference() -> None:
    root = parse("v: {x: 1}\n\na: $v").root
    assert root.entries["a"].position == FilePosition("/etc/f.conf", 3, 4)
    assert root.entries["a"].value is root.entries["v"].value


def test_each_use_of_a_variable_gets_its_own_copy() -> None:
    tree = values("v: [1]\na: $v")
    assert isinstance(tree, dict)
    assert tree["a"] == tree["v"]
    assert tree["a"] is not tree["v"]
    assert plain(ConfigValue(5, FilePosition("f", 1, 1))) == 5


LIMIT_OF_NESTING = f"more than {NESTING_MAX} levels of nested maps and arrays"


@pytest.mark.parametrize(
    ("opening", "closing", "height"), [("[", "]", 1), ("{a: ", "}", 1), ("{a ", "\n}", 1), ("[{a:", "}]", 2)]
)
def test_nesting_is_bounded(opening: str, closing: str, height: int) -> None:
    levels = NESTING_MAX // height
    assert values(f"a: {opening * levels}x{closing * levels}")
    assert refusal(f"a: {opening * (levels + 1)}")[1] == LIMIT_OF_NESTING
    assert refusal(f"a: {opening * MIB}")[1] == LIMIT_OF_NESTING


def test_braces_around_the_whole_file_are_bounded() -> None:
    assert values("{" * NESTING_MAX + "a: 1" + "}" * NESTING_MAX) == {"a": 1}
    assert refusal("{" * MIB) == (
        f"f.conf:1:{NESTING_MAX + 1}",
        f"more than {NESTING_MAX} nested braces at the top level",
    )


def test_nesting_through_references_includes_and_variables_is_bounded() -> None:
    chain = "v0: []\n" + "".join(f"v{level + 1}: [$v{level}]\n" for level in range(NESTING_MAX))
    assert refusal(chain)[1] == LIMIT_OF_NESTING
    opening = "{a: " * 60
    assert refusal(f"m: {opening} {{ include x.conf }}{'}' * 60}", x=f"a: {'[' * 60}{']' * 60}")[1] == LIMIT_OF_NESTING
    assert LIMIT_OF_NESTING in refusal(f"m: {'[' * 60}$DEEP", {"DEEP": "[" * 60 + "]" * 60})[1]
    deep = {"DEEP": "[" * 60 + "]" * 60}
    assert refusal(f"a: $DEEP\nm: {'[' * 60}$DEEP", deep)[1] == LIMIT_OF_NESTING


@pytest.mark.slow
def test_exponential_expansion_of_references_is_bounded() -> None:
    text = "v0: [1, 2]\n" + "".join(f"v{level + 1}: [$v{level}, $v{level}]\n" for level in range(64))
    assert refusal(text)[1] == f"references expand to more than {COPIED_MAX} values"
    environ = {f"v{level}": f"[{f'$v{level + 1},' * 500}]" for level in range(5)} | {"v5": "1"}
    assert f"references expand to more than {COPIED_MAX} values" in refusal("a: $v0", environ)[1]


def test_chains_of_environment_variables_are_bounded() -> None:
    environ = {f"v{level}": f"$v{level + 1}" for level in range(1000)}
    assert f"more than {ENVIRONMENT_MAX} variables refer to one another" in refusal("a: $v0", environ)[1]


def test_file_size_is_bounded() -> None:
    assert refusal("#" * (TEXT_MAX + 1)) == ("f.conf:1:1", f"more than {TEXT_MAX} characters of configuration")


@pytest.mark.slow
@pytest.mark.parametrize(
    "text",
    [
        "a: " + "x" * MIB,
        'a: "' + "x" * MIB + '"',
        "a: " + "\\n\\x41" * (MIB // 16),
        "a: " + "1." * (MIB // 2),
        "a: 1" + "kb" * (MIB // 2),
        "a: '" + "\\'\\" * (MIB // 4) + "\n",
        "a: (" + ")\n" * (MIB // 16),
        "a: (" + " )\n" * (MIB // 2),
        " " * MIB,
        "\n" * MIB,
        "#" * MIB,
        "# x\n" * (MIB // 4),
        "//" * (MIB // 2),
        ";" * (MIB // 4),
        "".join(f"k{number}: {number}\n" for number in range(50_000)),
        "a: [" + "1, " * 100_000 + "]",
        "a: 1}" * (MIB // 16),
        "x" * MIB,
        "include " + "x" * MIB,
    ],
    ids=lambda text: text[:12],
)
@pytest.mark.timeout(60)
def test_long_configuration_files_are_parsed_without_hanging(text: str) -> None:
    with contextlib.suppress(GrammarError):
        parse(text)


@pytest.mark.parametrize(
    "text", ["a: " + "9" * MIB, "a: " + "9" * MIB + ".0", "a: $" + "x" * MIB, "include " + "x" * MIB]
)
def test_long_words_are_truncated_in_errors(text: str) -> None:
    assert len(refusal(text)[1]) < 1000


def test_long_words_are_truncated_in_warnings() -> None:
    (warning,) = parse("k" * MIB + ": 1k" + "b" * MIB).warnings
    assert len(warning) < 1000
