"""Reads the publish times of pending messages, from which a new leader rebuilds their deadlines."""

from collections.abc import Iterator

from server.broker.delivery.alarms import NEVER_NS
from server.broker.delivery.dispatcher import STEP_MAX_BYTES, Dispatcher, read_span
from store.entries.message import timestamp_ns
from store.errors import CorruptionError, NotLoadedError


def publish_times(
    dispatcher: Dispatcher, pending: list[int], now_ns: int, wall_ns: int
) -> Iterator[list[tuple[int, int]]]:
    """Yield the publish times of pending messages, to rebuild their redelivery deadlines after a restart.

    Each list holds the `(sequence, monotonic time)` pairs of one read. `now_ns` and `wall_ns` are the current time.
    A message is due one ack wait after its timestamp (B363, B364), or immediately if it is unreadable.
    """
    index = 0
    is_readable = True
    while index < len(pending):
        try:
            first, messages = dispatcher.context.store.read_messages(
                dispatcher.channel, pending[index], read_span(pending, index), STEP_MAX_BYTES
            )
        except NotLoadedError as missing:
            dispatcher.context.scheduler.wake_after(missing.load, dispatcher)
            yield []
            continue
        except CorruptionError as error:
            if is_readable:
                dispatcher.log_unreadable(pending[index], error)
            is_readable = False
            yield [(pending[index], -NEVER_NS)]
            index += 1
            continue
        found: list[tuple[int, int]] = []
        while index < len(pending) and (pending[index] < first + len(messages) or not messages):
            seq = pending[index]
            index += 1
            if seq < first or not messages:
                dispatcher.drop(seq)
            else:  # timestamps never decrease (B203), so a clock that was set back must not extend the wait
                found.append((seq, now_ns - max(wall_ns - timestamp_ns(messages[seq - first]), 0)))
        yield found
