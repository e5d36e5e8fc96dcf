"""Generates the reference of NATS subjects from the subjects that the code subscribes and publishes to."""

import json
from collections.abc import Mapping
from typing import Final

from server.cluster.ft.group import group_subject
from server.cluster.partitioning.lists import PREFIX
from server.cluster.subjects import RaftSubjects, moves_subject, owners_subject
from server.nats.reserved import PREFIXES
from server.protocol.data_api import subject as data_subject
from server.protocol.error_codes import ErrorCode
from server.protocol.subjects import DEFAULT_DISCOVER_PREFIX, Subjects

from .markdown import block, check_described, code, head, table

NAME: Final = "subjects.md"

CLUSTER_ID: Final = "C"
NODE_ID: Final = "N"
GROUP: Final = "G"
INBOXES: Final = "_INBOX.>"
CLIENT_ACKS: Final = "_STAN.acks.>"

_NO_SUBJECTS: Final = ("cluster_id", "discover_prefix")

CLIENT_MEANINGS: Final[Mapping[str, str]] = {
    "connect": "connect requests; a starting server also sends one to detect another server with its cluster ID",
    "ping": "pings, with which a client checks that the server is alive and still has it registered; "
    "[in-progress, NAK and terminate requests](../operate/long-jobs.md)",
    "publish_prefix": "published messages; the rest of the subject is the channel name",
    "subscribe": "requests to subscribe or to resume a durable",
    "unsubscribe": "requests to unsubscribe, which deletes a durable",
    "close_subscription": "requests to close a subscription, which keeps a durable",
    "close": "requests to close a connection",
}
"""Description of each subject in `Subjects`, by field name."""

RAFT_MEANINGS: Final[Mapping[str, str]] = {
    "node": "requests, log entries and snapshots for node N",
    "join": "requests to the leader from nodes that want to join the cluster",
    "bootstrap": "announcements from nodes started with `--cluster_bootstrap`",
    "add": "operator requests to add a node; requires `--cluster_allow_add_remove_node`",
    "remove": "operator requests to remove a node; requires `--cluster_allow_add_remove_node`",
    "peers": "operator requests to list the cluster members; the leader replies in JSON",
    "transfer": "leadership transfer requests, optionally naming a node; requires `--cluster_allow_add_remove_node`",
    "handover": "messages to node N before a planned leader change or a follower's shutdown",
    "query": "the monitoring requests that followers forward to node N, and the answers to its own",
    "repair": "the requests to node N to scrub its store or to supply messages, and the replies to its own",
    "forwarded": "the requests of `stan-admin --server local://`, from a follower to the leader",
    "relayed": "the same requests, from a node of another cluster group to the leader; only in cluster groups",
    "takeover": "the vote of the nodes that replace a cluster of the original, and the search for a second cluster",
    "reports": "each node's status and the leader's findings, for the console and `stan-admin status`",
}
"""Description of each subject in `RaftSubjects`, by name."""

_INTRODUCTION: Final = f"""\
On this page, `{CLUSTER_ID}` is the cluster ID (`-cid`) and `{NODE_ID}` is a node ID.
The configuration key `discover_prefix` replaces the prefix `{DEFAULT_DISCOVER_PREFIX}`.
"""

_GROUPS: Final = f"""\
## Fault tolerance subject

With `--ft_group {GROUP}`, the active server sends its heartbeats to `{group_subject(CLUSTER_ID, GROUP)}`.
"""

_PARTITIONS: Final = f"""\
## Partitioning subjects

With `partitioning: true`, a server does not subscribe to all published messages. Instead, it subscribes to
`_STAN.pub.{CLUSTER_ID}.` followed by each entry of its channel list. Servers exchange their channel lists on
`{PREFIX}.{CLUSTER_ID}`. During a channel move, the leaders of the
cluster groups communicate on `{moves_subject(CLUSTER_ID, GROUP)}` and below, where `{GROUP}` is a cluster group.
They exchange the owners of moved channels on `{owners_subject(CLUSTER_ID, "*")}`.
"""

_ERROR_CODES: Final = {
    ErrorCode.UNKNOWN_REQUEST: "The server does not know the subject's verb.",
    ErrorCode.UNKNOWN_FIELD: "A request that destroys data has a field that the server does not know.",
    ErrorCode.NO_CHANNEL: "The channel does not exist.",
    ErrorCode.NO_DURABLE: "The channel has no durable with the name to pause or resume.",
    ErrorCode.NOT_SERVED: "The channel belongs to another partition. This error is sent only through `local://`.",
    ErrorCode.CHANNEL_DELETING: "The channel is being deleted, or moved to another cluster group.",
    ErrorCode.NOT_LEADER: "The node is no longer the leader, and changed nothing. The request can be repeated.",
    ErrorCode.OUTCOME_UNKNOWN: "The node lost its leadership, and the change may or may not have been committed.",
    ErrorCode.REFUSED: "Any other error. Treat an unknown code like this one.",
}

_ERROR_ROWS: Final = "\n".join(f"| `{code}` | {_ERROR_CODES[code]} |" for code in ErrorCode)

_DATA: Final = f"""\
## Data API subjects

With `--allow_data_requests`, the server (in a cluster, the leader) accepts requests from
[`stan-admin`](../operate/admin.md#change-stored-data) on `{data_subject(CLUSTER_ID, ">")}`.
Requests under `{data_subject(CLUSTER_ID, "read")}` are read-only, and requests under
`{data_subject(CLUSTER_ID, "change")}` modify stored data.

An error reply has a text in `error`, and one of these values in `code`.

| code | meaning |
|---|---|
{_ERROR_ROWS}
"""

_CLIENT_SIDE: Final = f"""\
## Subjects that clients choose

| subject | used for |
|---|---|
| `{INBOXES}` | replies, messages and heartbeats to clients; acks from subscribers; replies to the server |
| `{CLIENT_ACKS}` | PubAcks to clients |

If a client uses a custom inbox prefix, allow the server to publish to that prefix.

These subjects are reserved, as are the connect and ping subjects under a custom `discover_prefix`:
{", ".join(code(prefix.decode() + ">") for prefix in PREFIXES)}.
The server refuses a connect or subscribe request with a reserved inbox, and ignores a request or publish with a
reserved reply subject. It logs a warning, at most every 10 seconds.
"""

_PERMISSIONS: Final = f"""\
## Permissions that are enough

If your NATS server enforces permissions, grant the following to this server's user (`--user`, `credentials`, …).
Replace `{CLUSTER_ID}` with your cluster ID. You can omit `_STAN.raft`, `_STAN.ft` and `_STAN.part` if you do not use
clustering, fault tolerance or partitioning, respectively. Only `stan-admin` publishes to `_STAN.data`: in
[a pod](../operate/kubernetes.md#operate), it uses the server's credentials.
The user of a [leaf node](security.md#leaf-nodes) must also allow queue groups.
"""

JETSTREAM: Final = ("$JS.API.>", "$JS.ACK.>")

_APPLICATIONS: Final = f"""\
For [JetStream mirrors and sources](../operate/jetstream/README.md), also allow the server to publish to
{" and ".join(map(code, JETSTREAM))}, and to the mirrors' subjects. With a JetStream domain, add `$JS.DOMAIN.API.>`.

**Applications** need `publish` permission for the client subjects above and for `{INBOXES}`, and `subscribe` permission
for `{INBOXES}` and `{CLIENT_ACKS}`. Deny them access to `_STAN.raft` and `_STAN.data`, because anyone who can publish
there can [disrupt the cluster](../operate/secure.md#secure-the-cluster) and delete stored data.

A user that has the additional permissions required by the original (`_STAN.ack`, `_STAN.snap` and `raft`)
can keep them.
"""


def page(client_meanings: Mapping[str, str] = CLIENT_MEANINGS, raft_meanings: Mapping[str, str] = RAFT_MEANINGS) -> str:
    """Render the page. Raises FaultError if the subjects and their descriptions do not match."""
    clients, nodes = client_subjects(CLUSTER_ID), node_subjects(CLUSTER_ID, NODE_ID)
    check_described("subjects of clients", clients, client_meanings)
    check_described("subjects of nodes", nodes, raft_meanings)
    return "\n".join(
        (
            head("NATS subjects", "server/protocol/subjects.py and server/cluster/subjects.py"),
            _INTRODUCTION,
            "## Client subjects\n\nThe server (in a cluster, the leader) subscribes to these subjects.\n",
            _table({clients[name]: meaning for name, meaning in client_meanings.items()}),
            "## Cluster subjects\n\nThese subjects are used only in a cluster.\n",
            _table({nodes[name]: meaning for name, meaning in raft_meanings.items()}),
            _GROUPS,
            _PARTITIONS,
            _DATA,
            _CLIENT_SIDE,
            _PERMISSIONS,
            block(permissions(CLUSTER_ID)),
            _APPLICATIONS,
        )
    )


def client_subjects(cluster_id: str) -> dict[str, str]:
    """Return the subjects on which the server receives client requests, by field name."""
    subjects = Subjects(cluster_id)
    found = dict(vars(subjects))
    return {
        name: f"{one}.>" if name == "publish_prefix" else one for name, one in found.items() if name not in _NO_SUBJECTS
    }


def node_subjects(cluster_id: str, node_id: str) -> dict[str, str]:
    """Return the subjects that cluster members subscribe to, by their names in `RaftSubjects`."""
    subjects = RaftSubjects(cluster_id)
    found = {name: getattr(subjects, name) for name, one in vars(RaftSubjects).items() if isinstance(one, property)}
    return {
        "node": subjects.node(node_id),
        "handover": subjects.handover(node_id),
        "repair": subjects.repair(node_id),
        "query": subjects.query(node_id),
    } | found


def permissions(cluster_id: str) -> str:
    """Return a NATS `authorization` block that grants the user `stan` only the permissions that the server needs."""
    clients = client_subjects(cluster_id)
    nodes = f"{node_subjects(cluster_id, '').pop('node')}>"
    servers = [nodes, group_subject(cluster_id, ">"), f"{PREFIX}.{cluster_id}"]
    data = data_subject(cluster_id, ">")
    listens = [*clients.values(), *servers, data, INBOXES]
    # At startup the server sends a connect request to detect another server with its cluster ID. If one replies, it
    # closes that connection again. A cluster's leader sends pings to detect the original.
    sends = [clients["connect"], clients["ping"], clients["close"], *servers, data, INBOXES, CLIENT_ACKS]
    lists = (("publish", sends), ("subscribe", listens))
    lines = [f"      {verb}: [{', '.join(map(json.dumps, subjects))}]" for verb, subjects in lists]
    return "\n".join(
        (
            "authorization {",
            "  users: [",
            "    { user: stan, password: PASSWORD, permissions: {",
            *lines,
            "    } }",
            "  ]",
            "}",
        )
    )


def _table(meanings: Mapping[str, str]) -> str:
    return table(("subject", "used for"), [(code(subject), meaning) for subject, meaning in meanings.items()])
