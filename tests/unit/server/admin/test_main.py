"""Covers server/admin/main.py: the table of commands, and the options of those that change something."""

import subprocess
import sys
from collections.abc import Iterator

import click
import pytest
import typer

from server.admin.main import SUMMARIES, app

READING = {
    "channels info",
    "channels ls",
    "clients ls",
    "cluster peers",
    "dead-letters ls",
    "groups ls",
    "jetstream key",
    "jetstream status",
    "jetstream verify",
    "messages get",
    "messages ls",
    "pending",
    "status",
    "subs ls",
    "tables",
    "top",
    "verify",
}
"""A new command counts as one that changes something until it is listed here."""


def commands(command: click.Command, path: str = "") -> Iterator[tuple[str, set[str]]]:
    """Yield the name and the options of each command."""
    children = getattr(command, "commands", {})
    if not children:
        yield path, {option for parameter in command.params for option in parameter.opts}
    for name, child in children.items():
        yield from commands(child, f"{path} {name}".strip())


def test_changing_commands_accept_yes_and_dry_run():
    """O660."""
    options = dict(commands(typer.main.get_command(app)))
    assert {name for name, found in options.items() if not found >= {"--yes", "-y", "--dry-run"}} == READING


def test_summaries_are_those_of_the_commands():
    loaded = typer.main.get_command(app).commands
    assert {name: command.get_short_help_str(200) for name, command in loaded.items()} == SUMMARIES


@pytest.mark.parametrize(("words", "unused"), [([], "pydantic"), (["channels", "ls"], "server.nats.link")])
def test_only_the_named_command_is_imported(words, unused):
    code = "import sys; from server.admin.main import app; app(standalone_mode=False); print(*sys.modules)"
    done = subprocess.run([sys.executable, "-c", code, *words, "--help"], capture_output=True, text=True, check=True)
    assert unused not in done.stdout.split()
