"""The entry point for channel moves, which transfer a channel between Raft clusters that share a cluster ID.

It dispatches each request from another cluster to the side that gives up the channel (donor) or receives it
(recipient).
"""

import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from server.errors import RequestError
from server.extensions.moves.context import ChannelNotOfferedError, Fields, MoveContext
from server.extensions.moves.donor import Donor
from server.extensions.moves.recipient import Recipient
from server.extensions.port import BrokerPort, Extension, Handlers
from server.nats.message import Message

FORWARDED_PREFIX: Final = "passed."
"""The subject token that marks a client message which a moved channel's previous owner forwards to its new owner.

The kind of message and the channel name follow it in the subject.
"""


@dataclass(slots=True)
class Moves(Extension):
    """Runs the transfers of channels to and from other Raft clusters (channel moves) while this node is the leader."""

    context: MoveContext
    donor: Donor = field(init=False)
    recipient: Recipient = field(init=False)

    def __post_init__(self) -> None:
        self.donor, self.recipient = Donor(self.context), Recipient(self.context)

    def data_handlers(self, port: BrokerPort) -> Handlers:
        """Return the handler of the operator's request to move a channel."""
        from server.extensions.moves.commands import handlers  # noqa: PLC0415  its models would slow every start

        return handlers(port, self.donor)

    def recover(self) -> Iterator[None]:
        """Resume the outgoing moves, so that client requests for a released channel are buffered from the start."""
        return self.donor.recover()

    def listen(self) -> None:
        """Receive the requests of other cluster groups."""
        self.context.listener.listen(self.subject, self.handle)

    def start(self) -> Iterator[None]:
        """Resume the incoming moves."""
        return self.recipient.recover()

    def stop(self) -> None:
        """Cancel the tasks and timers of all moves, because the leadership is ending."""
        self.donor.stop()
        self.recipient.stop()

    @property
    def subject(self) -> str:
        """The wildcard NATS subject on which this Raft cluster receives channel move requests from other clusters."""
        return self.context.subject(self.context.group, ">")

    def handle(self, message: Message) -> None:
        """Handle a channel move request, or a forwarded client message, from another Raft cluster."""
        verb = message.subject.decode(errors="replace").removeprefix(self.subject[:-1])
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
            self.context.outbox.send(message.reply, answer)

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
                raise RequestError(f'group "{self.context.group}" cannot "{verb}"', field="verb", value=verb)
        return b""
