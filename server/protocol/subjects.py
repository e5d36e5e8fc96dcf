"""The NATS subjects on which the server receives the requests for a cluster ID (B1 to B7, B11, B17). Pure."""

from dataclasses import dataclass, field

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


@dataclass(frozen=True, slots=True)
class Subjects:
    """The request subjects for `cluster_id`. Only the discover prefix is configurable (B11)."""

    cluster_id: str
    discover_prefix: str = DEFAULT_DISCOVER_PREFIX
    connect: str = field(init=False)
    ping: str = field(init=False)
    publish_prefix: str = field(init=False)
    subscribe: str = field(init=False)
    unsubscribe: str = field(init=False)
    close_subscription: str = field(init=False)
    close: str = field(init=False)

    def __post_init__(self) -> None:
        set_ = object.__setattr__
        set_(self, "connect", f"{self.discover_prefix}.{self.cluster_id}")
        set_(self, "ping", f"{self.connect}.pings")
        set_(self, "publish_prefix", f"_STAN.pub.{self.cluster_id}")
        set_(self, "subscribe", f"_STAN.sub.{self.cluster_id}")
        set_(self, "unsubscribe", f"_STAN.unsub.{self.cluster_id}")
        set_(self, "close_subscription", f"_STAN.subclose.{self.cluster_id}")
        set_(self, "close", f"_STAN.close.{self.cluster_id}")

    @property
    def publish(self) -> str:
        return f"{self.publish_prefix}.>"
