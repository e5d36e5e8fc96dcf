"""The constants and request helpers that both sides use to move a channel from one Raft cluster to another.

Each of these clusters, called a cluster group, serves its own share of the channels.
"""

import json
from dataclasses import dataclass
from typing import Any, Final

from server.broker.requests.transfer import ChannelTransfer
from server.cluster.subjects import move_subject
from server.errors import RequestError
from server.extensions.port import BrokerPort
from store.entries.operations import FEATURE_LEVEL
from store.machine.state import Refusal, Result, State

REQUEST_TIMEOUT_S: Final = 2.0
"""Timeout in seconds for a request to the other cluster's leader in a channel move. It allows for a Raft commit."""

RETRY_S: Final = 0.25
"""Delay in seconds before a request to the other Raft cluster in a channel move is retried."""

RESTART_S: Final = 5.0
"""Delay in seconds before a task of a channel move is restarted after an unexpected exception."""

PROPAGATION_S: Final = 0.25
"""Seconds allowed for a NATS message or subscription to reach the leaders of both clusters in a channel move."""

FORWARDING_MAX_S: Final = 10.0
"""Maximum extra time in seconds for which a cluster forwards client messages after a channel has moved away from it.

Forwarding is extended while the messages that clients send directly to the channel's new cluster arrive late.
"""

Fields = dict[str, Any]


class NoResponseError(Exception):
    """The other Raft cluster in a channel move did not reply in time, or its leader changed during the transfer."""


class ChannelNotOfferedError(RequestError):
    """The cluster that owns the channel is not moving it here: the move was cancelled or the channel was deleted."""


@dataclass(slots=True)
class Side:
    """The base class of the donor and the recipient."""

    port: BrokerPort
    transfer: ChannelTransfer

    @property
    def group(self) -> str:
        return self.port.options.cluster_group

    @property
    def state(self) -> State:
        return self.port.store.state

    def now(self) -> float:
        """Return the monotonic time in seconds."""
        return self.port.shell.monotonic_ns() / 1e9

    def subject(self, group: str, verb: str) -> str:
        """Return the NATS subject on which the Raft cluster `group` receives channel move requests of type `verb`."""
        return move_subject(self.port.options.cluster_id, group, verb)

    async def request(self, group: str, verb: str, **fields: object) -> bytes:
        """Send a channel move request to the leader of the Raft cluster named `group`, and return its reply.

        Raises NoResponseError on a timeout, and RequestError if the request is refused.
        """
        fields["level"] = FEATURE_LEVEL
        answer = await self.port.request(self.subject(group, verb), json.dumps(fields).encode(), REQUEST_TIMEOUT_S)
        if answer is None:
            raise NoResponseError(f'group "{group}" does not answer')
        if answer.startswith(b'{"error"'):
            refusal = json.loads(answer)
            kind = ChannelNotOfferedError if refusal.get("is_gone") else RequestError
            raise kind(refusal["error"], field="channel", value=fields.get("channel"))
        return answer


def raise_if_refused(result: Result) -> None:
    if isinstance(result, Refusal):
        raise RequestError(result.text, field="channel", value="")
