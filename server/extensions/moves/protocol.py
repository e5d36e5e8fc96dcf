"""The states and transitions of a channel move, for the donor and the recipient. Pure.

A side's stage is a function of its replicated state, so a new leader continues where the last one stopped. `TABLE`
gives the action for each event in each stage. An event that is not listed is ignored. Any message may be lost, repeated
or late: it names its move, and a move that is over never returns to an earlier stage.
"""

from enum import Enum, IntEnum, auto
from typing import Final, NamedTuple

from server.extensions.moves import moves_pb2 as pb
from store.machine.channel_moves import MOVE_KEY
from store.machine.owners import assigned_epoch
from store.machine.state import State

VERSION: Final = 1
"""The version of the protocol between a donor and a recipient."""


class MoveId(NamedTuple):
    """Identifies one attempt to move a channel. `epoch` is the new ownership epoch, and `attempt` a random number."""

    channel: str
    epoch: int
    donor: str
    recipient: str
    attempt: int

    @classmethod
    def of(cls, move: pb.Move) -> MoveId:
        return cls(move.channel, move.epoch, move.donor, move.recipient, move.attempt)

    def message(self) -> pb.Move:
        return pb.Move(**self._asdict())


class MoveStage(Enum):
    """The state of one side of a move."""

    NO_OFFER = auto()
    """The donor has not begun the move, or has cancelled or finished it."""
    OFFERED = auto()
    """The donor serves the channel, and lets the recipient copy it."""
    RELEASED = auto()
    """The move is committed. The donor keeps its copy unchanged until the recipient has adopted the channel."""
    NO_COPY = auto()
    OCCUPIED = auto()
    """The recipient must refuse: it has an unrelated channel of that name, or an operator has reassigned it."""
    COPYING = auto()
    ADOPTED = auto()
    """The recipient has adopted the channel, or knows of a later owner."""


class MoveEvent(IntEnum):
    """A message from the other side, or the local START, CANCEL or TIMER. The values are part of the wire format."""

    OFFER = 1
    MESSAGES = 2
    HANDOVER = 3
    GONE = 4
    FETCH = 5
    RELEASE = 6
    PROGRESS = 7
    REFUSED = 8
    ADOPTED = 9
    START = 100
    CANCEL = 101
    TIMER = 102


TABLE: Final[dict[tuple[MoveStage, MoveEvent], str]] = {
    # The donor
    (MoveStage.NO_OFFER, MoveEvent.START): "log_offer",  # to OFFERED
    (MoveStage.NO_OFFER, MoveEvent.FETCH): "send_gone",
    (MoveStage.NO_OFFER, MoveEvent.RELEASE): "send_gone",
    (MoveStage.NO_OFFER, MoveEvent.ADOPTED): "note_progress",
    (MoveStage.OFFERED, MoveEvent.TIMER): "send_offer",
    (MoveStage.OFFERED, MoveEvent.PROGRESS): "note_progress",
    (MoveStage.OFFERED, MoveEvent.FETCH): "send_messages",
    (MoveStage.OFFERED, MoveEvent.RELEASE): "log_release",  # to RELEASED, the commit point, unless a limit is exceeded
    (MoveStage.OFFERED, MoveEvent.CANCEL): "log_withdrawal",  # to NO_OFFER
    (MoveStage.OFFERED, MoveEvent.REFUSED): "log_withdrawal",
    (MoveStage.OFFERED, MoveEvent.ADOPTED): "log_withdrawal",  # this donor was restored from a backup
    (MoveStage.RELEASED, MoveEvent.TIMER): "send_offer",
    (MoveStage.RELEASED, MoveEvent.PROGRESS): "note_progress",
    (MoveStage.RELEASED, MoveEvent.REFUSED): "note_progress",
    (MoveStage.RELEASED, MoveEvent.FETCH): "send_messages",
    (MoveStage.RELEASED, MoveEvent.RELEASE): "send_rest",  # MESSAGES, or HANDOVER if the copy has them all
    (MoveStage.RELEASED, MoveEvent.ADOPTED): "log_deletion",  # to NO_OFFER
    # The recipient
    (MoveStage.NO_COPY, MoveEvent.OFFER): "log_copy",  # to COPYING, or it sends REFUSED
    (MoveStage.OCCUPIED, MoveEvent.OFFER): "send_occupied",  # REFUSED, or PROGRESS if that channel is about to go
    (MoveStage.COPYING, MoveEvent.OFFER): "send_progress",
    (MoveStage.COPYING, MoveEvent.TIMER): "send_request",  # FETCH, or RELEASE once the copy has caught up
    (MoveStage.COPYING, MoveEvent.MESSAGES): "log_messages",  # or it sends REFUSED, if disk space stays short
    (MoveStage.COPYING, MoveEvent.HANDOVER): "log_adoption",  # to ADOPTED
    (MoveStage.COPYING, MoveEvent.GONE): "log_discard",  # to NO_COPY
    (MoveStage.ADOPTED, MoveEvent.OFFER): "send_adopted",
    (MoveStage.ADOPTED, MoveEvent.TIMER): "cut_clients",
}
"""Each action names a method of `Donor` or `Recipient`. Those that begin with `log_` write to the Raft log."""


class MoveFacts(NamedTuple):
    """What a cluster group's replicated state says about a channel."""

    home: str
    """The owner after the last move, or empty if none is known."""
    epoch: int
    is_stored: bool
    move: MoveId | None
    """The unfinished move in which this cluster group is giving or receiving the channel, if any."""


def stage_of(move: MoveId, group: str, record: MoveFacts) -> MoveStage:
    if group == move.donor:
        if record.move != move:
            return MoveStage.NO_OFFER
        return MoveStage.RELEASED if record.home == move.recipient else MoveStage.OFFERED
    if record.move == move:
        return MoveStage.COPYING
    if record.epoch >= assigned_epoch(move.epoch):  # the new owner may lack messages that only the donor has
        return MoveStage.OCCUPIED
    if record.epoch > move.epoch or (record.home and record.epoch == move.epoch):
        return MoveStage.ADOPTED
    return MoveStage.OCCUPIED if record.is_stored else MoveStage.NO_COPY


def record_of(state: State, name: str, group: str) -> MoveFacts:
    channel, home, move = state.channels.get(name), state.homes.get(name, ""), None
    if channel is not None and name not in state.stale:
        donor = state.arriving.get(name, group)
        recipient = state.offered.get(name, home or group)
        if name in state.arriving or recipient != group:
            stored = channel.extension_state.get(MOVE_KEY)
            unnamed = MoveId(name, 1, donor, group if name in state.arriving else recipient, 0)
            move = MoveId.of(pb.Move.FromString(stored)) if stored else unnamed
    return MoveFacts(home, state.epoch_of(name), channel is not None, move)
