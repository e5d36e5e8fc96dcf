"""Prepares a data directory for its backup, and collects the reasons why that may be incomplete (O1220).

A job must save what it can, and must not claim more. Such a reason therefore does not prevent the backup. It is stored
in the file as a *doubt*, unless the operator has accepted it. `server.admin.files.backup` decides what follows.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from server.admin.files.backup_source import BackupSource
from server.admin.files.commit_index import has_peers, read_commit_index
from server.admin.files.omitted_streams import EmbeddedStreams, find_streams
from server.config.units import quote
from server.errors import ServerError, UnavailableError
from server.storage.backup.create import Notes, await_entries, check_directory
from server.storage.phases import BeginPhase
from store.files.directory import is_in_use
from store.lmdb.snapshots.live import sequential_copy

NAMED_MAX: Final = 3

ERROR_MAX_CHARS: Final = 2000
"""The longest error that a doubt quotes. The manifest, which stores it, has a size limit."""

NO_SOCKET: Final = "the node's local socket is not reachable from here"


class Doubt(StrEnum):
    """A reason why a backup may be incomplete. The values are keys in the manifest and in `--json`."""

    STOPPED = "stopped"
    NO_LEADER = "no_leader"
    BEHIND = "behind"
    """The store has not reached entries that may be acknowledged. No option accepts this."""
    STREAMS = "streams"


@dataclass(frozen=True, slots=True, kw_only=True)
class Examination:
    """The options of one backup that decide its doubts."""

    source: BackupSource
    accepted: Collection[Doubt]
    is_survivor: bool
    wait_s: float

    def run(self, created: str, begin: BeginPhase) -> Notes:
        """Wait until the store can be copied, and return what the manifest will say. Blocks.

        Raises ServerError, StoreError, RaftError or OSError if no backup can be made.
        """
        paths = self.source.paths
        is_running = is_in_use(paths.path)
        doubts: dict[Doubt, str] = {}
        if not is_running:
            doubts[Doubt.STOPPED] = (
                f"no server is running on {quote(str(paths.path))}: if it has moved, back up the new directory, or use"
                " --server local:// without --dir. To back up a stopped server, pass --stopped"
            )

        # The streams come first, so that the store has every message that a mirror has written to them.
        monitors = () if Doubt.STREAMS in self.accepted else self.source.monitors()
        streams = find_streams(paths.path, monitors, is_running=is_running)
        if not self.is_survivor:
            check_directory(paths, begin)
            begin("Waiting for the server to write its store", None)
            doubts |= self._await_acknowledged(is_running=is_running)
        if Doubt.STREAMS not in self.accepted and (omission := self._omission(streams)):
            doubts[Doubt.STREAMS] = omission

        return Notes(
            created=created,
            omitted_streams=len(streams.streams) or None,
            omitted_consumers=len(streams.consumers) if streams.streams else None,
            doubts={doubt.value: text for doubt, text in doubts.items() if doubt not in self.accepted},
            owner_id=(paths.user or paths.owner).uid,
        )

    def _await_acknowledged(self, *, is_running: bool) -> dict[Doubt, str]:
        """Wait until the store has what the leader has acknowledged. Return the reasons why it may not."""
        source = self.source
        paths = source.paths
        doubts = {}
        wanted = 0
        error = ""
        if source.urls or source.server:
            try:
                wanted = read_commit_index(paths, source.urls, source.server)
            except ServerError as failure:
                error = str(failure)[:ERROR_MAX_CHARS]

        try:
            await_entries(paths, wanted, self.wait_s)
        except UnavailableError as failure:
            doubts[Doubt.BEHIND] = str(failure)

        # Only now is the store's list of members up to date.
        if not (source.urls or source.server) and is_running and has_peers(paths):
            error = NO_SOCKET
        if error:
            doubts[Doubt.NO_LEADER] = (
                f"no leader has confirmed that this node has all acknowledged messages ({error}):"
                f" {self._monitor_advice()}, or back up another node. To accept what this node has, pass --no-leader"
            )
        return doubts

    def _omission(self, streams: EmbeddedStreams) -> str:
        """Describe the JetStream data that a restore could not bring back, or return "" if there is none."""
        remedy = "separately (`stan-admin manual jetstream/storage back-up-jetstream`), and pass --without-streams"
        omitted = []
        if names := self._unrefillable(streams):
            omitted.append(f"streams that no mirror can refill ({_named(names)})")
        if streams.consumers:
            omitted.append(f"consumers ({_named(streams.consumers)})")
        if omitted:
            return f"the backup omits the embedded JetStream's {' and '.join(omitted)}: back them up {remedy}"

        if streams.unchecked:
            return (
                f"the backup omits any streams and consumers of the embedded JetStream, and {streams.unchecked}:"
                f" {self._monitor_advice()}. Otherwise, back up JetStream {remedy}"
            )
        return ""

    def _monitor_advice(self) -> str:
        if not self.source.urls:
            return "pass the monitoring URLs of all nodes of the cluster to --monitor"
        return (
            "check that --monitor names all nodes of the cluster, and that their monitoring ports (`http` in their"
            " configuration) listen on an address that this machine can reach"
        )

    def _unrefillable(self, streams: EmbeddedStreams) -> list[str]:
        if self.is_survivor or not streams.streams:  # a survivor's store may be readable only after its repair
            return streams.unrefillable(())
        with sequential_copy(self.source.paths.store, self.source.paths.user) as copy:
            return streams.unrefillable(copy.content.state.channels.values())


def _named(names: Sequence[str]) -> str:
    more = f" and {len(names) - NAMED_MAX:,} more" if len(names) > NAMED_MAX else ""
    return ", ".join(map(quote, names[:NAMED_MAX])) + more
