"""States the effect of a change before it is made: in a prompt, or as the result of a dry run."""

import sys
from typing import Annotated, Any, NoReturn

import typer

from server.admin.output import clean, fail, show_result

Yes = Annotated[bool, typer.Option("--yes", "-y", help="Do not prompt for confirmation.")]
"""The --yes option of a command that prompts for confirmation."""

IgnoredYes = Annotated[bool, typer.Option("--yes", "-y", help="Accepted for scripts; this command never prompts.")]
"""The --yes option of a non-destructive command, which accepts and ignores it.

Such a command must not prompt, since scripts run it without --yes.
"""

DryRun = Annotated[bool, typer.Option("--dry-run", help="Print what would change, and change nothing.")]
"""The --dry-run option of every command that changes something. With it, the command sends only read requests."""


def confirm(question: str, *, yes: bool, changed: str = "stored data") -> None:
    """Prompt unless `yes` is set. Exit with an error if the user declines or stdin is not a terminal."""
    if yes:
        return
    if not sys.stdin.isatty():
        fail(f"stdin is not a terminal: pass --yes to change {changed}")
    if not typer.confirm(clean(question), err=True):
        fail("nothing was changed")


def finish_dry_run(effect: str, document: dict[str, Any] | list[dict[str, Any]], *, as_json: bool) -> NoReturn:
    """End a dry run: print what the command would have done, and exit with status 0.

    The output is the sentence `effect` or, with `as_json`, `document` with `"dry_run": true` in each object.
    """
    mark = {"dry_run": True}
    marked = [one | mark for one in document] if isinstance(document, list) else document | mark
    show_result(marked, f"{effect}. Dry run: nothing was changed.", as_json=as_json)
    raise typer.Exit


def counted(number: int, noun: str) -> str:
    """Format a count with its noun, such as "4,210 messages"."""
    return f"{number:,} {noun}{'s' * (number != 1)}"


def counted_range(first: int, last: int, noun: str = "message") -> str:
    """Format a range, such as "4,210 messages, sequences 1 to 4210".

    Sequences have no thousands separators, so that they can be pasted into options.
    """
    if last < first:
        return f"no {noun}s"
    sequences = f"sequence {first}" if first == last else f"sequences {first} to {last}"
    return f"{counted(last + 1 - first, noun)}, {sequences}"
