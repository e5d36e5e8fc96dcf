"""Handles the data API's request that starts, polls or cancels a channel move."""

import secrets
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from server.errors import RequestError
from server.extensions.moves import moves_pb2 as pb
from server.extensions.moves.donor import Donor
from server.extensions.moves.protocol import Event, MoveId, Stage, record_of
from server.extensions.moves.side import Side
from server.extensions.port import BrokerPort, Respond
from server.protocol.data_api import InvalidValueError, format_value
from server.protocol.data_requests import MoveChannel, MoveStatus
from server.protocol.names import is_inbox
from server.protocol.subjects import INTERNAL_CHANNEL_PREFIX
from store.entries.operations import SetExtensionState
from store.machine.state import Refusal


@dataclass(frozen=True, slots=True)
class Commands:
    """The handler of `MoveChannel`. Its fields are the attributes of `Moves` with the same names."""

    port: BrokerPort
    group: str
    side: Callable[[MoveId], Side]
    donors: Callable[[str], list[Donor]]
    failures: dict[tuple[str, str], str]

    def move(self, request: MoveChannel, done: Respond[MoveStatus]) -> None:
        name, to, state = request.channel, request.to, self.port.store.state
        if not is_inbox(to) or "." in to:
            raise InvalidValueError("to", to, "the name of a cluster group")
        if name.startswith(INTERNAL_CHANNEL_PREFIX) or name not in state.channels:
            text = f"there is no channel {format_value(name)} that can be moved"
            raise RequestError(text, field="channel", value=name)
        if (recorded := record_of(state, name, self.group).move) is not None:
            self.side(recorded)  # a new leader may not have resumed it yet
        donor = next((one for one in self.donors(name) if one.is_starting or one.stage is not Stage.NO_OFFER), None)
        if to == self.group:
            _cancel(donor, done)
            return
        if (name, to) in self.failures:
            raise RequestError(self.failures.pop((name, to)), field="channel", value=name)
        donor, channel = donor or self._begin(name, to), state.channels[name]
        progress = donor.progress or pb.Envelope()
        if donor.peer != to:
            delay = f" ({text})" if (text := donor.trouble or progress.error) else ""
            text = f'a move to group "{donor.peer}" is in progress{delay}'
            done(MoveStatus(state="moving", trouble=f'{text}: to cancel it, move the channel to "{self.group}"'))
            return
        status = {"state": "moving", "first": channel.first_seq, "last": channel.last_seq}
        known = {"copied": progress.sequence - 1} if progress.sequence else {}
        trouble = {"trouble": text} if (text := donor.trouble or progress.error) else {}
        done(MoveStatus.model_validate(status | known | trouble))

    def _begin(self, name: str, to: str) -> Donor:
        port, state = self.port, self.port.store.state
        feed = port.feeds.get(name)
        if refusal := port.claim_level(SetExtensionState.level) or port.store.owners_refusal(name):
            raise RequestError(f'group "{self.group}" cannot move "{name}": {refusal}', field="channel", value=name)
        if feed is not None and feed.position_key not in state.channels[name].extension_state:
            text = f"{feed.setting} has not stored its position with the channel yet: upgrade all nodes, and let it run"
            raise RequestError(text, field="channel", value=name)
        donor = self.side(MoveId(name, state.epoch_of(name) + 1, self.group, to, 1 + secrets.randbits(63)))
        assert isinstance(donor, Donor)
        donor.is_starting = True
        donor.post(Event.START, then=partial(setattr, donor, "is_starting", False))
        return donor


def _cancel(donor: Donor | None, done: Respond[MoveStatus]) -> None:
    here, too_late = MoveStatus(state="here"), "too late to cancel: the move is committed"
    if donor is None:
        done(here)
    else:
        reason = pb.Envelope(error="the move was cancelled")
        donor.post(
            Event.CANCEL, reason, lambda: done(here if donor.is_withdrawn else Refusal(donor.trouble or too_late))
        )
