"""Encrypting and decrypting a whole data directory, with interruptions. tests/integration covers the clients' view."""

import asyncio
import os
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import cast

import pytest
from pydantic import SecretStr

from raft.constants import SEGMENT_MIN_BYTES
from raft.journal.log import LogEntry
from server.config.models.encryption import EncryptionOptions
from server.config.models.model import Options
from server.config.models.sql import SqlOptions
from server.errors import DataError
from server.storage.backup.create import Notes, current_timestamp, write_backup
from server.storage.backup.restore import restore
from server.storage.directory.location import find_data_paths
from server.storage.opening import NodeStorage, open_data
from server.storage.reencryption import compact_directory, reencrypt, reencrypt_database
from server.storage.streams.encryption import reencrypt_streams
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.entries.operations import SetExtensionState
from store.errors import EncryptionKeyError
from store.lmdb.environment import COMPACT_FILE
from store.sql.rows_pb2 import ServerInfo
from tests.support.stores.databases import created
from tests.support.stores.store_digest import digest
from tests.unit.store.builders import SETUP, append, log_entry, message, no_op
from tests.unit.store.builders import opened as opened_store
from tests.unit.store.places import Tables

SECRET = b"nobody may read this"
BLOCKS = 40


def operator_key(text: bytes = b"k", *, must_encrypt: bool | None = True) -> OperatorKey:
    """Return the key that the operator passes to the command."""
    return OperatorKey(text, cipher=Cipher.AES, must_encrypt=must_encrypt)


@pytest.fixture
def loop() -> Iterator[asyncio.AbstractEventLoop]:
    """An event loop for completions that nothing waits for."""
    loop = asyncio.new_event_loop()
    yield loop
    loop.close()


def opened(loop: asyncio.AbstractEventLoop, directory: Path, key: str = "") -> NodeStorage:
    """Open the data of a standalone node."""
    encryption = EncryptionOptions.from_fields({"key": key} if key else {}, {})
    options = Options(store="FILE", dir=str(directory), encryption=encryption)
    return open_data(options, loop=loop, on_durable=lambda _: None, on_fatal=lambda error: None)


def fill(data: NodeStorage) -> None:
    """Write blocks that are too large to be merged, and one more entry that only the journal has."""
    entries = [log_entry(1, [*SETUP, SetExtensionState(1, "position", b"1")])]
    for number in range(BLOCKS):
        content = [message(number * 10 + seq, data=SECRET * 250) for seq in range(1, 11)]
        operation, block = append(1, number * 10 + 1, content)
        entries.append(log_entry(number + 2, [operation], [block]))
    for index, term, command, *_ in entries:
        data.log.add(b"\0" + bytes(command), index, term)
    data.log.add(b"\0" + SECRET, len(entries) + 1, 1)
    group = data.log.take()
    assert group is not None
    data.writer.submit(group, lambda _: None)
    data.store.apply(entries)


def readable(directory: Path) -> list[str]:
    """Return the names of the files that contain plaintext."""
    return [path.name for path in directory.rglob("*") if path.is_file() and SECRET in path.read_bytes()]


def content(loop: asyncio.AbstractEventLoop, directory: Path, key: str) -> tuple[str, list[LogEntry]]:
    """Return the store's digest and the entries that have not been applied yet."""
    data = opened(loop, directory, key)
    try:
        return digest(data.store), [entry for entry in data.log if entry[1] > data.store.last_applied()[0]]
    finally:
        data.close()


@pytest.mark.spec("O574", "O575", "O577")
def test_encrypting_reencrypting_and_decrypting_lose_nothing(loop: asyncio.AbstractEventLoop, tmp_path: Path) -> None:
    data = opened(loop, tmp_path)
    fill(data)
    data.close()
    before = content(loop, tmp_path, "")
    assert len(before[1]) == 1
    assert len(readable(tmp_path)) == 2
    done: list[tuple[int, int]] = []
    reencrypt(tmp_path, operator_key(), lambda *progress: done.append(progress))
    assert done[-1][0] == done[-1][1] > 0
    assert readable(tmp_path) == []
    first = (tmp_path / "store" / "data.mdb").read_bytes()
    reencrypt(tmp_path, operator_key())
    assert first != (tmp_path / "store" / "data.mdb").read_bytes()
    assert content(loop, tmp_path, "k") == before
    for wrong in (operator_key(b"wrong"), operator_key(b"wrong", must_encrypt=False)):
        with pytest.raises(EncryptionKeyError):
            reencrypt(tmp_path, wrong)
    reencrypt(tmp_path, operator_key(must_encrypt=False))
    assert content(loop, tmp_path, "") == before


@pytest.mark.parametrize("must_encrypt", [True, False])
def test_interrupted_reencryption_leaves_usable_data_and_can_be_finished(
    loop: asyncio.AbstractEventLoop, tmp_path: Path, must_encrypt: bool
) -> None:
    data = opened(loop, tmp_path, "" if must_encrypt else "k")
    fill(data)
    data.close()
    before = content(loop, tmp_path, "" if must_encrypt else "k")

    def interrupt(_done: int, _total: int) -> None:
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        reencrypt(tmp_path, operator_key(must_encrypt=must_encrypt), interrupt)
    assert content(loop, tmp_path, "k") == before
    reencrypt(tmp_path, operator_key(must_encrypt=must_encrypt))
    assert (readable(tmp_path) == []) == must_encrypt
    assert content(loop, tmp_path, "k" if must_encrypt else "") == before


@pytest.mark.spec("O1010")
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can create files for another user")
@pytest.mark.parametrize("command", ["compact", "encrypt", "interrupted"])
def test_rewrite_by_root_keeps_the_owner_and_mode(
    loop: asyncio.AbstractEventLoop, tmp_path: Path, command: str
) -> None:
    directory = tmp_path / "data"
    data = opened(loop, directory)
    fill(data)
    data.close()
    (directory / "jetstream").mkdir()
    foreign = tmp_path / "foreign"
    foreign.touch()
    (directory / "store" / "link").symlink_to(foreign)
    for path in (directory, *directory.rglob("*")):
        os.lchown(path, 1234, 4321)
    data_file = directory / "store" / "data.mdb"
    data_file.chmod(0o640)

    def interrupt(_done: int, _total: int) -> None:
        raise KeyboardInterrupt

    if command == "compact":
        compact_directory(directory, None, compress=True)
    elif command == "encrypt":
        reencrypt(directory, operator_key())
    else:
        with pytest.raises(KeyboardInterrupt):
            reencrypt(directory, operator_key(), interrupt)

    assert [path for path in directory.rglob("*") if (path.lstat().st_uid, path.lstat().st_gid) != (1234, 4321)] == []
    assert data_file.stat().st_mode & 0o777 == 0o640
    assert foreign.stat().st_uid == 0


@pytest.mark.spec("O660")
def test_dry_run_of_a_restore_needs_the_key(loop: asyncio.AbstractEventLoop, tmp_path: Path) -> None:
    data = opened(loop, tmp_path / "data", "k")
    fill(data)
    data.close()
    file, target = tmp_path / "backup", tmp_path / "restored"
    paths = find_data_paths(tmp_path / "data")
    write_backup(paths.store, paths, file, Notes(created=current_timestamp()))

    for wrong in (None, operator_key(b"wrong")):
        with pytest.raises(EncryptionKeyError):
            restore(file, target, None, wrong, dry_run=True)
    assert restore(file, target, None, operator_key(), dry_run=True).messages > 0
    assert not target.exists()


@pytest.mark.slow
def test_unused_database_wrong_key_and_decryption_of_a_clustered_one_are_refused() -> None:
    source = created("postgres")
    options = SqlOptions(driver="postgres", source=SecretStr(source))
    with pytest.raises(DataError, match="has not been used by this server yet: start the server on it"):
        reencrypt_database(options, operator_key())
    tables = Tables("postgres", source)
    with opened_store(tables) as (store, _):
        store.apply([no_op(1)])
    database = tables.connect()
    with database.transaction() as connection:
        ((content,),) = connection.rows("SELECT proto FROM ServerInfo")
        info = ServerInfo.FromString(cast("bytes", content))
        info.position.is_clustered = True
        connection.execute("UPDATE ServerInfo SET proto=%s", (info.SerializeToString(),))
    database.close()
    assert reencrypt_database(options, operator_key()).cipher == "AES"
    with pytest.raises(EncryptionKeyError):
        reencrypt_database(options, operator_key(b"wrong"), dry_run=True)
    reencrypt_database(options, operator_key(), dry_run=True)
    with pytest.raises(DataError, match="belongs to a clustered node, whose log is also encrypted"):
        reencrypt_database(options, operator_key(must_encrypt=False))


def test_next_start_removes_the_copy_left_by_a_killed_command(loop: asyncio.AbstractEventLoop, tmp_path: Path) -> None:
    opened(loop, tmp_path).close()
    copy = tmp_path / "store" / COMPACT_FILE
    copy.write_bytes(SECRET)
    opened(loop, tmp_path).close()
    assert not copy.exists()


def test_directory_without_data_is_refused(loop: asyncio.AbstractEventLoop, tmp_path: Path) -> None:
    opened(loop, tmp_path).close()
    with pytest.raises(DataError, match="contains no data yet"):
        reencrypt(tmp_path, operator_key())


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.parametrize(("old_key", "new_key"), [("", "k"), ("k", "k"), ("k", ""), ("", "")])
def test_rewrite_that_is_killed_at_any_fsync_loses_nothing_and_can_be_repeated(
    loop: asyncio.AbstractEventLoop, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, old_key: str, new_key: str
) -> None:
    # The directory is copied and opened many times, so its files are small and not fsynced.
    monkeypatch.setattr(os, "fsync", lambda _descriptor: None)
    monkeypatch.setattr("raft.journal.files.segment_bytes_for", lambda _volume: SEGMENT_MIN_BYTES)
    monkeypatch.setattr(f"{__name__}.BLOCKS", 2)
    directory = tmp_path / "data"
    data = opened(loop, directory, old_key)
    fill(data)
    data.close()
    before = content(loop, directory, old_key)
    block = Path("jetstream/jetstream/$G/streams/s/msgs/1.blk")
    (directory / block).parent.mkdir(parents=True)
    (directory / block).write_bytes(SECRET)
    (directory / block.parent.with_name("meta.inf")).write_text("{}")
    reencrypt_streams(directory / "jetstream", operator_key(must_encrypt=bool(old_key)))
    crashes: list[Path] = []

    def files_in(path: Path) -> dict[Path, bytes]:
        return {file.relative_to(path): file.read_bytes() for file in path.rglob("*") if file.is_file()}

    def copy_files(*_arguments: int) -> None:
        if not crashes or files_in(crashes[-1]) != files_in(directory):
            crashes.append(shutil.copytree(directory, tmp_path / str(len(crashes))))

    def rewrite(path: Path, on_progress: Callable[[int, int], None]) -> None:
        if old_key or new_key:
            reencrypt(path, operator_key(must_encrypt=bool(new_key)), on_progress)
        else:
            compact_directory(path, None, on_progress, compress=True)

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", copy_files)
        rewrite(directory, copy_files)  # LMDB's commits bypass `os.fsync`, but its steps report progress

    assert len(crashes) > 5
    for crash in crashes:
        assert content(loop, crash, old_key or new_key) == before
        rewrite(crash, lambda _done, _total: None)
        assert content(loop, crash, new_key) == before
        if new_key:
            assert readable(crash) == []
            reencrypt_streams(crash / "jetstream", operator_key(must_encrypt=False))
        assert (crash / block).read_bytes() == SECRET
