"""Describes the fields of `/streaming/diskz`."""

from collections.abc import Iterator
from typing import Any, Final

from server.monitoring.disk.report import ROWS_MAX
from store.files.volume import SIZELESS
from tests.unit.server.monitoring.disk_harness import MIB, GrowingNode

from .document_fields import Described


def _documents() -> Iterator[dict[str, Any]]:
    node = GrowingNode(max_bytes=100 * MIB)
    node.publish("orders", 1)
    yield node.document(SIZELESS, streams=None)
    node.run(3, orders=100)
    yield node.document()
    yield node.document(streams=1.0)


DISK_DOCUMENTS: Final = (
    Described(
        "`/streaming/diskz`",
        "A measurement is reused for a second, or for up to a minute if it was slow. If it takes more than three "
        "seconds, the status is 503, and a later request gets the result.",
        _documents,
        {
            "cluster_id": "cluster ID",
            "node_id": "this node's ID; empty outside a cluster",
            "cluster_group": "this node's cluster group; empty if it has none",
            "store": "`FILE`, `SQL` or `MEMORY`",
            "notes": "sentences that say what the response does not cover",
            "window_s": "seconds over which the channels' growth is averaged; null until it is measured",
            "volumes": "the volumes on which this node has files",
            "streams_growth_bytes_per_s": "growth of the embedded JetStream's files; null until it is measured",
            "total_bytes": "size of all channels, as `max_bytes` counts it",
            "compression_saved_bytes": "how much smaller the store's used pages are than its messages, or 0",
            "total_channels": "number of channels",
            "channels": f"at most {ROWS_MAX} channels, fastest first; empty if the requested `channel` does not exist",
        },
    ),
    Described(
        "A volume",
        "",
        lambda: (volume for document in _documents() for volume in document["volumes"]),
        {
            "directories": "the measured directories",
            "used_bytes": "their allocated size, as `du -x` shows it",
            "parts": "the bytes of [each part](../operate/disk-space.md#what-takes-the-space) of `used_bytes`",
            "size_bytes": "size of the volume; null, like the next two fields, if it reports none",
            "free_bytes": "free space, including the reserve",
            "reserve_bytes": "the space that publishes must leave free",
            "outlook": "`filling`, `limited` (limits stop the growth first), `steady`, `full` or `unknown`",
            "growth_bytes_per_s": "rate at which channels and streams use up free pages and free space",
            "full_in_s": "seconds until only the reserve is left; null unless `filling` or `full`",
            "stops_at_bytes": "the final `used_bytes`; null unless `limited`",
        },
    ),
    Described(
        "The growth of a channel",
        "",
        lambda: (channel for document in _documents() for channel in document["channels"]),
        {
            "name": "channel name",
            "bytes": "size, as `max_bytes` counts it",
            "growth_bytes_per_s": "change of that size, without purges; null until it is measured",
            "limit": "`max_bytes`, `max_msgs` or `max_age`, if that limit will stop or has stopped the growth",
            "stops_at_bytes": "size at that limit",
            "stops_in_s": "seconds until the channel reaches that limit; 0 if it has",
        },
    ),
)
