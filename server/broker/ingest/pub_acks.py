"""Sends PubAcks in publish order, including the refusals that depend on load (B216).

A publisher that stops at its first error repeats every message that has no PubAck by then. A refusal therefore waits
for the PubAcks of earlier publishes. The fast path does not record whose those are, so at first it waits for all of
them. Only if the log is slow are their reply subjects examined, to release the refusals of the other connections.

A *position* is a number of items of `OpenBatch.acks`, counted over all batches of the leadership.
"""

from collections import OrderedDict, deque
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from server.broker.ingest.parser import IngestParser, RefusedPublish
from server.broker.ingest.trace import Trace
from server.broker.shell import Shell
from server.protocol.responses import refused_pub_acks, split_pub_acks
from stan_common.memory_budget import scaled

REVIEW_S: Final = 0.1
"""The time after which a refusal stops waiting for the PubAcks of other connections."""

OVERDUE_S: Final = 30.0
"""The client libraries' default timeout for a PubAck. An older publish has failed, so no refusal waits for it."""

REFUSALS_MAX_BYTES: Final = scaled(32 * 1024 * 1024, at_least=4 * 1024 * 1024)
"""The memory for waiting refusals. One that does not fit is sent at once, so that its publisher need not time out."""

REFUSAL_OVERHEAD_BYTES: Final = 300
"""The approximate memory of a waiting refusal, in addition to its byte strings."""


@dataclass(slots=True)
class PubAcks:
    """Adds the answers to publishes to the output. A batch is identified by its list of PubAcks."""

    parser: IngestParser
    shell: Shell
    unanswered: deque[list[bytes]] = field(default_factory=deque)
    """The PubAcks of the closed batches that have any, oldest first. `Batches` adds them."""
    _answered: int = 0
    """The position at which `unanswered` begins."""
    _errors: dict[int, tuple[str, int]] = field(default_factory=dict)
    """The error and the payload limit for each failed batch that waits for an earlier one, by the `id` of its list."""
    _refusals: OrderedDict[int, RefusedPublish] = field(default_factory=OrderedDict)
    """The waiting refusals, by arrival number."""
    _next_number: int = 0
    """The arrival number of the next refusal that has to wait."""
    _refusal_bytes: int = 0
    """The memory that `_refusals` uses."""
    _is_reviewing: bool = False
    """Whether `_review` is scheduled or running."""
    _is_expiry_scheduled: bool = False
    """Whether `_expire` is scheduled."""
    _overdue: int = 0
    """The PubAcks before this position have been sent, or outstanding for OVERDUE_S."""
    _examined: int = 0
    """The position up to which reviews have collected the reply subjects of PubAcks."""
    _heads: dict[int, set[bytes]] = field(default_factory=dict)
    """The `PUB <reply subject> ` of the unsent PubAcks before the position `_examined`, by the `id` of their list."""

    @property
    def has_waiting_errors(self) -> bool:
        return bool(self._errors or self._refusals)

    def acknowledge(self, acks: list[bytes], trace: Trace | None) -> None:
        """Send the PubAcks of the oldest unanswered batch, which is committed, and empty the list."""
        if not acks:
            return
        assert acks is self.unanswered[0]
        if trace is not None:
            trace.acknowledged(acks)

        if self._refusals or self._errors or self._heads:
            self._send_oldest()
            self._send_failed()
            return

        # Usually no error is waiting, so nothing has to be sent in between.
        self.shell.output.parts += self.unanswered.popleft()
        self._answered += len(acks)
        acks.clear()

    def fail(self, acks: list[bytes], text: str, max_payload: int) -> None:
        """Answer a batch's publishes with the error `text`, once all earlier batches are answered."""
        if acks:
            self._errors[id(acks)] = (text, max_payload)
            self._send_failed()

    def refuse(self, refusals: list[RefusedPublish]) -> None:
        """Send refusals now or in their turn. The lease must be valid, or another leader may accept the publishes."""
        first = self._next_number
        for refusal in refusals:
            size = _size(refusal)
            is_its_turn = refusal.position <= max(self._answered, self._overdue)
            if is_its_turn or self._refusal_bytes + size > REFUSALS_MAX_BYTES:
                self.shell.output.parts.append(refusal.frame)
            else:
                self._refusals[self._next_number] = refusal
                self._next_number += 1
                self._refusal_bytes += size

        if not self._is_reviewing:
            self._review_later(first)
        if not self._is_expiry_scheduled:
            self._expire_later()

    def _send_failed(self) -> None:
        """Answer the failed batches that no longer wait for an earlier batch."""
        while self.unanswered and id(self.unanswered[0]) in self._errors:
            self._send_oldest()

    def _send_oldest(self) -> None:
        """Answer the oldest batch with its PubAcks or its error, and send each waiting refusal at its position."""
        acks = self.unanswered.popleft()
        error = self._errors.pop(id(acks), None)
        self._heads.pop(id(acks), None)
        for frames in acks:
            if error is None:
                self.shell.output.parts += [frames]
            else:
                text, max_payload = error
                self.shell.output.parts += refused_pub_acks([frames], text, max_payload)
            self._answered += 1
            self._release_up_to(self._answered)
        acks.clear()

    def _release_up_to(self, position: int) -> None:
        """Send the refusals that wait only for PubAcks before `position`."""
        while self._refusals:
            number = next(iter(self._refusals))
            if self._refusals[number].position > position:
                return
            self._release(number)

    def _release(self, number: int) -> None:
        refusal = self._refusals.pop(number)
        self._refusal_bytes -= _size(refusal)
        self.shell.output.parts.append(refusal.frame)

    # ---- while the log is slow

    def _expire_later(self) -> None:
        """Start a timer that sends the refusals that are waiting now, if they still are after OVERDUE_S."""
        self._is_expiry_scheduled = bool(self._refusals)
        if self._is_expiry_scheduled:
            newest = next(reversed(self._refusals.values()))
            self.shell.call_later(OVERDUE_S, partial(self._expire, newest.position))

    def _expire(self, position: int) -> None:
        self._overdue = position
        self._release_up_to(position)
        self._expire_later()

    def _review_later(self, first: int) -> None:
        """Schedule a review of the refusals from arrival number `first` on, if there are any."""
        self._is_reviewing = first < self._next_number
        if self._is_reviewing:
            steps = self._review(range(first, self._next_number))
            self.shell.call_later(REVIEW_S, partial(self.shell.schedule_in_slices, steps))

    def _review(self, numbers: range) -> Iterator[None]:
        """Send each refusal with one of these arrival numbers, unless its reply subject awaits an earlier PubAck."""
        for number in numbers:
            # Collect the reply subjects of the earlier PubAcks. The refusal may be sent during any yield.
            while number in self._refusals and self._examined < self._refusals[number].position:
                self._examine_next()
                yield

            refusal = self._refusals.get(number)
            if refusal is not None and not any(refusal.head in heads for heads in self._heads.values()):
                self._release(number)
            yield
        self._review_later(numbers.stop)

    def _examine_next(self) -> None:
        """Add the reply subjects in the first unsent and unexamined item of PubAcks to `_heads`."""
        index = max(self._examined - self._answered, 0)
        self._examined = self._answered + index + 1

        # The index counts through the closed batches, and then through the open one.
        for acks in (*self.unanswered, self.parser.batch.acks):
            if index < len(acks):
                heads = self._heads.setdefault(id(acks), set())
                heads.update(head for head, _ in split_pub_acks([acks[index]]))
                return
            index -= len(acks)


def _size(refusal: RefusedPublish) -> int:
    return len(refusal.head) + len(refusal.frame) + REFUSAL_OVERHEAD_BYTES
