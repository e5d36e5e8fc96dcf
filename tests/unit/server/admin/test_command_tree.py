"""Every command of `stan-admin` either only reads, or has the options of a command that changes something."""

from collections.abc import Iterator

import click
import typer

from server.admin.main import app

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
