"""Copies a whole store between a database and an LMDB file, the format in which nodes exchange snapshots.

In both directions, only the state and a few blocks are held in memory. `store.sql.backend.SqlBackend.install`
describes what a crash leaves of an installation.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import groupby
from operator import itemgetter
from pathlib import Path
from typing import Final, cast

from store.constants import BLOCK_MAX_BYTES
from store.entries import block
from store.entries.message import is_lost, lost
from store.errors import CorruptionError, StoreError
from store.lmdb import layout, stored
from store.lmdb.environment import DATA_FILE, LOCK_FILE, Environment, StoreIdentity, decode_block, open_environment
from store.lmdb.records import DECODE_ERRORS
from store.lmdb.snapshots.snapshot import PreparedCopy
from store.lmdb.writing import batch as lmdb_batch
from store.lmdb.writing.transaction import write as write_lmdb
from store.machine.channel_parts import note_all_changed
from store.machine.state import Channel, State
from store.sql import chunked, opening, survey
from store.sql.collect import MessageRun, RowBatch, Tables
from store.sql.database import Connection, Database
from store.sql.keys import Encryption
from store.sql.load import StoredRows, load
from store.sql.sealing import RowCipher
from store.sql.write import add, advance_info

CHUNK_BYTES: Final = 4 * 1024 * 1024
"""Approximate number of message bytes per batch when a snapshot is inserted into an SQL database."""

TABLES: Final = ("SubsPending", "Subscriptions", "Channels", "Clients")
"""The SQL tables that hold clients, channels and subscriptions: all data tables but Messages and ServerInfo."""


def load_tables(rows: StoredRows, *, is_caching: bool) -> tuple[State, Tables]:
    """Return the stored state, and the `Tables` that tracks stored rows. Raises CorruptionError."""
    try:
        return load(rows, is_caching=is_caching)
    except DECODE_ERRORS as error:
        raise CorruptionError(rows.place, "valid protobuf records", str(error)) from error


def export(
    database: Database, directory: Path, identity: StoreIdentity, encryption: Encryption | None = None
) -> tuple[int, int]:
    """Export `database` to an LMDB file for `identity` in `directory`, and return its last entry's index and term.

    `encryption` has the ciphers that decrypt the rows and encrypt the file. A database of the original, which has no
    log index, can be exported too. Raises StoreError, in which case no file is left.
    """
    try:
        environment = open_environment(directory, identity, is_synced=False)
        if encryption is not None:
            environment = replace(environment, keyring=encryption.copies)
        try:
            with database.transaction(is_snapshot=True) as connection:
                applied = _export(connection, database.place, environment, encryption)
        finally:
            environment.close()
    except BaseException:
        (directory / DATA_FILE).unlink(missing_ok=True)
        raise
    finally:
        (directory / LOCK_FILE).unlink(missing_ok=True)
    return applied


def _export(
    connection: Connection, place: str, environment: Environment, encryption: Encryption | None
) -> tuple[int, int]:
    stored = opening.read_info(connection, place)
    if stored is None:
        raise StoreError(f"{place} holds no data")
    state, _ = load_tables(
        opening.read_rows(connection, place, stored, must_count=opening.always_count), is_caching=True
    )
    position = stored.info.position

    live_rows = _without_gaps(_live_rows(connection, state), state)
    blocks: dict[int, list[lmdb_batch.Stored]] = {}
    size = 0
    for channel_id, first_seq, data in _blocks(live_rows, None if encryption is None else encryption.rows):
        blocks.setdefault(channel_id, []).append((first_seq, data))
        size += len(data)
        if size >= CHUNK_BYTES:
            _write_blocks(environment, blocks)
            blocks, size = {}, 0
    _write_blocks(environment, blocks)

    # The state comes last, because placeholders for missing rows have added to the sizes of their channels.
    note_all_changed(state)
    write_lmdb(environment, lmdb_batch.collect(state, position.applied_index, position.applied_term))
    return position.applied_index, position.applied_term


def _live_rows(connection: Connection, state: State) -> Iterator[tuple[int, int, int, bytes]]:
    """Yield the channel ID, sequence, timestamp and data of the rows whose messages have not been removed."""
    query = "SELECT id, seq, timestamp, data FROM Messages WHERE id=%s AND seq>=%s ORDER BY seq"
    for number, channel in sorted(state.channels_by_id.items()):
        if channel.count:
            yield from cast(
                "Iterator[tuple[int, int, int, bytes]]", connection.stream(query, (number, channel.first_seq))
            )


def _without_gaps(rows: Iterable[tuple[int, int, int, bytes]], state: State) -> Iterator[tuple[int, int, bytes]]:
    """Yield the channel ID, sequence and data of each message of `state`, with placeholders for the missing rows."""
    for channel_id, own_rows in groupby(rows, itemgetter(0)):
        channel = state.channels_by_id[channel_id]
        next_seq = channel.first_seq
        for _, seq, time_ns, data in own_rows:
            if next_seq < seq:
                yield from _placeholders(channel, range(next_seq, seq), time_ns)
            yield channel_id, seq, data
            next_seq = seq + 1
        yield from _placeholders(channel, range(next_seq, channel.last_seq + 1), channel.last_timestamp_ns)


def _placeholders(channel: Channel, seqs: range, time_ns: int) -> Iterator[tuple[int, int, bytes]]:
    """Return rows with placeholders for `seqs`, and add their size to that of `channel`."""
    data = lost(time_ns)
    channel.total_bytes += len(data) * len(seqs)
    return ((channel.channel_id, seq, data) for seq in seqs)


def _write_blocks(environment: Environment, blocks: dict[int, list[lmdb_batch.Stored]]) -> None:
    write_lmdb(
        environment,
        lmdb_batch.Batch(index=0, term=0, block_bytes=0, records={}, deleted_channels=[], first_seqs=[], blocks=blocks),
    )


def _blocks(rows: Iterable[tuple[int, int, bytes]], cipher: RowCipher | None) -> Iterator[tuple[int, int, bytes]]:
    """Group consecutive rows into blocks of maximum size, and yield each with its channel ID and first sequence."""
    messages: list[bytes] = []
    current = first = size = 0
    for channel_id, seq, data in rows:
        is_full = block.encoded_bytes(len(messages) + 1, size + len(data)) > BLOCK_MAX_BYTES
        is_next = channel_id == current and seq == first + len(messages)
        if messages and (is_full or not is_next or is_lost(data) != is_lost(messages[0])):
            yield current, first, block.encode(messages if cipher is None else cipher.from_rows(messages))
            messages, size = [], 0
        if not messages:
            current, first = channel_id, seq
        messages.append(bytes(data))
        size += len(data)
    if messages:
        yield current, first, block.encode(messages if cipher is None else cipher.from_rows(messages))


def replace_all(
    connection: Connection,
    copy: PreparedCopy,
    tables: Tables,
    place: str,
    cipher: RowCipher | None,
    *,
    first_seqs: Mapping[int, int],
) -> None:
    """Replace the contents of the tables with the snapshot `copy`. Raises DatabaseError.

    `tables` tracks which rows are already stored. It must be empty, so that every row is written. `first_seqs` has the
    lowest sequence that can have a row now, by channel ID.
    """
    state = copy.state
    note_all_changed(state)
    batch = tables.collect(state, copy.index, copy.term)
    if not advance_info(connection, batch, place):
        return

    # Messages go first, because their spans are found through Channels. One DELETE for all of them could exceed the
    # data source's timeout at every attempt.
    for span in survey.spans(connection, first_seqs):
        chunked.remove(connection, *span)
    for table in TABLES:
        connection.execute(f"DELETE FROM {table}")  # noqa: S608  schema names only

    add(connection, batch)
    lasts = {channel.channel_id: (channel.last_seq, channel.last_timestamp_ns) for channel in state.channels.values()}
    for chunk in _chunks(copy.environment, state):
        chunk.last_timestamps = lasts
        add(connection, chunk, cipher)


def _chunks(environment: Environment, state: State) -> Iterator[RowBatch]:
    """Yield the messages in `environment` that the channels of `state` retain, in batches of about CHUNK_BYTES."""
    batch, size = RowBatch(0, 0, b"", b""), 0
    with environment.handle.begin() as transaction:
        for key, value in transaction.cursor(environment.databases[layout.MESSAGES]):
            channel_id, first_seq = layout.MESSAGE_KEY.unpack(key)
            channel = state.channels_by_id.get(channel_id)
            if channel is None or first_seq + stored.count(value) <= channel.first_seq:
                continue
            data = decode_block(key, value, environment.data_path, environment.keyring)
            batch.messages.append(MessageRun(channel_id, first_seq, max(first_seq, channel.first_seq), data))
            size += len(data)
            if size >= CHUNK_BYTES:
                yield batch
                batch, size = RowBatch(0, 0, b"", b""), 0
    yield batch
