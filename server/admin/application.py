"""The Typer application of `stan-admin`, on which each `*_commands` module registers its commands."""

from typing import Annotated

import typer

from server.admin.arguments import CheckedGroup
from server.version import VERSION

app = typer.Typer(
    name="stan-admin",
    cls=CheckedGroup,
    help="Inspect and manage streaming servers, their clusters, stored data and backups.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    rich_markup_mode=None,  # plain help is printed in half the time that Rich needs
)


def command_group(name: str, text: str) -> typer.Typer:
    """Add the command `name`, whose help is `text`, and return it so that subcommands can be registered."""
    group = typer.Typer(help=text, no_args_is_help=True, rich_markup_mode=None)
    app.add_typer(group, name=name)
    return group


def _show_version(is_requested: bool) -> None:
    if is_requested:
        print(f"{app.info.name} version {VERSION}")
        raise typer.Exit


@app.callback()
def _global_options(
    _: Annotated[
        bool, typer.Option("--version", help="Print the version and exit.", is_eager=True, callback=_show_version)
    ] = False,
) -> None:
    """Declare the options that precede the command name."""
