"""The wire format of the local socket, on which `stan-admin` sends data API requests without NATS (O870). Pure.

A connection carries one request. The server sends a line with its cluster ID, or disconnects a user who has no access.
The client sends a line with the verb, a space and the request's JSON. The server sends the JSON reply or `NO_LEADER`,
and disconnects. If it sends neither, the outcome is unknown.
"""

from hashlib import sha256
from typing import Final

URL: Final = "local://"
"""The value of `stan-admin --server` that selects the local socket. A process ID or a cluster's tag may follow."""

NAME_PREFIX: Final = "stan-admin."
"""The start of the socket's name, before `<process ID>.<server ID>`. Containers may share both a network and a PID.

Once a server knows its genesis, it also listens on that name followed by `.<tag of the genesis>.<tag of its node ID>`.
"""

MONITORING_PREFIX: Final = "stan-monitor."
"""The start of the name of a second socket, which serves the monitoring endpoints over HTTP (O1193).

It opens before the store does, so a standby has it too. Releases up to 0.13.0 have none, and their tools ignore it.
"""

REPLY_TIMEOUT_S: Final = 30.0

NO_LEADER: Final = b"no leader"
"""The reply to a request that no leader has received."""

NEEDS_NATS: Final = f"this command does not work with {URL}, pass a NATS URL to --server"


def tag(identity: bytes) -> str:
    """Return a short public name for `identity`. It is longer than any process ID, so the two cannot be confused."""
    return sha256(identity).hexdigest()[:8]
