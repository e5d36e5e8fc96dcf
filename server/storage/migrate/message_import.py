"""Imports the messages of all channels from the original server's data, or only counts them in a dry run.

The *source* is that data, and the *target* receives the messages. A *run* is a series of consecutive messages.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import chain
from pathlib import Path
from typing import Protocol

from server.storage.migrate.source import OriginalData, content
from stan_common.file_checks import exists
from store.encryption.payloads import PayloadCipher
from store.entries.message import seq as read_seq
from store.entries.message import timestamp_ns
from store.errors import CorruptionError, EncryptedSourceError
from store.machine.state import Channel, State
from store.original.messages import FILL_MAX, ImportLoss, MessageReader, Run, packed
from store.original.original_pb2 import Message
from store.original.record import VERSION_FIELD, Buffer, read_record
from store.original.slice_index import ENTRY, SliceIndex
from store.original.target import TargetStore
from store.original.texts import readable


class ImportTarget(Protocol):
    """The destination of imported messages: a new store, or an object that only counts them in a dry run."""

    state: State

    def channel(self, name: str, first_seq: int) -> Channel:
        """Return the channel `name`. If it is missing, create it empty, with `first_seq` as its next sequence."""

    def append(self, channel: Channel, run: Run) -> None:
        """Append a run that directly follows the channel's last message."""


Progress = Callable[[int, int], None]
"""A progress callback. It receives the number of bytes read so far and the total."""


@dataclass(slots=True)
class _Decryptor:
    """Decrypts the original server's payloads, and records whether any was decrypted, to detect a wrong key."""

    cipher: PayloadCipher
    has_decrypted: bool = False

    def for_channel(self, channel: str) -> Callable[[bytes], bytes]:

        def decrypt(payload: bytes) -> bytes:
            plaintext = self.cipher.open(channel, payload)
            self.has_decrypted |= plaintext is not payload
            return plaintext

        return decrypt


def copy_messages(source: OriginalData, target: ImportTarget, progress: Progress) -> None:
    """Copy the messages of all channels into `target`, skipping any that it already has.

    Raises DataError if a server is using the source, and EncryptedSourceError if the key decrypts no message.
    """
    key = _Decryptor(PayloadCipher(source.reading.key)) if source.reading.key else None
    readers: dict[str, MessageReader] = {}
    try:
        _copy(source, target, progress, key, readers)
    except CorruptionError:
        _check_key(key, readers)
        raise
    _check_key(key, readers)


def _check_key(key: _Decryptor | None, readers: Mapping[str, MessageReader]) -> None:
    """Raise EncryptedSourceError if no message could be decrypted, which indicates a wrong key rather than damage."""
    unopened = [reader.first_undecryptable for reader in readers.values() if reader.first_undecryptable is not None]
    if key is not None and not key.has_decrypted and unopened:
        raise EncryptedSourceError(*unopened[0], has_key=True)


def _copy(
    source: OriginalData,
    target: ImportTarget,
    progress: Progress,
    key: _Decryptor | None,
    readers: dict[str, MessageReader],
) -> None:
    total = source.total_bytes
    done = 0
    for name, paths in source.slices.items():
        readers[name] = reader = _reader(source, name, key)
        for path in paths:
            for offset in _copy_file(source, reader, path, target):
                progress(done + offset, total)
            done += path.stat().st_size
        for run in packed(_database_runs(source, reader)) if name not in source.deletions else ():
            _append(target, name, run)
            done += sum(map(len, run.messages))
            progress(min(done, total), total)
    _copy_logged(source, readers, target)
    for reader in readers.values():
        _extend_to_last_seq(source, reader, target)
    source.confirm()
    progress(total, total)


def copy_ahead(source: OriginalData, target: ImportTarget, progress: Progress) -> None:
    """Copy each channel of a running original up to the first message that is incomplete or has been removed."""
    key = _Decryptor(PayloadCipher(source.reading.key)) if source.reading.key else None
    readers = {name: _reader(source, name, key) for name in source.slices if readable(name) == name}
    done = 0
    for name, reader in readers.items():
        for path in source.slices[name]:
            try:
                for offset in _copy_file(source, reader, path, target):
                    progress(done + offset, source.total_bytes)
                done += path.stat().st_size
            except CorruptionError, FileNotFoundError:  # the takeover reads the rest, and reports real damage
                if reader.next_seq:
                    break
    _check_key(key, readers)


def skip_copied(source: OriginalData, target: TargetStore) -> None:
    """Make `source` continue after the messages that `target` has from an earlier run.

    The original may have run since. A channel whose last copied message it no longer has is copied again.
    """
    outdated = []
    for name, channel in target.state.channels.items():
        paths = source.slices.get(name, [])
        for number, path in reversed(list(enumerate(paths))):
            if (offset := _offset_of_last(source, path, channel)) is not None:
                source.slices[name] = paths[number:]
                source.resumed[path] = (channel.last_seq, offset)
                break
        else:
            outdated.append(channel)
    target.remove(outdated)


def trim_copied(source: OriginalData, target: TargetStore) -> None:
    """Remove the copies of files that the original has deleted, so that repeated runs do not fill the volume."""
    for name, channel in target.state.channels.items():
        for path in source.slices.get(name, [])[:1]:
            with suppress(CorruptionError, FileNotFoundError), content(path) as data:
                first = read_record(data, VERSION_FIELD.size, str(path), source.checksum, is_typed=False)
                if first is not None and channel.first_seq < read_seq(first.payload) <= channel.last_seq:
                    target.trim(channel, read_seq(first.payload))
    target.finish(())


def _offset_of_last(source: OriginalData, path: Path, channel: Channel) -> int | None:
    """Return the offset in the file `path` of the last message of `channel`, identified by sequence and timestamp."""
    with (
        suppress(CorruptionError, FileNotFoundError),
        content(path) as data,
        content(path.with_suffix(".idx")) as index,
    ):
        count = (len(index) - VERSION_FIELD.size) // ENTRY.size
        offset = SliceIndex(index, count, source.checksum).offset(channel.last_seq) if count > 0 else None
        record = None if offset is None else read_record(data, offset, str(path), source.checksum, is_typed=False)
        if record is not None and timestamp_ns(record.payload) == channel.last_timestamp_ns:
            return offset
    return None


def _reader(source: OriginalData, name: str, key: _Decryptor | None) -> MessageReader:
    return MessageReader(
        name,
        source.checksum,
        is_salvaging=source.reading.is_salvaging,
        decrypt=None if key is None else key.for_channel(name),
        is_plain=source.reading.is_plain,
        losses=source.losses,
        changes=source.changes,
    )


def _copy_file(source: OriginalData, reader: MessageReader, path: Path, target: ImportTarget) -> Iterator[int]:
    """Copy one message file, and yield the offset reached after each run."""
    reader.next_seq, start = source.resumed.get(path, (reader.next_seq, 0))
    with content(path) as data, _index(source, path, data) as index:
        runs = reader.read(data, str(path), index, start)
        for run in runs if reader.decrypt is None else packed(runs):
            _append(target, reader.channel, run)
            yield run.offset


@contextmanager
def _index(source: OriginalData, path: Path, messages: Buffer) -> Iterator[SliceIndex | None]:
    """Open the original server's `.idx` file for the message file `path`, or yield None if none is usable."""
    path = path.with_suffix(".idx")
    if not exists(path):
        yield None
        return
    with content(path) as entries:
        yield SliceIndex.of(entries, messages, source.checksum)


def _extend_to_last_seq(source: OriginalData, reader: MessageReader, target: ImportTarget) -> None:
    """Make the imported channel continue after the last sequence number that the original server assigned.

    This applies even if the source no longer has the messages up to that number.
    """
    name = reader.channel
    last_seq = _last_seq(source, name)
    if not reader.next_seq and 0 < source.channels[name].first_seq <= last_seq:
        reader.next_seq = source.channels[name].first_seq  # other nodes had messages that this node lacks
    if not reader.next_seq:
        target.channel(name, last_seq + 1)
    elif last_seq >= reader.next_seq:
        for run in reader.fill(last_seq, reader.last_timestamp_ns, source.place):
            _append(target, name, run)


def _database_runs(source: OriginalData, reader: MessageReader) -> Iterator[Run]:
    if source.rows is None:
        return
    name = f'{source.place}, channel "{reader.channel}"'
    for payload in source.rows(reader.channel):
        try:
            accepted = reader.accepted(payload, name, 0)
        except CorruptionError as error:
            if not reader.is_salvaging:
                raise
            reader.losses.append(ImportLoss(error.where, f"a message: expected {error.expected}, found {error.found}"))
            continue
        yield from reader.take(accepted, name)


def _copy_logged(source: OriginalData, readers: dict[str, MessageReader], target: ImportTarget) -> None:
    """Copy the messages that are only in a clustered node's Raft log so far, and may have been acknowledged."""
    log = source.raft_log
    if log is None or all(source.channels[name].last_seq < max(reader.next_seq, 1) for name, reader in readers.items()):
        return
    published: set[str] = set()
    for position, operation in enumerate(source.log()):
        batch: Iterable[bytes] = operation.publish.messages
        for last in map(Message.FromString, operation.publish.messages[-1:]):
            name = last.subject
            if name not in readers or position < source.deletions.get(name, 0):
                continue
            if source.channels[name].is_newer_than(operation.channel_id):
                continue
            reader = readers[name]
            if last.sequence >= reader.next_seq:
                if name in published:  # a gap before the log's first batch may be messages that this node lacks
                    batch = chain(_skipped(reader.next_seq, operation.publish.messages[0]), batch)
                for run in packed(run for encoded in batch for run in reader.take(encoded, log.name)):
                    _append(target, name, run)
            published.add(name)


def _skipped(next_seq: int, encoded: bytes) -> Iterator[bytes]:
    """Yield the empty messages that the original stores for the sequences from `next_seq` up to the message `encoded`.

    Its leader uses up the sequences of a whole batch of publishes when it refuses one of them, as for max_channels.
    """
    following = Message.FromString(encoded)
    if following.sequence - next_seq > FILL_MAX:
        return  # the reader reports this as damage
    for seq in range(next_seq, following.sequence):
        yield Message(sequence=seq, subject=following.subject, timestamp=following.timestamp).SerializeToString()


def _append(target: ImportTarget, name: str, run: Run) -> None:
    """Append the messages of `run` that the target does not have yet."""
    channel = target.channel(name, run.first_seq)
    known = channel.last_seq + 1 - run.first_seq
    if known <= 0:
        target.append(channel, run)
    elif known < len(run.messages):
        target.append(channel, Run(channel.last_seq + 1, run.messages[known:], run.offset))


def _last_seq(source: OriginalData, name: str) -> int:
    """Return the highest sequence number that the source records for the channel or for any of its subscriptions."""
    channel = source.channels[name]
    return max([channel.last_seq, *(subscription.state.last_sent for subscription in channel.subscriptions.values())])
