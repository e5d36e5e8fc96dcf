"""The *crowd* of fault class F17: a C program that holds 100,000 subscriptions and acknowledges nothing."""

from typing import Final

from tests.support.clients import load_programs
from tests.support.cluster.namespaces import Place

CHANNELS: Final = tuple(f"crowd.{number}" for number in range(10_000))
SUBSCRIPTIONS: Final = 100_000
CLIENTS: Final = 20

MEMORY_BYTES: Final = 384 * 1024 * 1024
"""The memory that the crowd uses on the leader, with 30,000 unacknowledged messages."""

RATE_PER_S: Final = 1000
"""The publish rate, cycling through the channels. Each message goes to ten subscriptions."""


def gather(place: Place, cluster_id: str, groups: int) -> load_programs.Crowd:
    """Start the crowd, and wait until it has subscribed. Raises GeneratorError if the servers refuse or time out.

    `groups` is the number of cluster groups that share the cluster ID, each of which replies.
    """
    load_programs.build()
    return load_programs.Crowd(
        prefix=place.prefix,
        port=place.client_port,
        cluster=cluster_id,
        clients=CLIENTS,
        channels=len(CHANNELS),
        subscriptions=SUBSCRIPTIONS,
        groups=groups,
    )
