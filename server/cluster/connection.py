"""The NATS connection between cluster nodes, which carries Raft frames and membership requests.

It has to be a separate connection. Reading from the client connection pauses under backpressure and while the leader's
lease has lapsed, and frames from other nodes must still be received at those times.
"""

from collections.abc import Callable, Sequence
from typing import Final, Unpack

from server.cluster.subjects import RaftSubjects
from server.config.models.cluster import PAYLOAD_RESERVE_BYTES
from server.nats.connection import UNJOINED_MIN_BYTES, ConnectOptions
from server.nats.lines import pub_head_or_log
from server.nats.link import Link, new_inbox

FLUSH_BYTES: Final = 1024 * 1024
"""Amount of buffered payload that triggers a write before the end of the loop iteration, in bytes."""


class RaftConnection(Link):
    """Sends payloads to other nodes, which are addressed by node ID.

    `on_payloads` receives the payloads for this node that arrived in one socket read. `on_restart` is called on every
    connect and disconnect.
    """

    def __init__(
        self,
        *,
        subjects: RaftSubjects,
        node_id: str,
        on_payloads: Callable[[list[bytes]], None],
        on_restart: Callable[[], None],
        **dialling: Unpack[ConnectOptions],
    ) -> None:
        super().__init__(
            name=f"_NSS-{subjects.cluster_id}-raft",
            on_connected=self._restarted,
            on_disconnected=lambda _reason: self._restarted(),
            **dialling,
        )
        self.subjects = subjects
        self._on_restart = on_restart
        self._parts: list[bytes | memoryview] = []
        self._bytes = 0
        self._lines: dict[str, bytes] = {}
        self.listen_to_reads(subjects.node(node_id), lambda received: on_payloads(received.payloads))
        # This subscription reveals a missing permission for inboxes before the first request needs it.
        self.listen(new_inbox(), lambda _payload, _reply: None)

    async def close(self) -> None:
        self.flush()
        await super().close()

    @property
    def max_bytes(self) -> int:
        return self.connection.max_payload - PAYLOAD_RESERVE_BYTES

    def send(self, node_id: str, parts: Sequence[bytes | memoryview]) -> None:
        """Buffer a payload, the concatenation of `parts`, for a node. It is sent by the next `flush`."""
        line = self._lines.get(node_id)
        if line is None:
            line = self._lines[node_id] = pub_head_or_log(self.subjects.node(node_id))
        if not line:
            return
        size = sum(map(len, parts))
        self._parts += (line, b"%d\r\n" % size, *parts, b"\r\n")
        self._bytes += size
        if self._bytes >= FLUSH_BYTES:
            self.flush()

    def flush(self) -> None:
        """Send the buffered payloads. While NATS is disconnected they are lost, which Raft tolerates."""
        if self._parts:
            write = self.connection.write if self._bytes < UNJOINED_MIN_BYTES else self.connection.write_large
            parts, self._parts = self._parts, []
            self._bytes = 0
            write(parts)

    def _restarted(self) -> None:
        self._parts.clear()
        self._bytes = 0
        self._on_restart()
