"""Handles the data API's request that starts, polls or cancels a channel move."""

from server.errors import RequestError
from server.extensions.moves.donor import Donor
from server.extensions.port import BrokerPort, Handlers, Respond
from server.protocol.data_api import InvalidValueError, format_value
from server.protocol.data_requests import MoveChannel, MoveStatus
from server.protocol.names import is_inbox
from server.protocol.subjects import INTERNAL_CHANNEL_PREFIX
from store.machine.state import Refusal


def handlers(port: BrokerPort, donor: Donor) -> Handlers:

    def move(request: MoveChannel, done: Respond[MoveStatus]) -> None:
        name, to = request.channel, request.to
        if not is_inbox(to) or "." in to:
            raise InvalidValueError("to", to, "the name of a cluster group")
        if name.startswith(INTERNAL_CHANNEL_PREFIX) or name not in port.store.state.channels:
            text = f"there is no channel {format_value(name)} that can be moved"
            raise RequestError(text, field="channel", value=name)

        def reply(status: object) -> None:
            done(status if isinstance(status, Refusal) else MoveStatus.model_validate(status))

        if to == port.options.cluster_group:
            donor.cancel(name, reply)
        else:
            reply(donor.offer(name, to))

    return {MoveChannel: move}
