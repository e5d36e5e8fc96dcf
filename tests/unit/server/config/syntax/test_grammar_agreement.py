"""Our parser reads a file as the real nats-server does, except for deliberate differences."""

from pathlib import Path

import pytest

from server.config.syntax.grammar import ParsedFile, parse_file, plain
from server.config.syntax.lexer import GrammarError
from tests.unit.server.config.nats_judge import digest_of, judge, wrapped

WORDS_READ = [
    # integers, O131
    *(
        "0",
        "-0",
        "007",
        "-5",
        "5k",
        "-5k",
        "1K",
        "2kb",
        "2Ki",
        "2kIB",
        "3m",
        "3MB",
        "4g",
        "4gib",
        "5t",
        "5Ti",
        "6p",
        "7e",
    ),
    *("9223372036854775807", "-9223372036854775808"),
    # floats and addresses, O132
    *(
        "1.5",
        "-0.25",
        "00.50",
        "-0.0",
        "0.0000001",
        "123456789012345678901234.5",
        "1.2.3",
        "127.0.0.1:4222",
        "1.2.3.4:-1",
    ),
    # booleans, O133
    *("true", "YES", "On", "false", "no", "oFF", "'true'", '"true"'),
    # date-times, O134
    *("2016-05-04T10:11:12Z", "0001-01-01T00:00:00Z"),
    # strings, O135, O136
    *("abc", "é", "*", "~", "a#b", "a//b", "#b", "//b", "a=b", "a:b", 'a"b', "a(b", "a{b", "a[b", "a$b", "+5", "null"),
    *(
        "10s",
        "1h30m",
        "2m30s",
        "12abc",
        "10ms",
        "1m",
        "1kk",
        "1kbx",
        "0x10",
        "1_000",
        "1e5",
        "4222:1",
        "12\\x41",
        "12'",
    ),
    *(
        "a\\tb",
        "a\\x41",
        "\\xc3\\xa9",
        "\\xff",
        "\\x00",
        'a\\n\\r\\"\\\\',
        "abc'",
        "true'",
        "\\x74rue",
        "a\u00a0b",
    ),
    *(
        "'single \\n'",
        "''",
        '"d \\n \\t \\r \\" \\\\ \\x41 \\x00"',
        '""',
        '"a\nb"',
        "'a\nb'",
        '"\\x80\\xe2\\x82\\xac"',
        "'<&>'",
    ),
    # block strings, O137
    *("(\n a\n b\n)", "( a\nb) )\n  )\n)", "(\n)"),
    # arrays and maps, O138, O139
    *(
        "[]",
        "[a]",
        "[a, 'b', 1 , 2.5, true, [], {}]",
        "[\na\nb\n\nc,\n]",
        "[a,]",
        "[a # c\n b // d\n# e\n]",
        "[-1]",
    ),
    *(
        "{}",
        "{a:1,b:2;c:3\nd:4}",
        "{a:1,}",
        "{'q k': 1, \"r's\": 2}",
        "{ a 1 }",
        "{\na\n=\n\n1\n}",
        "{a {b [ {c=1} ]}}",
    ),
    # references, O142
    *("$y", "[$y, $y]", "{y: 2, z: $y}", "{z: $y}", "$2a$11$abc", "'$y'", '"$y"', "a$y"),
]
WORDS_REFUSED = [
    *("-", "-x", "-5x", ".5", "1.", "1.x", "1.5h", "1.5k", "1.2.3x", "99999999999999999999", "99999999999999999999k"),
    *("9" * 400 + ".0", "2016-05-04", "10-5", "2016-13-04T10:11:12Z", "2016-05-04T10:11:12", "2016-05-04T10:11:12Zx"),
    *(
        "a b",
        "it's",
        '"a" b',
        '"a',
        "'a",
        '"a\\q"',
        "a\\q",
        "a\\x4",
        '"\\xg0"',
        '"a""b"',
        "(a)",
        "(\na",
        "(\n a )",
        ")\n5",
    ),
    *(
        "[a b]",
        "[a;b]",
        "[a,,b]",
        "[,]",
        "[a",
        "[a}",
        "[\na\n,b]",
        "{a:,}",
        "{:1}",
        "{=1}",
        "{a:1 b:2}",
        "{a",
        "{a:1",
        "{a:1]",
    ),
    *("$nope", "$", "${y}", "[1, $nope ]"),
]


def read(text: str, environ: dict[str, str] | None = None) -> ParsedFile:
    """Parse `text` with this project's parser."""
    return parse_file("judged.conf", environ or {}, lambda _: text)


def is_read(text: str, environ: dict[str, str] | None = None) -> bool:
    """Whether our parser accepts `text`."""
    try:
        read(text, environ)
    except GrammarError:
        return False
    return True


@pytest.mark.spec("O131-O142")
@pytest.mark.parametrize("word", WORDS_READ)
def test_both_parsers_read_the_same_values(word: str, tmp_path: Path) -> None:
    text = wrapped(f"y: 1\nz: {word}\n")
    verdict = judge(text, tmp_path)
    assert verdict.is_accepted, verdict.output
    assert digest_of(plain(read(text).root)) == verdict.digest


@pytest.mark.spec("O131-O142")
@pytest.mark.parametrize("word", WORDS_REFUSED)
def test_both_parsers_refuse_the_same_values(word: str, tmp_path: Path) -> None:
    text = wrapped(f"y: 1\nz: {word}\n")
    assert not judge(text, tmp_path).is_accepted
    assert not is_read(text)


FILES_READ = [
    "port: 4222",
    "port=4222\r\nserver_name =a\r\n",
    "port 4222 # comment\n// another\n\n\t server_name: a // third",
    "port\n4222",
    "port\n= 4222",
    "port: 4222, server_name: a; debug: true",
    "port:4222;",
    "'port': 4222\n\"debug\": true",
    '{"port": 4222, "cluster": {"name": "x", "routes": ["nats://a:1", "nats://b:1"]}}',
    "{\n  port: 4222\n}\n",
    "{port: 4222} debug: true",
    "{{port: 4222}}",
    "port: 4222}",
    "port: 4222\n}\n",
    "cluster {name: a}}\nport: 4222",
    "port: 1\nport: 4222",
    "server_name:",
    "server_name: ,debug: true",
    "x = 4222\nport: $x",
    "x = 1\ncluster { x = 2, port: $x }\nport: $x",
    "x = {a: [1 , {b: 2}]}\nport: $x\nport: 4222",
    "port: $PORT",
    "server_name: $NAME",
    "server_name: $QUOTED",
    "max_payload: $SIZE",
    "port: $CHAIN",
    "server_name: $EMPTY",
    "x: $MAP\nport: $x\nport: 4222",
    "PORT: 4222\nport: $PORT",
    "include part.conf",
    "include 'part.conf'\n",
    'INCLUDE\t"./part.conf" # c',
    "include part.conf;debug: true",
    "port: 1\ninclude part.conf",
    "include part.conf\nport: 1",
    "cluster { include part.conf }",
    "cluster { include part.conf; port: 1 }",
    "include deep/one.conf",
    "include /part.conf",
    "include from_include.conf\nport: $inner",
    "PORT: 1\ninclude uses_variable.conf",
]
FILES_REFUSED = [
    "port",
    "port:\n4222",
    "port: 4222 debug: true",
    "port: 4222 }debug: true x",
    "=port 4222",
    ": 4222",
    '{"port": 4222',
    "port: 4222\n}\ndebug: true",
    "cluster {",
    "cluster {\nname: x\n",
    "cluster: {a: 1",
    "port: $LOOP",
    "port: $NOWHERE",
    "port: $TWO_WORDS",
    "port: $NEW_LINE",
    "port: $x\nx = 4222",
    "cluster { x = 1 }\nport: $x",
    "include missing.conf",
    "include part.conf debug: true",
    "include\npart.conf",
    "include 5",
    "include [a]",
    "include {a}",
    "include (a)",
    "include broken.conf",
    "own: 4222\ninclude needs_own.conf",
]
ENVIRON = {
    "PORT": "4222",
    "NAME": "'n-1'",
    "QUOTED": '"0123"',
    "SIZE": "8KB # comment",
    "CHAIN": "$PORT",
    "EMPTY": "",
    "MAP": "{a: [1 , $PORT ], b: x}\n",
    "LOOP": "$LOOP_BACK",
    "LOOP_BACK": "[$LOOP]",
    "TWO_WORDS": "a b",
    "NEW_LINE": "\n4222",
}
INCLUDED = {
    "part.conf": "port: 4222",
    "deep/one.conf": "include two.conf\n",
    "deep/two.conf": "include ../part.conf\ndebug: true",
    "broken.conf": "a b c",
    "from_include.conf": "inner: 4222\n",
    "uses_variable.conf": "port: $PORT",
    "needs_own.conf": "port: $own",
}


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """Return a directory with the files that the test cases include."""
    for name, text in INCLUDED.items():
        path = tmp_path / name
        path.parent.mkdir(exist_ok=True)
        path.write_text(text, encoding="utf-8")
    return tmp_path


def parse_in(folder: Path, text: str) -> ParsedFile:
    """Run our parser on `text`, written to a file in `folder`."""
    path = folder / "judged.conf"
    path.write_bytes(text.encode())
    return parse_file(str(path), ENVIRON, lambda name: Path(name).read_text(encoding="utf-8"))


@pytest.mark.spec("O130", "O139-O144", "O146")
@pytest.mark.parametrize("text", FILES_READ)
def test_both_parsers_read_the_same_files(text: str, folder: Path) -> None:
    verdict = judge(text, folder, ENVIRON)
    assert verdict.is_accepted, verdict.output
    assert digest_of(plain(parse_in(folder, text).root)) == verdict.digest


@pytest.mark.spec("O130", "O139-O144")
@pytest.mark.parametrize("text", FILES_REFUSED)
def test_both_parsers_refuse_the_same_files(text: str, folder: Path) -> None:
    assert not judge(text, folder, ENVIRON).is_accepted
    with pytest.raises(GrammarError):
        parse_in(folder, text)


OURS_READS_MORE = {
    "": "an empty file is valid (O144)",
    "# only a comment\n": "an empty file is valid (O144)",
    wrapped("a: [1]"): "JSON has no blank behind a last integer; nats-server reads the bracket into a string",
    wrapped("a: 1kbb"): "the entry is dropped, with a warning (O131); nats-server mixes up the keys behind it",
    "cluster{\nname: x\nport: 4222\n}": (
        "the separator may be missing before a brace (O130); nats-server sees a key `cluster{`"
    ),
    wrapped("a: 1,, b: 2;;"): "an empty entry is nothing; nats-server makes a key of the second separator",
    wrapped("a: (\r\n x\r\n)\r\n"): "the file was written on Windows",
    "\ufeffport: 4222": "the file was written on Windows: it begins with a byte order mark",
    wrapped("a: \u0663"): "only ASCII digits are digits; nats-server finds a digit that it cannot convert",
}
OURS_READS_LESS = {
    "{\nport: 4222\n": "the file was cut off",
    "port: 4222\n'": "the file was cut off",
    "port: 4222\x00": "no text has NUL characters",
    "port: 4222 /": "half a comment",
    wrapped("a{b: 1"): "a brace behind a key begins a map (O130)",
    wrapped("[: 1"): "a bracket is no key",
    wrapped("a: 9223372036854775807k"): "64 bits are exceeded (O131); nats-server goes on with another number",
}


@pytest.mark.parametrize("text", OURS_READS_MORE)
def test_texts_that_we_deliberately_accept_are_refused_by_nats_server(text: str, tmp_path: Path) -> None:
    assert not judge(text, tmp_path).is_accepted
    assert is_read(text)


@pytest.mark.parametrize("text", OURS_READS_LESS)
def test_texts_that_we_deliberately_refuse_are_accepted_by_nats_server(text: str, tmp_path: Path) -> None:
    assert judge(text, tmp_path).is_accepted
    assert not is_read(text)


OTHER_VALUES = {
    wrapped("a: [1k]"): "the bracket ends a number, as in JSON; nats-server reads a string",
    wrapped("/p: 1"): "nats-server swallows the slash",
    wrapped("a: 1,,b: 2"): "nats-server makes a key `,b`",
}


@pytest.mark.parametrize("text", OTHER_VALUES)
def test_texts_that_we_deliberately_read_differently_from_nats_server(text: str, tmp_path: Path) -> None:
    verdict = judge(text, tmp_path)
    assert verdict.is_accepted
    assert digest_of(plain(read(text).root)) != verdict.digest
