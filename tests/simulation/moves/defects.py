"""Injectable defects for channel moves. Each disables one rule, and a few seeds must then fail."""

from typing import Final

from server.broker.requests.partition import ChannelRequest, Partition
from server.extensions.moves.recipient import Recipient
from server.extensions.moves.transit import IncomingTransit, OutgoingTransit
from server.nats.message import Message
from store.machine import subscribers
from store.machine.state import Subscription
from tests.simulation.defects import Defect


def _keep_nothing(leaving: OutgoingTransit, asked: ChannelRequest) -> None:
    if leaving.is_open:
        leaving.forward(asked)


def _handle_at_once(arriving: IncomingTransit, asked: ChannelRequest) -> None:
    arriving._handle_once(asked)


def _handle_each(arriving: IncomingTransit, asked: ChannelRequest) -> None:
    arriving.handle(asked)


def _drop_acks(_partition: Partition, _message: Message) -> None:
    """Drop acks, on the assumption that they also reach the other cluster group."""


async def _copy_once(recipient: Recipient, name: str, origin: str, *, is_released: bool) -> None:
    if not is_released:
        await _copy(recipient, name, origin, is_released=False)


def _begin_twice(recipient: Recipient, name: str, origin: str) -> None:
    _begin(recipient, name, origin)
    del recipient._tasks[name]
    _begin(recipient, name, origin)


def _begin_progress_anew(subscription: Subscription) -> bytes:
    return subscribers.PROGRESS.pack(0, 0)


_begin = Recipient._begin
_copy = Recipient._copy

DEFECTS: Final[dict[str, Defect]] = {
    "kept_nothing": Defect(
        "the former group drops what comes while clients wait",
        lambda: [(OutgoingTransit, "take", _keep_nothing)],
        rules=("R11", "R19"),
    ),
    "handled_at_once": Defect(
        "the new group handles what comes directly at once",
        lambda: [(IncomingTransit, "take", _handle_at_once)],
        rules=("R19",),
    ),
    "handled_twice": Defect(
        "the new group does not compare what comes on both ways",
        lambda: [(IncomingTransit, "_handle_once", _handle_each)],
        rules=("R16", "R18"),
    ),
    "held_nothing": Defect(
        "the new group ignores what comes directly until nothing is passed on",
        lambda: [(IncomingTransit, "start_buffering", lambda arriving: None)],
        rules=("R11", "R19"),
    ),
    "no_last_messages": Defect(
        "the copy is adopted without what came before the release",
        lambda: [(Recipient, "_copy", _copy_once)],
        rules=("R1",),
    ),
    "two_copies": Defect(
        "two tasks copy a channel", lambda: [(Recipient, "_begin", _begin_twice)], rules=("R3", "R4", "R16", "R19")
    ),
    "no_progress": Defect(
        "subscriptions come without their progress",
        lambda: [(subscribers, "encode_progress", _begin_progress_anew)],
        rules=("R11", "R16"),
    ),
    "acks_dropped": Defect(
        "acknowledgements count only in the group that gets them",
        lambda: [(Partition, "acked", _drop_acks)],
        rules=("R11",),
    ),
}
