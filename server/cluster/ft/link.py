"""Carries heartbeats between the servers of an FT group, on a dedicated NATS connection (O242, O452).

Reading from the client connection pauses under backpressure, and heartbeats must still be received during that time.
"""

from collections.abc import Callable
from dataclasses import asdict
from typing import Unpack

from google.protobuf.message import DecodeError

from server.cluster.ft import heartbeat_pb2
from server.cluster.ft.election import Heartbeat
from server.nats.connection import ConnectOptions
from server.nats.link import Link


class HeartbeatLink(Link):
    """The NATS connection on which the active and standby servers of a fault tolerance group exchange heartbeats.

    `on_heartbeat` receives each heartbeat, or None for one that cannot be decoded. `on_connected` is called on every
    connect and reconnect.
    """

    def __init__(
        self,
        *,
        cluster_id: str,
        group: str,
        on_heartbeat: Callable[[Heartbeat | None], None],
        on_connected: Callable[[], None],
        **dialling: Unpack[ConnectOptions],
    ) -> None:
        super().__init__(
            name=f"_NSS-{cluster_id}-ft",
            on_connected=on_connected,
            **dialling,
        )
        self._subject = group_subject(cluster_id, group)
        self.listen(self._subject, lambda payload, _reply: on_heartbeat(decode(payload)))

    def send(self, heartbeat: Heartbeat) -> bool:
        """Publish a heartbeat to the FT group, including this server. Return False if NATS is disconnected."""
        payload = heartbeat_pb2.Heartbeat(**asdict(heartbeat))
        return self.publish(self._subject, payload.SerializeToString())


def group_subject(cluster_id: str, group: str) -> str:
    return f"_STAN.ft.{cluster_id}.{group}"


def decode(payload: bytes) -> Heartbeat | None:
    """Decode a heartbeat. Return None if `payload` is malformed or has no server ID."""
    try:
        found = heartbeat_pb2.Heartbeat.FromString(payload)
    except DecodeError:
        return None
    if not found.server_id:
        return None
    return Heartbeat(
        server_id=found.server_id,
        activated_ns=found.activated_ns,
        store_id=found.store_id,
        is_last=found.is_last,
        rival_id=found.rival_id,
    )
