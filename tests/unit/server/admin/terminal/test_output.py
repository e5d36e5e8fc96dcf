"""The output of `stan-admin` for terminals, pipes and programs."""

import io
import json
from contextlib import redirect_stdout
from dataclasses import dataclass

import pytest
import typer
from rich.console import Group
from rich.text import Text

from server.admin.terminal.columns import Column, Columns
from server.admin.terminal.output import clean, fail, show, show_each
from server.version import VERSION
from tests.support.commands.admin_process import in_process


@dataclass
class Thing:
    name: str


@pytest.mark.parametrize(
    "name", ["plain", "\x1b[2J\x7f\x9b", "\u202eturned", 'say "x" \\ \n', "日本語", "\ud800", "\U000e0001"]
)
def test_json_preserves_names_but_escapes_control_characters(name, capsys):
    show([Thing(name)], as_json=True, render=lambda: "unused")
    printed = capsys.readouterr().out
    assert json.loads(printed) == [{"name": name}]
    assert printed.replace("\n", "").isprintable()


@pytest.mark.parametrize("rest", ["", "\\n\n\t", "é", "\u202e\ud800"])
def test_exactly_the_unprintable_characters_are_escaped(rest, capsys):
    texts = [f"a{chr(code)}{rest}" for code in range(0x100)]
    for text in texts:
        assert clean(text) == "".join(one if one.isprintable() else ascii(one)[1:-1] for one in text)

    show_each(texts)
    printed = capsys.readouterr().out
    assert json.loads(printed) == texts
    assert [line.isprintable() for line in printed.split("\n")[1:-2]] == [True] * len(texts)


@pytest.mark.spec("O1438")
@pytest.mark.parametrize("encoding", ["ascii", "latin-1", "cp1252", "utf-8", "UTF8"])
@pytest.mark.parametrize("is_streamed", [False, True])
def test_json_is_valid_utf8_in_every_locale(encoding, is_streamed):
    names = ["Zoë", "日本語", "\U0001f600"]
    printed = io.BytesIO()
    with redirect_stdout(io.TextIOWrapper(printed, encoding, "backslashreplace")):
        if is_streamed:
            show_each(names)
        else:
            show(names, as_json=True, render=lambda: "unused")
        text = printed.getvalue().decode()
    assert json.loads(text) == names
    assert ("Zoë" in text) == encoding.lower().startswith("utf")


def test_piped_output_has_whole_names_however_long(capsys):
    name = "n" * 1000
    show(None, as_json=False, render=lambda: Group(Columns([Column("NAME"), Column("")], [(name, "x")]), Text(name)))
    assert capsys.readouterr().out.splitlines()[1:] == [f"{name}  x", name]


def test_version_is_that_of_the_server():
    assert in_process("--version") == (0, f"stan-admin version {VERSION}\n", "")


def test_error_message_is_escaped_to_one_line(capsys):
    with pytest.raises(typer.Exit) as ended:
        fail("no channel a\nb\x1b[0m")
    assert ended.value.exit_code == 1
    assert capsys.readouterr().err == "stan-admin: no channel a\\nb\\x1b[0m\n"
