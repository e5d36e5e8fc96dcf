"""Summarises the contents of a backup or a data directory. Pure."""

from dataclasses import dataclass

from server.storage.backup.format import Manifest
from store.lmdb.check import CheckedFile


@dataclass(frozen=True, slots=True, kw_only=True)
class Report:
    """The statistics of one fully verified backup or data directory."""

    path: str
    cluster_id: str
    node_id: str
    index: int
    """The index of the last Raft log entry whose effects are included in the backup or data directory."""
    term: int
    created: str | None
    """The time at which the backup started, in RFC 3339 format and UTC. None for a data directory."""
    channels: int
    messages: int
    message_bytes: int
    clients: int
    subscriptions: int
    """The number of subscriptions, including offline durables."""
    journal_last_index: int | None = None
    """The index of the last entry in the data directory's on-disk Raft log. None for a backup."""
    omitted_streams: int | None = None
    """The number of streams in the node's embedded JetStream, which a backup omits. None if there were none."""
    omitted_consumers: int | None = None


def report(path: str, checked: CheckedFile, manifest: Manifest | None, journal_last_index: int | None = None) -> Report:
    """Summarise a backup, which has a `manifest`, or a data directory, which has a journal."""
    state = checked.state
    return Report(
        path=path,
        cluster_id=checked.identity.cluster_id,
        node_id=checked.identity.node_id,
        index=checked.index,
        term=checked.term,
        created=None if manifest is None else manifest.created,
        channels=len(state.channels),
        messages=sum(channel.last_seq + 1 - channel.first_seq for channel in state.channels.values()),
        message_bytes=sum(channel.total_bytes for channel in state.channels.values()),
        clients=len(state.clients),
        subscriptions=len(state.subscriptions),
        journal_last_index=journal_last_index,
        omitted_streams=None if manifest is None else manifest.omitted_streams,
        omitted_consumers=None if manifest is None else manifest.omitted_consumers,
    )
