"""Sends the messages that one dispatcher has just read to the channel's other subscriptions that are caught up.

Like the parser's fast path, this makes no decisions. It stops at the first dispatcher to which `Dispatcher.deliver`
might send anything other than exactly these messages, and leaves that one to the caller.
"""

from collections import deque
from typing import Final

from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.dispatcher import STEP_MAX_BYTES, Dispatcher
from server.nats.output_buffer import delivery_frames_to
from store.compiled import IS_COMPILED

if IS_COMPILED:
    from server.broker.delivery._bookkeeping import note_sent_to_all, take_caught_up
else:
    from server.broker.delivery.bookkeeping import note_sent_to_all, take_caught_up

DELIVERIES_MAX: Final = 256
"""The most subscriptions that one step serves. They take about as long as a step of redeliveries."""


def fan_out(context: DeliveryContext, waiting: deque[Dispatcher], last: int, messages: list[bytes]) -> None:
    """Send `messages`, which end with the channel's newest sequence `last`, to dispatchers at the front of `waiting`.

    Those that receive them are removed from `waiting`. They share one read of the store and one reading of the clock.
    """
    count, size = len(messages), sum(map(len, messages))
    if size > context.max_payload or not context.scheduler.can_send():
        return
    seqs = range(last + 1 - count, last + 1)
    served, heads = take_caught_up(waiting, seqs.start, count, min(DELIVERIES_MAX, STEP_MAX_BYTES // size))
    if served:
        delivery_frames_to(heads, messages * len(served), context.output.parts)
        note_sent_to_all(served, context.progress.changed, seqs, size, context.monotonic_ns())
        context.delivered += len(heads)
        context.sent(size * len(served))
