"""The wire format of the local socket, on which `stan-admin` sends data API requests without NATS (O870). Pure.

A connection carries one request. The server sends a line with its cluster ID, or disconnects a user who has no access.
The client sends a line with the verb, a space and the request's JSON. The server sends the JSON reply or `NO_LEADER`,
and disconnects. If it sends neither, the outcome is unknown.

The verbs are those of the data API, `MACHINES`, and those that begin with `CLUSTER_PREFIX`. `GROUP_PREFIX`, the name of
a cluster group and a dot may precede a verb, to address that group's leader (O1187).
"""

import json
import struct
from hashlib import sha256
from typing import Final, NamedTuple

URL: Final = "local://"
"""The value of `stan-admin --server` that selects the local socket. A process ID or a cluster's tag may follow."""

NAME_PREFIX: Final = "stan-admin."
"""The start of the socket's name, before `<process ID>.<server ID>`. Containers may share both a network and a PID.

Once a server knows its genesis, it also listens on that name followed by `.<tag of the genesis>.<tag of its node ID>`.
"""

MONITORING_PREFIX: Final = "stan-monitor."
"""The start of the name of a second socket, which serves the monitoring endpoints over HTTP (O1193).

It opens before the store does, so a standby has it too.
"""

RELOAD_PATH: Final = "/streaming/reload"
"""A POST to this path on the monitoring socket reloads the server, and returns a `ReloadResult` as a JSON object.

The monitoring port never has it (O1235).
"""

CREDENTIALS: Final = struct.Struct("iII")
"""Linux's `struct ucred`: the process, user and group IDs of a socket's peer."""

REPLY_TIMEOUT_S: Final = 90.0
"""Seconds for which a server waits for a reply. Measuring a cluster group's traffic can take a minute."""

NO_LEADER: Final = b"no leader"
"""The reply to a request that no leader has received."""

CLUSTER_PREFIX: Final = "cluster."
"""Precedes `peers`, `add`, `remove` or `transfer`. The request has a `node_id`, and the result is the NATS reply."""

GROUP_PREFIX: Final = "group."

MACHINES: Final = "machines"
"""The verb whose result lists the machine reports that the nodes of all cluster groups send within a second."""

NOT_SERVED: Final = "is not served here: run this on the server that owns it"
"""The end of the error for a request about another server's channel. Such a request has had no effect."""


class ReloadResult(NamedTuple):
    """The messages of one reload, for the operator who requested it. It has succeeded if there are no errors."""

    errors: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()


def encode_reply(**fields: object) -> bytes:
    return json.dumps(fields).encode()


def tag(identity: bytes) -> str:
    """Return a short public name for `identity`. It is longer than any process ID, so the two cannot be confused."""
    return sha256(identity).hexdigest()[:8]
