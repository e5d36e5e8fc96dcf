"""Imports the original server's data into a new data directory, or reports the result in a dry run.

The data is written to a staging directory next to the target. An interrupted import leaves that directory behind, and
the next import of the same source resumes in it. The store itself shows how far each channel has been copied.
"""

import json
from contextlib import AbstractContextManager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from raft.membership import Member
from server.errors import DataError
from server.protocol.tokens import new_token
from server.storage.directory.location import random_node_id
from server.storage.migrate.message_import import Progress, copy_messages
from server.storage.migrate.report import ImportReport, LogReport, channel_reports, check_limits
from server.storage.migrate.source import OriginalData
from server.storage.new_directory import IMPORT_SUFFIX, Clustered, NewDirectory, NewNode
from store.entries.operations import CleanStop, ConnectClient, InitCluster, Operation
from store.files.directory import STORE_DIRECTORY
from store.files.ownership import keep_owner
from store.files.room import is_served, require_room
from store.lmdb.environment import StoreIdentity
from store.machine.state import Origin, State
from store.original.recovery import Change, Recovery
from store.original.sampling import compressed_share
from store.original.stored import subjects
from store.original.target import SPACE_FACTOR, TERM, DryRunTarget, TargetStore

PROGRESS_FILE: Final = "import.json"
"""The file in the staging directory that lets an import resume: it has a hash of the source and the new node's IDs."""


def examine(
    original: AbstractContextManager[OriginalData], progress: Progress, *, is_compressing: bool = False
) -> ImportReport:
    """Read the whole source and return the report, without writing anything. Raises DataError, StoreError, OSError."""
    with original as source:
        survey = DryRunTarget()
        copy_messages(source, survey, progress)
        operations, changes = _remaining_operations(source, survey.state)
        survey.apply(operations)
        return _report(source, survey.state, changes, None, is_compressing=is_compressing)


def import_data(
    original: AbstractContextManager[OriginalData],
    target: Path,
    clustered: Clustered | None,
    progress: Progress,
    *,
    is_compressing: bool = False,
) -> ImportReport:
    """Import `original` into `target`, the data directory of a new node, which must be absent or empty.

    If the source is read with a key, the new store is encrypted with it, so that no plaintext reaches the disk (O1255).

    Blocks. Raises DataError, OptionError, StoreError, RaftError, OSError. The next import then resumes the work.
    """
    destination = NewDirectory.at(target, IMPORT_SUFFIX)
    with original as source:
        places = (source.place, *source.compared.values())
        if any(destination.directory.is_relative_to(Path(place).resolve()) for place in places):
            text = (
                f'"{destination.directory}" is inside the source directory, which must stay unchanged:'
                " choose another target"
            )
            raise DataError(text)
        info = source.info
        node = NewNode.of(info.cluster_id, info.node_id or random_node_id(), destination.directory, clustered)
        lock = destination.lock()
        try:
            with keep_owner(destination.owner, [destination.staging]):
                node = _resume_or_reset(destination, node, source.fingerprint)
                changes, state, index = _populate_store(
                    source, destination.staging / STORE_DIRECTORY, node, progress, is_compressing=is_compressing
                )
            destination.stage_journal(node, index, TERM)
            (destination.staging / PROGRESS_FILE).unlink()
            destination.finish(node, lambda _: None)
        finally:
            lock.unlock()
        return _report(source, state, changes, (destination.directory, node), is_compressing=is_compressing)


def encode_progress(fingerprint: str, log_path: str, member: Member) -> bytes:
    fields = {"source": fingerprint, "cluster_log_path": log_path}
    return json.dumps(fields | {"node_id": member.node_id, "incarnation": member.incarnation}).encode()


def decode_progress(content: bytes) -> tuple[str, str, Member]:
    fields = json.loads(content)
    return fields["source"], fields["cluster_log_path"], Member(fields["node_id"], fields["incarnation"])


def _resume_or_reset(destination: NewDirectory, node: NewNode, fingerprint: str) -> NewNode:
    """Resume an interrupted import of the same source, or else clear the staging directory to start again.

    Returns the node identity to use: that of the interrupted import, or else `node`.
    """
    file = destination.staging / PROGRESS_FILE
    with suppress(FileNotFoundError, KeyError, ValueError):  # the file is not fsynced, so a power failure can tear it
        source, log_path, member = decode_progress(file.read_bytes())
        if (source, log_path) == (fingerprint, str(node.log_path)):
            return replace(node, member=member)
    destination.clear()
    unfinished = file.with_suffix(".new")
    unfinished.write_bytes(encode_progress(fingerprint, str(node.log_path), node.member))
    unfinished.rename(file)
    return node


def _populate_store(
    source: OriginalData, directory: Path, node: NewNode, progress: Progress, *, is_compressing: bool
) -> tuple[list[Change], State, int]:
    """Write the original server's messages, clients and subscriptions to the new store in `directory`.

    Returns the items that the import had to drop or alter, the resulting state, and the index of the last log entry.
    """
    is_serving = is_served(directory)
    identity = StoreIdentity(node.cluster_id, *node.member)
    key = source.reading.operator_key()
    target = TargetStore(directory, identity, key, is_serving=is_serving, is_compressing=is_compressing)
    try:
        copied_bytes = sum(channel.total_bytes for channel in target.state.channels.values())
        advice = "free some space, and run the same command again"
        needed_bytes = int(
            max(source.total_bytes - copied_bytes, 0) * _stored_share(source, is_compressing=is_compressing)
        )
        require_room(directory, needed_bytes, "the import", advice, is_serving=is_serving)
        copy_messages(source, target, progress)
        return finish_store(source, target, node.configuration()), target.state, target.index
    finally:
        target.close()


def _stored_share(source: OriginalData, *, is_compressing: bool) -> float:
    """Estimate the share of their size that the source's messages take in the new store."""
    if not is_compressing:
        return 1.0
    return compressed_share(path for paths in source.slices.values() for path in paths)


def finish_store(source: OriginalData, target: TargetStore, configuration: bytes) -> list[Change]:
    """Add the clients, subscriptions and Raft configuration to the copied messages. Return what had to be altered."""
    state = target.state
    operations, changes = _remaining_operations(source, state)
    if not state.cluster_id:  # otherwise an interrupted import has already written its last transaction
        state.former_subjects = subjects(source.info)
        state.imported_clients = state.next_client_number + sum(isinstance(one, ConnectClient) for one in operations)
        skipped_ids = state.next_channel_id - 1 - len(state.channels) if target.records_digests else 0
        state.origin = Origin() if (end := source.log_end) is None else Origin(end.term, end.index, skipped_ids)
        state.configuration = configuration
        target.finish(operations)
    return changes


def _remaining_operations(source: OriginalData, state: State) -> tuple[list[Operation], list[Change]]:
    """Return the operations that finish an import after the messages are copied, and the items dropped or altered.

    The operations initialise the cluster and restore its clients and subscriptions.
    """
    recovery = Recovery(state, source.clients, source.changes)
    init = InitCluster(source.info.cluster_id, new_token())
    operations = [init, *recovery.operations(source.channels)]
    if source.info.node_id:  # a cluster of the original logs deliveries a second late, so repeats must be flagged
        operations.remove(CleanStop())
    return operations, recovery.changes


def _report(
    source: OriginalData,
    state: State,
    changes: list[Change],
    created: tuple[Path, NewNode] | None,
    *,
    is_compressing: bool,
) -> ImportReport:
    channels = channel_reports(state)
    directory, node = created if created is not None else (None, None)
    warnings, start_options = check_limits(channels, source.byte_limits)
    if source.reading.key:
        start_options.append("-encrypt")
    return ImportReport(
        source=source.place,
        may_be_in_use=source.may_be_in_use,
        path=None if directory is None else str(directory),
        cluster_id=state.cluster_id,
        log_end=_log_report(source),
        node_id=None if node is None else node.member.node_id,
        log_path=None if node is None or node.log_path is None else str(node.log_path),
        clients=len(state.clients),
        messages=sum(channel.messages for channel in channels),
        message_bytes=sum(channel.message_bytes for channel in channels),
        store_bytes=int(source.total_bytes * SPACE_FACTOR * _stored_share(source, is_compressing=is_compressing)),
        channels=channels,
        changes=changes,
        losses=source.losses,
        start_options=start_options,
        warnings=source.warnings + warnings,
    )


def _log_report(source: OriginalData) -> LogReport | None:
    end = source.log_end
    if end is None:
        return None
    rivals = end.possibly_ahead(source.compared)
    return LogReport(
        node_id=source.info.node_id,
        term=end.term,
        index=end.index,
        is_latest=rivals is None,
        not_compared=rivals or [],
    )
