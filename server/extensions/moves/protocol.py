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
"""The version of the protocol. Releases before 0.4.0 use another protocol, on other subjects."""


class MoveId(NamedTuple):
    """Identifies one attempt to move a channel. `epoch` is the new ownership epoch, and `attempt` a random number."""

    channel: str
    epoch: int
    donor: str
    recipient: str
    attempt: int

    @classmethod
    def of(cls, move: pb.Move) -> "MoveId":
        return cls(move.channel, move.epoch, move.donor, move.recipient, move.attempt)

    def message(self) -> pb.Move:
        return pb.Move(**self._asdict())


class Stage(Enum):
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


class Event(IntEnum):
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


TABLE: Final[dict[tuple[Stage, Event], str]] = {
    # The donor
    (Stage.NO_OFFER, Event.START): "log_offer",  # to OFFERED
    (Stage.NO_OFFER, Event.FETCH): "send_gone",
    (Stage.NO_OFFER, Event.RELEASE): "send_gone",
    (Stage.NO_OFFER, Event.ADOPTED): "note_progress",
    (Stage.OFFERED, Event.TIMER): "send_offer",
    (Stage.OFFERED, Event.PROGRESS): "note_progress",
    (Stage.OFFERED, Event.FETCH): "send_messages",
    (Stage.OFFERED, Event.RELEASE): "log_release",  # to RELEASED, the commit point, unless a limit is exceeded
    (Stage.OFFERED, Event.CANCEL): "log_withdrawal",  # to NO_OFFER
    (Stage.OFFERED, Event.REFUSED): "log_withdrawal",
    (Stage.OFFERED, Event.ADOPTED): "log_withdrawal",  # this donor was restored from a backup
    (Stage.RELEASED, Event.TIMER): "send_offer",
    (Stage.RELEASED, Event.PROGRESS): "note_progress",
    (Stage.RELEASED, Event.REFUSED): "note_progress",
    (Stage.RELEASED, Event.FETCH): "send_messages",
    (Stage.RELEASED, Event.RELEASE): "send_rest",  # MESSAGES, or HANDOVER if the copy has them all
    (Stage.RELEASED, Event.ADOPTED): "log_deletion",  # to NO_OFFER
    # The recipient
    (Stage.NO_COPY, Event.OFFER): "log_copy",  # to COPYING, or it sends REFUSED
    (Stage.OCCUPIED, Event.OFFER): "send_occupied",  # REFUSED, or PROGRESS if that channel is about to go
    (Stage.COPYING, Event.OFFER): "send_progress",
    (Stage.COPYING, Event.TIMER): "send_request",  # FETCH, or RELEASE once the copy has caught up
    (Stage.COPYING, Event.MESSAGES): "log_messages",  # or it sends REFUSED, if disk space stays short
    (Stage.COPYING, Event.HANDOVER): "log_adoption",  # to ADOPTED
    (Stage.COPYING, Event.GONE): "log_discard",  # to NO_COPY
    (Stage.ADOPTED, Event.OFFER): "send_adopted",
    (Stage.ADOPTED, Event.TIMER): "cut_clients",
}
"""Each action names a method of `Donor` or `Recipient`. Those that begin with `log_` write to the Raft log."""


class Record(NamedTuple):
    """What a cluster group's replicated state says about a channel."""

    home: str
    """The owner after the last move, or empty if none is known."""
    epoch: int
    is_stored: bool
    move: MoveId | None
    """The unfinished move in which this cluster group is giving or receiving the channel, if any."""


def stage_of(move: MoveId, group: str, record: Record) -> Stage:
    if group == move.donor:
        if record.move != move:
            return Stage.NO_OFFER
        return Stage.RELEASED if record.home == move.recipient else Stage.OFFERED
    if record.move == move:
        return Stage.COPYING
    if record.epoch >= assigned_epoch(move.epoch):  # the new owner may lack messages that only the donor has
        return Stage.OCCUPIED
    if record.epoch > move.epoch or (record.home and record.epoch == move.epoch):
        return Stage.ADOPTED
    return Stage.OCCUPIED if record.is_stored else Stage.NO_COPY


def record_of(state: State, name: str, group: str) -> Record:
    channel, home, move = state.channels.get(name), state.homes.get(name, ""), None
    if channel is not None and name not in state.stale:
        donor, recipient = state.arriving.get(name, group), state.offered.get(name, home or group)
        if name in state.arriving or recipient != group:
            stored = channel.extension_state.get(MOVE_KEY)
            unnamed = MoveId(name, 1, donor, group if name in state.arriving else recipient, 0)
            move = MoveId.of(pb.Move.FromString(stored)) if stored else unnamed
    return Record(home, state.epoch_of(name), channel is not None, move)
