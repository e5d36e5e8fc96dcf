"""Imports the messages of all channels from the original server's data, or only counts them in a dry run.

The *source* is that data, and the *target* receives the messages. A *run* is a series of consecutive messages.
"""

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from server.storage.migrate.source import OriginalData, content
from store.encryption.payloads import PayloadCipher
from store.errors import CorruptionError, EncryptedSourceError
from store.machine.state import Channel, State
from store.migrate.messages import Loss, MessageReader, Run, packed
from store.migrate.original_pb2 import Message
from store.migrate.record import Buffer
from store.migrate.slice_index import SliceIndex


class Target(Protocol):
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
            found = self.cipher.open(channel, payload)
            self.has_decrypted |= found is not payload
            return found

        return decrypt


def copy_messages(source: OriginalData, target: Target, progress: Progress) -> None:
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
    source.is_encrypted = key is not None and key.has_decrypted


def _check_key(key: _Decryptor | None, readers: Mapping[str, MessageReader]) -> None:
    """Raise EncryptedSourceError if no message could be decrypted, which indicates a wrong key rather than damage."""
    unopened = [reader.first_undecryptable for reader in readers.values() if reader.first_undecryptable is not None]
    if key is not None and not key.has_decrypted and unopened:
        raise EncryptedSourceError(*unopened[0], has_key=True)


def _copy(
    source: OriginalData, target: Target, progress: Progress, key: _Decryptor | None, readers: dict[str, MessageReader]
) -> None:
    reading = source.reading
    total = source.total_bytes
    done = 0
    for name, paths in source.slices.items():
        readers[name] = reader = MessageReader(
            name,
            source.checksum,
            is_salvaging=reading.is_salvaging,
            is_plain=reading.is_plain,
            losses=source.losses,
            changes=source.changes,
        )
        if key is not None:
            reader.decrypt = key.for_channel(name)
        for path in paths:
            with content(path) as data, _index(source, path, data) as index:
                runs = reader.read(data, str(path), index)
                for run in runs if key is None else packed(runs):
                    _append(target, name, run)
                    progress(done + run.offset, total)
                done += len(data)
        for run in packed(_database_runs(source, reader)) if name not in source.deletions else ():
            _append(target, name, run)
            done += sum(map(len, run.messages))
            progress(min(done, total), total)
    _copy_logged(source, readers, target)
    for reader in readers.values():
        _extend_to_last_seq(source, reader, target)
    source.confirm()
    progress(total, total)


@contextmanager
def _index(source: OriginalData, path: Path, messages: Buffer) -> Iterator[SliceIndex | None]:
    """Open the original server's `.idx` file for the message file `path`, or yield None if none is usable."""
    path = path.with_suffix(".idx")
    if not path.exists():
        yield None
        return
    with content(path) as entries:
        yield SliceIndex.of(entries, messages, source.checksum)


def _extend_to_last_seq(source: OriginalData, reader: MessageReader, target: Target) -> None:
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
    name = f'{source.place}, channel "{reader.channel}"'
    for payload in source.rows(reader.channel):
        try:
            accepted = reader.accepted(payload, name, 0)
        except CorruptionError as error:
            if not reader.is_salvaging:
                raise
            reader.losses.append(Loss(error.where, f"a message: expected {error.expected}, found {error.found}"))
            continue
        yield from reader.take(accepted, name)


def _copy_logged(source: OriginalData, readers: dict[str, MessageReader], target: Target) -> None:
    """Copy the messages that are only in a clustered node's Raft log so far, and may have been acknowledged."""
    for position, operation in enumerate(source.log()):
        for encoded in operation.publish.messages:
            name = Message.FromString(encoded).subject
            reader = readers.get(name)
            if reader is not None and position > source.deletions.get(name, -1):
                for run in reader.take(encoded, str(source.raft_log)):
                    _append(target, reader.channel, run)


def _append(target: Target, name: str, run: Run) -> None:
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
