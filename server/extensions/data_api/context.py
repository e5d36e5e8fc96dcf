"""The types and broker components that the handlers of the data API share.

The data API is the set of NATS requests with which administration tools read and change a server's data.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from server.broker.delivery.engine import Engine
from server.broker.ingest.batches import Batches
from server.broker.ingest.core import Core
from server.broker.requests.channels import Channels
from server.broker.requests.clients import Clients
from server.broker.requests.disconnects import Disconnects
from server.broker.requests.publish import PublishGate
from server.broker.requests.subscriptions import Subscriptions
from server.broker.requests.unapplied import Unapplied
from server.broker.retention.sweeper import Sweeper
from server.extensions.jetstream.mirrors import Mirrors
from server.extensions.moves.service import Moves
from store.store import Store

Request = Mapping[str, object]
"""A decoded data API request: the fields of its JSON object."""

Done = Callable[[object], None]
"""The callback that replies to a request, with either a JSON-serializable result or a Refusal."""

Verb = Callable[[Request, Done], None]
"""The handler of one type of administrative (data API) request.

It replies by calling the `Done` callback, possibly only after a Raft log entry is applied, or raises RequestError.
"""


@dataclass(frozen=True, slots=True)
class DataContext:
    """The broker components that the handlers of administrative (data API) requests use on the leader.

    Handlers propose every change to the Raft log through `batches`, and never modify the store's state directly.
    """

    store: Store
    core: Core
    channels: Channels
    batches: Batches
    engine: Engine
    unapplied: Unapplied
    subscriptions: Subscriptions
    disconnects: Disconnects
    clients: Clients
    sweeper: Sweeper
    gate: PublishGate
    wall_ns: Callable[[], int]
    monotonic_ns: Callable[[], int]
    mirrors: Mirrors | None = None
    moves: Moves | None = None
    """The service that moves channels between Raft clusters. None unless channels are partitioned among clusters."""
    is_log_utc: bool = False
    """Whether the server's text log shows times in UTC rather than in local time."""

    def has_ended(self) -> bool:
        """Return whether this node has stopped being the leader, so that requests can no longer propose changes."""
        return self.batches.is_stopped
