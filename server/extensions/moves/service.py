"""The entry point for channel moves, which transfer a channel between Raft clusters that share a cluster ID.

It dispatches each request from another cluster to the side that gives up the channel (donor) or receives it
(recipient).
"""

import json
from collections.abc import Iterator
from typing import Final

from server.broker.requests.transfer import ChannelTransfer
from server.errors import RequestError
from server.extensions.moves.donor import Donor
from server.extensions.moves.recipient import Recipient
from server.extensions.moves.side import ChannelNotOfferedError, Fields
from server.extensions.port import BrokerPort, Extension, Handlers
from server.nats.message import Message

FORWARDED_PREFIX: Final = "passed."
"""The subject token that marks a client message which a moved channel's previous owner forwards to its new owner.

The kind of message and the channel name follow it in the subject.
"""


class Moves(Extension):
    """Runs the transfers of channels to and from other Raft clusters (channel moves) while this node is the leader."""

    def __init__(self, port: BrokerPort, transfer: ChannelTransfer) -> None:
        self.port = port
        self.donor, self.recipient = Donor(port, transfer), Recipient(port, transfer)
        self._prefix = self.donor.subject(self.donor.group, "")

    def data_handlers(self) -> Handlers:
        from server.extensions.moves.commands import handlers  # noqa: PLC0415  its models would slow every start

        return handlers(self.port, self.donor)

    def recover(self) -> Iterator[None]:
        """Resume the outgoing moves, so that client requests for a released channel are buffered from the start."""
        return self.donor.recover()

    def listen(self) -> None:
        self.port.listen(f"{self._prefix}>", self.handle)

    def start(self) -> Iterator[None]:
        """Resume the incoming moves."""
        return self.recipient.recover()

    def handle(self, message: Message) -> None:
        """Handle a channel move request, or a forwarded client message, from another Raft cluster."""
        verb = message.subject.decode(errors="replace").removeprefix(self._prefix)
        if verb.startswith(FORWARDED_PREFIX):
            _, kind, name = verb.split(".", 2)
            self.recipient.forwarded(kind, name, message)
            return
        request: Fields = json.loads(message.payload)
        try:
            answer = self._dispatch(verb, request, message.reply)
        except RequestError as error:
            answer = json.dumps(
                {"error": error.wire_text, "is_gone": isinstance(error, ChannelNotOfferedError)}
            ).encode()
        if answer:
            self.port.send(message.reply, answer)

    def _dispatch(self, verb: str, request: Fields, reply: bytes) -> bytes:
        """Run the handler of `verb` and return the reply, or b"" if the handler replies later or not at all."""
        match verb:
            case "read":
                return self.donor.read(request)
            case "subscriptions":
                return self.donor.subscriptions(request)
            case "release":
                self.donor.release(request, reply)
            case "taken":
                return self.donor.taken(request)
            case "end":
                return self.donor.end(request)
            case "offer":
                self.recipient.offered(request, reply)
            case _:
                raise RequestError(f'group "{self.donor.group}" cannot "{verb}"', field="verb", value=verb)
        return b""
