"""Finds the streams and consumers of the embedded JetStream, which a backup omits (O762).

The node's directory shows only what that node stores on disk. Memory streams, and streams and consumers that have no
replica on this node, appear only in the `/jsz` endpoint of the nodes that have them.
"""

import json
import os
from collections import Counter
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from server.admin.access.monitoring_client import Entry, Monitor, MonitorError
from server.broker.limits.protection import recorded_fields
from server.config.units import quote
from server.extensions.jetstream.client.stream_limits import has_channel_limits
from server.extensions.jetstream.records.binding import binding_of
from server.extensions.jetstream.records.states import Direction, direction_of
from server.runtime.background import start_in_thread
from server.storage.streams import layout
from store.machine.state import Channel

ACCOUNTS_MAX: Final = 1_000_000
"""The page size for `/jsz`, whose default would omit some accounts."""


@dataclass(slots=True)
class Stream:
    """What all nodes together report of one stream."""

    consumers: set[str] = field(default_factory=set)
    last_seq: int = 0
    """The highest sequence that a node has reported, or 0 if only the directory is known."""
    config: Entry | None = None
    """The stream's configuration, or None if only an encrypted file has it."""

    def may_outlast(self, channel: Channel) -> bool:
        """Return whether this mirror's stream may keep messages that its channel has removed.

        This compares settings, because first sequences differ at random while both sides remove messages.
        """
        if channel.first_seq == 1:
            return False
        removes_acked = recorded_fields(channel).get("remove_acked", False)
        return removes_acked or self.config is None or not has_channel_limits(self.config)


@dataclass(slots=True)
class EmbeddedStreams:
    """The streams of the embedded JetStream, by account and name."""

    streams: dict[tuple[str, str], Stream] = field(default_factory=dict)
    unchecked: str = ""
    """Why there may be further streams or consumers, or "" if there are none."""

    @property
    def consumers(self) -> list[str]:
        """The name of each consumer, after that of its stream."""
        return sorted(f"{name}.{one}" for (_, name), stream in self.streams.items() for one in stream.consumers)

    def add(
        self, account: str, name: str, config: Entry | None, consumers: Iterable[str] = (), last_seq: int = 0
    ) -> None:
        stream = self.streams.setdefault((account, name), Stream())
        stream.config = config or stream.config
        stream.consumers.update(consumers)
        stream.last_seq = max(stream.last_seq, last_seq)

    def unrefillable(self, channels: Iterable[Channel]) -> list[str]:
        """Return the names of the streams with messages that no mirror of `channels` can write again. Pure.

        The channels must have been read after the streams.
        """
        mirrored: dict[str, tuple[Channel, int]] = {}
        for channel in channels:
            binding = binding_of(channel)
            if binding is not None and direction_of(channel) in (Direction.NEW, Direction.MIRRORING):
                mirrored[binding.stream] = channel, binding.in_stream(channel.last_seq)

        accounts = Counter(name for _, name in self.streams)
        names = []
        for (_, name), stream in self.streams.items():
            # A binding does not name its account.
            if name not in mirrored or accounts[name] > 1:
                names.append(name)
                continue

            # A binding also outlives its mirror, after which others may publish.
            channel, last_mirrored = mirrored[name]
            if stream.last_seq > last_mirrored or stream.may_outlast(channel):
                names.append(name)
        return sorted(names)


def find_streams(data_directory: Path, monitors: Sequence[Monitor], *, is_running: bool) -> EmbeddedStreams:
    """Return the streams of the node in `data_directory`, and those that `monitors` report. Blocks."""
    found = EmbeddedStreams()
    directory = layout.location_of(data_directory)
    for stream in layout.streams(directory):
        consumers = (consumer.name for consumer in layout.consumers_of(stream))
        found.add(layout.account_of(stream), stream.name, _read_config(stream), consumers)

    queries = [start_in_thread(partial(_query, monitor)) for monitor in monitors]
    reports = {report["server_id"]: report for query in queries if (report := query.result()) is not None}
    for report in reports.values():
        _add_report(found, report)

    if reports:
        size = max((report.get("meta_cluster") or {}).get("cluster_size", 0) for report in reports.values())
        checked = len(reports) if is_running else len(reports) + 1
        if checked < size:
            found.unchecked = f"only {checked} of its {size} nodes could be checked"
    elif layout.is_clustered(directory):
        found.unchecked = "its other nodes could not be checked"
    elif layout.is_located(data_directory) and not os.access(directory, os.R_OK | os.X_OK):
        found.unchecked = f"its directory {quote(str(directory))} cannot be read here"
    return found


def _read_config(stream: Path) -> Entry | None:
    config: Entry | None = None
    with suppress(OSError, ValueError):  # it is encrypted
        config = json.loads((stream / layout.META_FILE).read_bytes())
    return config


def _query(monitor: Monitor) -> Entry | None:
    """Return a node's report of its JetStream, or None if it is down, or its NATS server has no monitoring port."""
    try:
        report = monitor.get_json("/jsz", accounts=1, streams=1, consumers=1, config=1, limit=ACCOUNTS_MAX)
    except MonitorError:
        return None
    return report if "server_id" in report else None


def _add_report(found: EmbeddedStreams, report: Entry) -> None:
    for account in report.get("account_details") or ():
        for stream in account.get("stream_detail") or ():
            consumers = (one["name"] for one in stream.get("consumer_detail") or () if not _is_transient(one))
            found.add(account["id"], stream["name"], stream.get("config"), consumers, stream["state"]["last_seq"])


def _is_transient(consumer: Entry) -> bool:
    """Return whether a consumer would not survive a restart either, like those with which this server reads."""
    config = consumer.get("config") or {}
    return bool(config.get("mem_storage")) and not config.get("durable_name")
