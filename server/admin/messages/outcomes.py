"""Records which lines `messages publish` has stored, and says how to resume after an early stop (O1426). Pure."""

import re
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from itertools import groupby
from typing import Final

from server.admin.messages.lines import ChangedInputError, Place
from server.admin.terminal.output import counted
from server.config.units import quote
from server.errors import ServerError
from server.protocol import responses

NOT_STORED: Final = (
    "stan: publish refused",
    "rejecting channel",
    responses.ACK_TIMEOUT,  # as a server's answer, it means that the backlog is full
    responses.INVALID_PUBLISH,
    responses.MAX_PAYLOAD,
    responses.TOO_MANY_CHANNELS,
)
"""The beginnings of the errors which prove that a message was not stored. `NOT_LEADER` does not, because the original's
former leader can send it for a message that the new leader stores (B401)."""

_NUMBER: Final = "[1-9][0-9]{0,17}"
_RANGE: Final = f"{_NUMBER}(?:-{_NUMBER})?"


class PublishOutcome(Enum):
    """What is known about a message that was handed to the client."""

    UNKNOWN = auto()
    STORED = auto()
    NOT_STORED = auto()


@dataclass(slots=True)
class Attempt:
    """One publish of a message."""

    place: Place
    outcome: PublishOutcome = PublishOutcome.UNKNOWN
    error: str = ""
    """The error in the server's answer, if any."""


class SkippedLines:
    """The lines of `--skip` that the command has not passed yet."""

    def __init__(self, text: str | None, after: Place) -> None:
        """Parse the option's value. Raises ServerError."""
        self.ranges: deque[range] = deque()
        """The ranges of lines, in ascending order."""
        self.sequence = 0
        """The sequence that the message at the last line must have, or 0."""
        if text is None:
            return

        invalid = ServerError(f"--skip cannot be {text!r}, allowed: ascending lines and ranges, such as 45-47,50")
        if not re.fullmatch(f"{_RANGE}(?:,{_RANGE})*(?::[1-9][0-9]{{0,19}})?", text):
            raise invalid
        lines, _, sequence = text.partition(":")
        self.sequence = int(sequence or 0)
        previous = 0
        for part in lines.split(","):
            first, _, last = part.partition("-")
            span = range(int(first), int(last or first) + 1)
            if not span or span.start <= previous:
                raise invalid
            previous = span[-1]
            if span[-1] > after.line:
                self.ranges.append(span)

    def passes(self, place: Place) -> bool:
        """Advance to the message at `place`, and return whether it is skipped. Raises ChangedInputError."""
        ranges = self.ranges
        while ranges and ranges[0][-1] <= place.line:
            last = ranges.popleft()[-1]
            if not ranges and self.sequence and place != (last, self.sequence):
                reason = f"line {last} does not have sequence {self.sequence}"
                raise ChangedInputError(f"--skip does not fit this input: {reason}")
            if last == place.line:
                return True
        return bool(ranges) and place.line in ranges[0]

    def check_end(self) -> None:
        """Raise ChangedInputError if the input has ended before the last of these lines."""
        if self.ranges:
            raise ChangedInputError(f"--skip does not fit this input: it has no message at line {self.ranges[-1][-1]}")


class Outcomes:
    """The outcome of each message of the input."""

    def __init__(self, confirmed: Place, skipped: SkippedLines) -> None:
        self.confirmed = confirmed
        """Every message up to this one is stored, by this run or by one that it resumes."""
        self.attempts: deque[Attempt] = deque()
        """The messages after `confirmed` that were handed to the client, in order. The first is not known as stored."""
        self.skipped = skipped
        """The lines that an earlier run has stored. Those that remain follow all of `attempts`."""
        self.count = 0
        """The number of messages that this run has stored."""
        self.rejected: Place | None = None
        """The message that the command itself has refused to send. It follows all of `attempts`."""

    @property
    def unpublishable(self) -> Place | None:
        """The message after `confirmed`, if a repeat would fail at it again (O1445)."""
        if not self.attempts:
            return self.rejected
        first = self.attempts[0]
        return first.place if first.error.startswith(responses.MAX_PAYLOAD) else None

    def begin(self, place: Place) -> Attempt:
        self.attempts.append(attempt := Attempt(place))
        return attempt

    def answer(self, attempt: Attempt, error: str) -> None:
        """Record the server's answer, which is an acknowledgement if `error` is empty."""
        if error:
            attempt.error = error
            if error.startswith(NOT_STORED):
                attempt.outcome = PublishOutcome.NOT_STORED
            return
        attempt.outcome = PublishOutcome.STORED
        self.count += 1
        while self.attempts and self.attempts[0].outcome is PublishOutcome.STORED:
            self.confirmed = self.attempts.popleft().place

    def advice(self, channel: str, *, is_windowed: bool, is_interrupted: bool) -> list[str]:
        """Return the lines of text that describe what is stored after an early stop, and how to resume."""
        unknown = self._ranges(PublishOutcome.UNKNOWN)
        notes = []
        if is_windowed and any(attempt.error == responses.FULL_CHANNEL for attempt in self.attempts):
            notes.append("Without --in-flight, the command waits while the channel is full")
        if not (self.count or unknown or self.unpublishable):
            # There is no progress to keep, and the same command would probably fail again (O1447).
            return ["this run has published nothing", *notes]

        done = f"{counted(self.count, 'message')} {'acknowledged' if unknown else 'published'}"
        if is_windowed or self.skipped.ranges:
            if self._stored_ahead():
                notes.append("Later lines are stored already, so the missing ones will be out of order")
            steps = self._settle(channel) if unknown else [self._next_step(is_interrupted=is_interrupted)]
            return [done, *self._list_lines(), *notes, *steps]

        if self.count:
            done += f", up to {self.confirmed}"
        if not unknown:
            return [f"{done}. {self._next_step(is_interrupted=is_interrupted)}"]
        uncertain = self.attempts[0].place
        choice = (
            f"If channel {quote(channel)} has that message, continue with {uncertain.option}."
            f" Otherwise, or if a duplicate is harmless, {self._again()}"
        )
        return [f"{done}; {uncertain} may have been stored too. {choice}"]

    def _list_lines(self) -> Iterable[str]:
        confirmed = self.confirmed.line
        ahead = self._stored_ahead()
        stored = [range(1, confirmed + 1), *ahead] if confirmed else ahead
        refused = self._ranges(PublishOutcome.NOT_STORED)
        last = self.attempts[-1].place.line if self.attempts else confirmed
        if refused and last in refused[-1]:
            rest = f"the rest from line {refused[-1].start}"
            del refused[-1]
        else:
            rest = f"any others after line {last}" if last else "all others"

        yield f"lines stored: {_format(stored) or 'none'}"
        yield f"lines unknown: {_format(self._ranges(PublishOutcome.UNKNOWN)) or 'none'}"
        yield f"lines not stored: {_format(refused)} and {rest}" if refused else f"lines not stored: {rest}"

    def _next_step(self, *, is_interrupted: bool) -> str:
        """Return how to resume if no line is unknown."""
        if self.unpublishable:
            return f"Line {self.unpublishable.line} cannot be published. To continue without it, {self._again()}"
        if is_interrupted:
            return f"To continue, {self._again()}"
        return f"To continue, resolve the error and {self._again()}"

    def _settle(self, channel: str) -> Iterable[str]:
        """Yield how to resume if lines are unknown (O1446).

        The command cannot look them up itself: another publisher may have sent the same payloads, and a work queue or
        a limit may have removed them.
        """
        unknown = self._ranges(PublishOutcome.UNKNOWN)
        if self.unpublishable:
            yield f"Line {self.unpublishable.line} cannot be published, so the options below omit it"
        yield (
            f"Channel {quote(channel)} may have the unknown lines. List its newest messages with `messages ls`,"
            " and find their payloads in the input with `grep -n`: line numbers are not sequences"
        )
        yield f"If the channel has none of them, or if duplicates are harmless, {self._again()}"
        several = ". Each range has its own N: omit a range if the channel has none of it" if len(unknown) > 1 else ""
        yield (
            f"Otherwise, {self._again(unknown)},"
            f" where N is the line up to which the channel has every unknown line{several}"
        )

    def _again(self, unknown: Sequence[range] = ()) -> str:
        """Return the step that resumes. Each of the `unknown` ranges is skipped up to a line that the user fills in."""
        after = self.unpublishable or self.confirmed
        options = [after.option] if after.line else []
        ahead = [span for span in self._stored_ahead() if span[-1] > after.line]
        if spans := sorted([*ahead, *unknown], key=lambda span: span.start):
            lines = ",".join(f"{span.start}-N" if span in unknown else _format([span]) for span in spans)
            sequence = 0 if spans[-1] in unknown else self._last_stored_sequence()
            options.append(f"--skip {lines}" + (f":{sequence}" if sequence else ""))
        return f"repeat the command with {' '.join(options)}" if options else "repeat the command"

    def _stored_ahead(self) -> list[range]:
        """Return the lines after `confirmed` that this run or an earlier one has stored."""
        first = self.confirmed.line + 1
        earlier = [range(max(span.start, first), span.stop) for span in self.skipped.ranges]
        return self._ranges(PublishOutcome.STORED) + earlier

    def _last_stored_sequence(self) -> int:
        if self.skipped.ranges:
            return self.skipped.sequence
        return next(one.place.sequence for one in reversed(self.attempts) if one.outcome is PublishOutcome.STORED)

    def _ranges(self, wanted: PublishOutcome) -> list[range]:
        runs = [list(run) for outcome, run in groupby(self.attempts, lambda one: one.outcome) if outcome is wanted]
        return [range(run[0].place.line, run[-1].place.line + 1) for run in runs]


def _format(ranges: list[range]) -> str:
    return ",".join(f"{span[0]}-{span[-1]}" if len(span) > 1 else str(span[0]) for span in ranges)
