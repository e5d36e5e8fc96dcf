"""Runs a command on many channels or durables, and reports a line for each, totals and an exit status (O1360).

An *item* is one channel or durable. The failure of an item never stops the others.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Final

import typer

from server.admin.access.retries import UnknownOutcomeError
from server.admin.terminal.output import clean, show_result, warn
from server.errors import ServerError
from server.protocol.error_codes import RefusedError

CONCURRENT_ITEMS_MAX: Final = 32

SKIPPED: Final = "skipped"
REFUSED: Final = "refused"


@dataclass(frozen=True, slots=True)
class Subject:
    """An item's name at the start of its line, and the JSON fields that identify it."""

    label: str
    fields: dict[str, Any]

    @classmethod
    def channel(cls, name: str) -> Subject:
        return cls(name, {"channel": name})


@dataclass(frozen=True, slots=True)
class Outcome:
    """What has become of an item."""

    result: str
    """A word or two, by which the totals count the items."""
    detail: str = ""
    """The rest of the item's line. For a failure, this is the error."""
    fields: dict[str, Any] = field(default_factory=dict)
    """Further JSON fields."""
    notes: tuple[str, ...] = ()
    """Explanations that many items may share."""
    is_failure: bool = False
    is_quiet: bool = False
    """Whether only the totals and the JSON list show the item."""

    @classmethod
    def of_error(cls, error: ServerError) -> Outcome:
        if isinstance(error, UnknownOutcomeError):
            return cls("unconfirmed", f"{error}. Run the command again", is_failure=True)
        fields = {"cause": error.cause} if error.cause else {}
        return cls(REFUSED if isinstance(error, RefusedError) else "failed", str(error), fields, is_failure=True)


class ItemBatch:
    """Collects the outcomes of a command's items, and prints each one as soon as it is known.

    With `as_json`, stdout has only the final list, and the lines of failures go to stderr.
    """

    def __init__(self, *, as_json: bool, dry_run: bool = False) -> None:
        self._as_json = as_json
        self._dry_run = dry_run
        self._outcomes: list[tuple[Subject, Outcome]] = []
        self._note_numbers: dict[str, int] = {}

    async def run[Item, Value](
        self,
        items: Iterable[Item],
        subject_of: Callable[[Item], Subject],
        work: Callable[[Item], Awaitable[Outcome | Value]],
        limit: int = CONCURRENT_ITEMS_MAX,
    ) -> list[Value]:
        """Call `work` for up to `limit` items at a time.

        An Outcome or a ServerError finishes an item, and is reported. The other results are returned in the order of
        the items, for the command's next step.
        """
        semaphore = asyncio.Semaphore(limit)

        async def attempt(item: Item) -> Outcome | Value:
            async with semaphore:
                try:
                    result = await work(item)
                except ServerError as error:
                    result = Outcome.of_error(error)
            if isinstance(result, Outcome):
                self.report(subject_of(item), result)
            return result

        results = await asyncio.gather(*map(attempt, items))
        return [result for result in results if not isinstance(result, Outcome)]

    def note(self, text: str) -> int:
        """Print a note unless it has been printed before, and return the number by which the lines refer to it."""
        if text not in self._note_numbers:
            self._note_numbers[text] = len(self._note_numbers) + 1
            warn(f"[{self._note_numbers[text]}] {text}")
        return self._note_numbers[text]

    def report(self, subject: Subject, outcome: Outcome) -> None:
        self._outcomes.append((subject, outcome))
        if outcome.is_quiet:
            return
        line = f"{subject.label}: {outcome.result}"
        if outcome.detail:
            is_reason = outcome.is_failure or outcome.result == SKIPPED
            line += f"{':' if is_reason else ','} {outcome.detail}"
        line += "".join(f" [{self.note(text)}]" for text in outcome.notes)
        if not self._as_json:
            print(clean(line), flush=True)
        elif outcome.is_failure:
            warn(line)

    @property
    def results(self) -> set[str]:
        """The distinct results that have been reported so far."""
        return {outcome.result for _, outcome in self._outcomes}

    def finish(self) -> None:
        """Print the totals, or all items as JSON. Exit with status 1 if any item has failed."""
        ordered = sorted(self._outcomes, key=lambda entry: entry[0].label)
        text = totals([outcome for _, outcome in ordered])
        if self._dry_run:
            text += ". Dry run: nothing was changed."
        show_result([self._document(*entry) for entry in ordered], text, as_json=self._as_json)
        if any(outcome.is_failure for _, outcome in ordered):
            raise typer.Exit(1)

    def _document(self, subject: Subject, outcome: Outcome) -> dict[str, Any]:
        document = subject.fields | {"result": outcome.result} | outcome.fields
        if outcome.is_failure:
            document["error"] = outcome.detail
        elif outcome.result == SKIPPED:
            document["reason"] = outcome.detail
        if self._dry_run:
            document["dry_run"] = True
        return document


def totals(outcomes: Iterable[Outcome]) -> str:
    """Count the outcomes by result, with the most frequent first and the failures last."""
    counts = Counter((outcome.is_failure, outcome.result) for outcome in outcomes)
    ordered = sorted((is_failure, -count, result) for (is_failure, result), count in counts.items())
    return ", ".join(f"{-count:,} {result}" for _, count, result in ordered) or "nothing to do"
