"""Damage to any page of a standalone store: what a repair or a backup saves, and that it lists the rest."""

import asyncio
import errno
import mmap
import os
import random
import re
import shutil
from contextlib import closing, contextmanager
from dataclasses import dataclass
from io import FileIO
from pathlib import Path
from types import SimpleNamespace

import pytest

from raft.membership import decode_configuration
from server.config.models.encryption import EncryptionOptions
from server.config.models.file_store import FileOptions
from server.config.models.model import Options
from server.protocol.stan_pb2 import MsgProto
from server.storage.backup.salvage import back_up_survivor
from server.storage.migrate.exporting import ExportOptions, export_data
from server.storage.opening import open_data
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.entries.operations import CreateChannel, DeleteChannel, Expire, InitCluster, SetExtensionState
from store.errors import CorruptionError
from store.lmdb import layout, records
from store.lmdb.environment import read_meta
from store.lmdb.pages import DATABASE_RECORD
from store.lmdb.reading.check import check_file
from store.lmdb.repair import salvage, store_repair
from tests.support.tiers import full
from tests.unit.store.builders import START_NS, UNLIMITED, LogEntry, append, connect, log_entry, subscribe

pytestmark = pytest.mark.slow

PAGE = mmap.PAGESIZE
CHANNELS = 60
LOST = re.compile(r"messages (\d+) to (\d+) of channel (\S+) are lost")


@dataclass
class Node:
    """A stopped server, with an intact copy of its directory and the messages in that."""

    directory: Path
    is_encrypted: bool
    is_compressing: bool = False
    published: dict = None

    @property
    def file(self):
        return self.directory / "store" / "data.mdb"

    def key(self):
        return OperatorKey(b"k", cipher=Cipher.AES, must_encrypt=None) if self.is_encrypted else None

    @contextmanager
    def started(self, *, repairs=False):
        fields = {"encryption": EncryptionOptions.from_fields({"key": "k"}, {})} if self.is_encrypted else {}
        file = FileOptions(truncate_bad_eof=repairs, compress=self.is_compressing and not repairs)
        options = Options(store="FILE", dir=str(self.directory), file=file, **fields)
        with (
            closing(asyncio.new_event_loop()) as loop,
            closing(open_data(options, loop=loop, on_durable=lambda _: None, on_fatal=lambda _: None)) as data,
        ):
            for command, index, term in data.log:
                if index > data.store.last_applied()[0]:
                    data.store.apply([LogEntry(index, term, memoryview(command)[1:])])
            yield data

    def reset(self):
        shutil.rmtree(self.directory)
        shutil.copytree(self.directory.with_name("intact"), self.directory)

    def overwrite(self, page, data=bytes(PAGE)):
        with self.file.open("r+b") as file:
            file.seek(page * PAGE)
            file.write(data)

    def pages(self):
        """Return the root page of each database, and the leaf page and the node of each record."""
        with FileIO(self.file) as file:
            survey = salvage.survey_file(file, "", pytest.fail)
            commit = max(map(survey.file.commit, (0, 1)))
            databases = [*survey.items(b"main"), (b"main", commit.main), (b"free", commit.free_list)]
            roots = {name: DATABASE_RECORD.unpack(record)[-1] for name, record in databases}
            leaves = [page for name in (layout.META, layout.MESSAGES) for page in survey.tables[name].leaves.values()]
            parsed = {page: survey.file.parse(page, is_free_list=False)[1] for page in leaves}
            return roots, {node.key: (page, node) for page, nodes in parsed.items() for node in nodes}

    def repair(self, caplog):
        """Start with the repair option, check that every loss is listed, and return the lost messages."""
        caplog.clear()
        with self.started(repairs=True) as data:
            found = read_all(data.store)
        state = check_file(self.file).state
        assert records.may_have_compressed(read_meta(self.file.parent, layout.FORMAT_KEY)) == self.is_compressing
        assert found.items() <= self.published.items()
        lost = self.published.keys() - found.keys()
        ranges = LOST.findall(caplog.text)
        assert lost == {(name, seq) for first, last, name in ranges for seq in range(int(first), int(last) + 1)}
        assert all(seq <= state.channels[name].last_seq for name, seq in self.published)
        assert "empty" in state.channels or "their sequences start at 1" in caplog.text
        assert len(state.subscriptions) == 2 or "all clients are closed" in caplog.text
        return lost


def read_all(store):
    found = {}
    for name, channel in store.state.channels.items():
        seq = channel.first_seq
        while seq <= channel.last_seq:
            seq, content = store.reads.read_messages(channel, seq, 64, 1 << 20)
            found.update({(name, number): bytes(one) for number, one in enumerate(content, seq)})
            seq += len(content)
    return found


def populate(data):
    """Write trees with branches, and leave outdated messages in free pages. The journal is trimmed."""

    def commit(operations, blocks=()):
        entry = log_entry(data.store.last_applied()[0] + 1, operations, blocks)
        data.log.add(b"\0" + bytes(entry.data), entry.index, entry.term)
        data.store.apply([entry])

    def publish(channel_id, count, size):
        channel = data.store.state.channels_by_id[channel_id]
        seqs = range(channel.last_seq + 1, channel.last_seq + 1 + count)
        payload = bytes([channel_id]) * size
        content = [MsgProto(sequence=seq, subject=channel.name, data=payload, timestamp=START_NS + seq) for seq in seqs]
        operation, block = append(channel_id, seqs.start, [one.SerializeToString() for one in content])
        commit([operation], [block])

    commit([InitCluster("test-cluster", "t"), CreateChannel(1, "c2", UNLIMITED)])
    publish(1, 10, 850)
    data.store.flush()
    commit([DeleteChannel(1)])
    for number in range(2, CHANNELS):
        commit([CreateChannel(number, f"c{number}", UNLIMITED), SetExtensionState(number, "k", bytes(80))])
        if number > 3:
            publish(number, 1, 40)
    commit([CreateChannel(CHANNELS, "empty", UNLIMITED), connect("me")])
    commit([subscribe(1, channel_id=2, durable="d"), subscribe(2, channel_id=2, queue_group="g")])
    for _ in range(3):
        publish(2, 10, 850)
        publish(3, 10, 850)
        data.store.flush()
    commit([Expire(3, 11)])
    data.store.flush()
    for _ in range(4):
        publish(2, 1, 10)
    data.log.trim(data.store.last_applied()[0])
    data.writer.submit(data.log.take(), lambda _: None)


@pytest.fixture(params=["plain", "encrypted"])
def node(request, tmp_path):
    node = Node(tmp_path / "data", "encrypted" in request.param, "compressed" in request.param)
    with node.started() as data:
        populate(data)
        node.published = read_all(data.store)
    shutil.copytree(node.directory, tmp_path / "intact")
    return node


@pytest.mark.spec("O556", "O1003")
@pytest.mark.parametrize(
    "node", [*full(["plain"]), "encrypted", "compressed", *full(["compressed and encrypted"])], indirect=True
)
def test_any_damaged_page_costs_only_the_messages_in_it(node, caplog):
    _, nodes = node.pages()
    for page in range(node.file.stat().st_size // PAGE):
        node.reset()
        content = node.file.read_bytes()[page * PAGE :][:PAGE]
        node.overwrite(page, bytes(PAGE) if page % 2 == node.is_encrypted else random.Random(page).randbytes(PAGE))
        if node.is_encrypted and nodes[layout.KEYS_KEY][1].data not in node.file.read_bytes():
            with pytest.raises(CorruptionError, match="data keys"):
                node.repair(caplog)
            continue
        lost = node.repair(caplog)
        large = {name for name in lost if len(node.published[name]) > 850}
        if any(one.page and one.page <= page < one.page + -(-one.size // PAGE) for _, one in nodes.values()):
            assert len(lost) == 10, page
        elif any(leaf == page for leaf, _ in nodes.values()):
            assert not large, page
            assert node.is_encrypted or all(node.published[name] in content for name in lost)
        else:
            assert not lost, page


@pytest.mark.spec("O556")
def test_identity_and_data_keys_survive_a_damaged_header_of_their_page(node, caplog):
    node.overwrite(node.pages()[1][layout.IDENTITY_KEY][0], bytes(16))
    assert not node.repair(caplog)


@pytest.mark.spec("O556")
def test_server_that_lost_its_cluster_record_can_still_elect_itself(node, caplog):
    record = node.pages()[1][layout.CLUSTER_KEY][1].data
    node.file.write_bytes(node.file.read_bytes().replace(record, bytes(len(record))))
    assert not node.repair(caplog)
    checked = check_file(node.file)
    assert decode_configuration(checked.state.configuration).node_ids == (checked.identity.node_id,)
    assert checked.state.next_channel_id == CHANNELS + 1


@pytest.mark.spec("O556")
def test_leaves_are_not_adopted_without_the_free_list(node, caplog):
    """They cannot be told from outdated ones."""
    roots, _ = node.pages()
    node.overwrite(roots[b"free"])
    node.overwrite(roots[layout.MESSAGES])
    assert node.repair(caplog) == node.published.keys()


@pytest.mark.spec("O556")
def test_truncated_file_is_repaired(node, caplog):
    os.truncate(node.file, node.file.stat().st_size - PAGE - 100)
    assert len(node.repair(caplog)) < len(node.published)


@pytest.mark.spec("O557", "O806")
@pytest.mark.parametrize("name", [b"main", layout.MESSAGES])
def test_backup_and_export_save_all_messages_below_a_lost_root(node, tmp_path, name):
    node.overwrite(node.pages()[0][name])
    before = node.file.read_bytes()
    backup = back_up_survivor(node.directory, tmp_path / "backup", operator_key=node.key())
    options = ExportOptions(operator_key=node.key(), is_salvaging=True)
    export = export_data([(node.directory, None)], tmp_path / "export", options)
    assert backup.messages == export.messages == len(node.published)
    assert backup.losses == export.losses
    assert str(node.file) in str(backup.losses)
    assert node.file.read_bytes() == before


@pytest.mark.spec("O556", "O557")
def test_bad_sector_costs_one_block(node, tmp_path, caplog, monkeypatch):
    offset = (node.pages()[1][layout.MESSAGE_KEY.pack(2, 11)][1].page + 1) * PAGE

    class BadDisk(FileIO):
        def readinto(self, buffer):
            if Path(self.name) == node.file and self.tell() <= offset < self.tell() + len(buffer):
                raise OSError(errno.EIO, "Input/output error")
            return super().readinto(buffer)

    monkeypatch.setattr(salvage, "FileIO", BadDisk)
    backup = back_up_survivor(node.directory, tmp_path / "backup", operator_key=node.key())
    assert LOST.findall(str(backup.losses)) == [("11", "20", "c2")]
    assert node.repair(caplog) == {("c2", seq) for seq in range(11, 21)}


@pytest.mark.spec("O556")
def test_repair_without_disk_space_changes_nothing_and_can_be_repeated(node, caplog, monkeypatch):
    node.overwrite(node.pages()[0][layout.MESSAGES])
    before = node.file.read_bytes()
    with monkeypatch.context() as patch:
        patch.setattr("store.files.room.read_volume", lambda _: SimpleNamespace(free_bytes=1000))
        with pytest.raises(store_repair.NoSpaceError, match=r"missing\): enlarge the volume"):
            node.repair(caplog)
    assert node.file.read_bytes() == before
    node.file.with_name("compact.mdb").write_bytes(b"left by a crash")
    assert not node.repair(caplog)


@pytest.mark.spec("O556")
def test_repair_that_was_interrupted_before_the_journal_can_be_repeated(node, caplog):
    node.overwrite(node.pages()[0][b"main"])
    store_repair.repair_store(node.file.parent, node.key())
    assert not node.repair(caplog)
    assert "searching the journal" in caplog.text
