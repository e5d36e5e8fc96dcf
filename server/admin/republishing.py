"""Republishes stored messages for `messages copy` and `dead-letters replay`, in as many requests as needed.

Ctrl-C stops the command between two requests.
"""

import signal
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Final

from server.admin.connection_options import ClusterAddress
from server.admin.data_requests import DataLink, run_requests, send_request
from server.admin.output import clean, progress
from server.admin.retries import UnknownOutcomeError
from server.config.units import quote
from server.errors import ServerError
from server.protocol import responses
from server.protocol.data_api import UnknownRequestError
from server.protocol.data_requests import CopyMessages, ProbeTarget, ReadMessages, ReplayDeadLetters, Republished

PROBES_MAX: Final = 3
"""Number of probes after which a channel counts as unreachable. An election or a channel move may explain fewer."""


def stored_range(address: ClusterAddress, channel: str, first: int | None, last: int | None) -> tuple[int, int]:
    """Resolve --from and --to to the first and last stored sequence. The range is empty if the first is greater."""
    found = send_request(address, ReadMessages(channel=channel, count=0))
    begin = max(first or 0, found.first)
    return begin, max(min(last or found.end, found.end), begin - 1)


def require_reachable(address: ClusterAddress, channel: str, targets: Mapping[str, int]) -> None:
    """Exit with an error unless a replay of `channel` can reach `targets`, which map to their first dead letters."""

    async def check(data: DataLink) -> None:
        with suppress(UnknownRequestError):  # a leader of an earlier release
            for target, sequence in targets.items():
                for _ in range(PROBES_MAX):
                    if not (trouble := await data.request(ProbeTarget(channel=channel, target=target))):
                        break
                else:
                    text = f"the replay would stop at message {sequence}, for channel {quote(target)}: {trouble}"
                    raise ServerError(text)

    if targets:
        run_requests(address, check)


def republish(
    address: ClusterAddress, request: CopyMessages | ReplayDeadLetters, describe_progress: Callable[..., str]
) -> tuple[int, bool]:
    """Repeat `request` until the server has republished the whole range of messages.

    Returns the number of messages published, and whether all were readable.

    After a leader change, an idempotent request continues with the new leader, as does any request whose position is
    certain.

    If the command stops early, its error includes `describe_progress(count, next_sequence, is_certain=...)`: `count`
    messages before `next_sequence` were published, and possibly more if `is_certain` is false.
    """
    count, next_sequence, is_complete = 0, 0, True

    async def run(data: DataLink) -> None:
        nonlocal request, count, next_sequence, is_complete
        begin = 0
        if request.is_idempotent:
            # The count is derived from sequences, so that it includes messages whose reply was lost.
            begin = (await data.request(ReadMessages(channel=request.channel, count=0))).first
        with _interruptible() as is_interrupted, progress() as report:
            while True:
                try:
                    reply = await data.request(request)
                except ServerError as error:
                    is_certain = not isinstance(error, UnknownOutcomeError)
                    raise ServerError(
                        f"{error}; {describe_progress(count, next_sequence, is_certain=is_certain)}"
                        if next_sequence
                        else str(error)
                    ) from error
                next_sequence, last = reply.next, reply.last
                count = next_sequence - begin if request.is_idempotent else count + reply.count
                _warn(reply)
                is_complete = is_complete and not reply.damage
                reason = reply.stopped
                if reason in responses.LOST and (request.is_idempotent or not reply.uncertain):
                    reason = ""
                if not reason and next_sequence > last:
                    return
                if reason or is_interrupted():
                    is_certain = not reply.uncertain
                    raise ServerError(
                        f"{reason or 'interrupted'}; {describe_progress(count, next_sequence, is_certain=is_certain)}"
                    )
                report(count, count + last - next_sequence + 1)
                request = request.model_copy(update={"first": next_sequence, "last": last})

    run_requests(address, run)
    return count, is_complete


def _warn(reply: Republished) -> None:
    """Print which messages were skipped and, after the last request, which outboxes are not empty yet."""
    for first, end, text in reply.damage:
        print(f"stan-admin: skipped unreadable messages {first} to {end}: {clean(text)}", file=sys.stderr)
    for name in reply.outboxes if reply.stopped or reply.next > reply.last else ():
        text = f"some messages are still in {quote(name)}, and will be forwarded when their cluster group responds"
        print(f"stan-admin: {clean(text)}", file=sys.stderr)


@contextmanager
def _interruptible() -> Iterator[Callable[[], bool]]:
    """Defer the first Ctrl-C, so that the reply in flight is still processed. A second one exits immediately.

    Yields a function that returns whether Ctrl-C was pressed.
    """
    seen: list[int] = []

    def on_sigint(number: int, _frame: object) -> None:
        if seen:
            raise KeyboardInterrupt
        seen.append(number)

    previous_handler = signal.signal(signal.SIGINT, on_sigint)
    try:
        yield lambda: bool(seen)
    finally:
        signal.signal(signal.SIGINT, previous_handler)
