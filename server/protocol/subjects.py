"""The NATS subjects on which the server receives the requests for a cluster ID (B1 to B7, B11, B17). Pure."""

from typing import Final

INTERNAL_CHANNEL_PREFIX = "_STAN."

OUTBOX_PREFIX = "_STAN.outbox."
"""Name prefix of the internal channels that hold messages for other cluster groups. The name of the sending cluster
group, a dot and the name of the target channel follow it."""

POSITION_CHANNEL_PREFIX = "_STAN.source."
"""Name prefix of the internal channels that store the positions of sources. The source's channel follows it."""

DEFAULT_DISCOVER_PREFIX = "_STAN.discover"

ORIGINAL_PING = b"\x0a\x00"
"""A client's ping with an empty connID, which finds out whether the original is serving.

The original replies as to any unknown client, and neither logs nor changes anything. This server does not reply (B72).
"""


class Subjects:
    """The request subjects for `cluster_id`. Only the discover prefix is configurable (B11)."""

    def __init__(self, cluster_id: str, discover_prefix: str = DEFAULT_DISCOVER_PREFIX) -> None:
        self.cluster_id: Final = cluster_id
        self.discover_prefix: Final = discover_prefix
        self.connect: Final = f"{discover_prefix}.{cluster_id}"
        self.ping: Final = f"{self.connect}.pings"
        self.publish_prefix: Final = f"_STAN.pub.{cluster_id}"
        self.subscribe: Final = f"_STAN.sub.{cluster_id}"
        self.unsubscribe: Final = f"_STAN.unsub.{cluster_id}"
        self.close_subscription: Final = f"_STAN.subclose.{cluster_id}"
        self.close: Final = f"_STAN.close.{cluster_id}"

    @property
    def publish(self) -> str:
        return f"{self.publish_prefix}.>"
