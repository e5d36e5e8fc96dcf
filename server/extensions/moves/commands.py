"""Handles the data API's request that starts, polls or cancels a channel move."""

import secrets
from functools import partial
from typing import TYPE_CHECKING

from server.errors import RequestError
from server.extensions.moves import moves_pb2 as pb
from server.extensions.moves.donor import Donor
from server.extensions.moves.protocol import Event, MoveId, Stage, record_of
from server.extensions.port import Handlers, Respond
from server.protocol.data_api import InvalidValueError, format_value
from server.protocol.data_requests import MoveChannel, MoveStatus
from server.protocol.names import is_inbox
from server.protocol.subjects import INTERNAL_CHANNEL_PREFIX
from store.entries.operations import SetExtensionState
from store.machine.state import Refusal

if TYPE_CHECKING:
    from server.extensions.moves.service import Moves


def handlers(moves: "Moves") -> Handlers:
    return {MoveChannel: partial(_move, moves)}


def _move(moves: "Moves", request: MoveChannel, done: Respond[MoveStatus]) -> None:
    name, to, state = request.channel, request.to, moves.port.store.state
    if not is_inbox(to) or "." in to:
        raise InvalidValueError("to", to, "the name of a cluster group")
    if name.startswith(INTERNAL_CHANNEL_PREFIX) or name not in state.channels:
        text = f"there is no channel {format_value(name)} that can be moved"
        raise RequestError(text, field="channel", value=name)
    if (recorded := record_of(state, name, moves.group).move) is not None:
        moves.side(recorded)  # a new leader may not have resumed it yet
    donor = next((one for one in moves.donors(name) if one.is_starting or one.stage is not Stage.NO_OFFER), None)
    if to == moves.group:
        if donor is None:
            done(MoveStatus(state="here"))
        else:
            donor.post(Event.CANCEL, pb.Envelope(error="the move was cancelled"), partial(_report_cancel, donor, done))
        return
    if (name, to) in moves.failures:
        raise RequestError(moves.failures.pop((name, to)), field="channel", value=name)
    donor, channel = donor or _begin(moves, name, to), state.channels[name]
    progress = donor.progress or pb.Envelope()
    status = {"state": "moving", "first": channel.first_seq, "last": channel.last_seq}
    known = {"copied": progress.sequence - 1} if progress.sequence else {}
    trouble = {"trouble": text} if (text := donor.trouble or progress.error) else {}
    done(MoveStatus.model_validate(status | known | trouble))


def _begin(moves: "Moves", name: str, to: str) -> Donor:
    port, state = moves.port, moves.port.store.state
    feed = port.feeds.get(name)
    if refusal := port.claim_level(SetExtensionState.level) or port.store.owners_refusal(name):
        raise RequestError(f'group "{moves.group}" cannot move "{name}": {refusal}', field="channel", value=name)
    if feed is not None and feed.position_key not in state.channels[name].extension_state:
        text = f"{feed.setting} has not stored its position with the channel yet: upgrade all nodes, and let it run"
        raise RequestError(text, field="channel", value=name)
    donor = moves.side(MoveId(name, state.epoch_of(name) + 1, moves.group, to, 1 + secrets.randbits(63)))
    assert isinstance(donor, Donor)
    donor.is_starting = True
    donor.post(Event.START, then=partial(setattr, donor, "is_starting", False))
    return donor


def _report_cancel(donor: Donor, done: Respond[MoveStatus]) -> None:
    too_late = Refusal(donor.trouble or "too late to cancel: the move is committed")
    done(MoveStatus(state="here") if donor.is_withdrawn else too_late)
