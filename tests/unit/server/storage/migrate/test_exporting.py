"""What an export writes for nodes with older directories, and for connected clients."""

import logging
import zlib
from dataclasses import replace

import pytest

from server.errors import DataError
from server.storage.migrate import exporting
from server.storage.migrate.exporting import ExportOptions, export_data
from server.storage.migrate.importing import import_data
from server.storage.migrate.source import ReadOptions, opened
from store.entries.message import timestamp_ns
from store.entries.operations import ConnectClient
from store.original.bolt import BoltFile
from store.original.original_pb2 import RaftSnapshot
from store.original.record import read_record
from store.original.slice_index import ENTRY
from store.original.target import apply_all
from tests.support.original.store import OriginalStore, message

NODES = ExportOptions(node_ids=("a", "b", "c"))


def imported(source, target, log_path=None):
    import_data(opened(source, ReadOptions(log_path=log_path)), target, None, lambda _done, _total: None)
    return [(target, None)]


def read(directory, log_path=None):
    with opened(directory, ReadOptions(log_path=log_path)) as source:
        return source


def change_state(monkeypatch, change):
    """Call `change` with the state of the store that is about to be exported."""
    open_copy = exporting.open_copy

    def changed(*arguments):
        copy = open_copy(*arguments)
        change(copy.thing.state)
        return copy

    monkeypatch.setattr(exporting, "open_copy", changed)


@pytest.mark.spec("O806")
def test_each_export_has_a_higher_term_and_index_even_if_the_clock_goes_back(tmp_path, monkeypatch):
    OriginalStore(tmp_path / "old").channel("foo").slice(1, seqs=range(1, 4))
    source, log_path, earlier = tmp_path / "old", None, 10**12
    for number, now_s in enumerate((1_800_000_000, 1_700_000_000, 0)):
        monkeypatch.setattr(exporting, "now_ns", lambda now_s=now_s: now_s * 10**9)
        export_data(imported(source, tmp_path / f"new{number}", log_path), back := tmp_path / f"back{number}", NODES)
        source, log_path = back / "b/store", back / "b/log"
        end = read(source, log_path).log_end
        assert end.voters == ("a", "b", "c")
        assert end.term == end.index > earlier
        log, stored = BoltFile((log_path / "test-cluster/raft.log").read_bytes(), ""), end.index.to_bytes(8)
        assert dict(log.items(b"conf")) == {b"CurrentTerm": stored}
        assert dict(log.items(b"channels")) == {b"foo": stored}
        assert [key for key, _ in log.items(b"logs")] == [stored]
        (content,) = (path.read_bytes() for path in log_path.glob("*/snapshots/*/state.bin"))
        assert [channel.channel_id for channel in RaftSnapshot.FromString(content[4:]).channels] == [end.index]
        assert len(content) >= 1800
        earlier = end.index


@pytest.mark.spec("O806")
@pytest.mark.parametrize(("options", "count"), [(ExportOptions(), 4), (NODES, 9)])
def test_sequence_gaps_are_filled_only_in_a_clustered_export(tmp_path, options, count):
    OriginalStore(tmp_path / "old").channel("foo").slice(1, seqs=range(3, 5)).slice(2, seqs=range(10, 12))
    import_data(
        opened(tmp_path / "old", ReadOptions(is_salvaging=True)), tmp_path / "new", None, lambda _done, _total: None
    )
    report = export_data([(tmp_path / "new", None)], tmp_path / "back", options)
    files = tmp_path / "back" / ("a/store" if options.node_ids else "")
    assert sum(path.stat().st_size // 32 for path in files.glob("foo/*.idx")) == count
    assert any("lost messages 5 to 9" in change.what for change in report.changes) == bool(options.node_ids)


@pytest.mark.spec("O806")
@pytest.mark.parametrize(
    ("subject_id", "new_clients", "fields", "options", "expected_id", "kept"),
    [
        ("Xy12", "", {}, ExportOptions(), "Xy12", "12"),
        ("Xy12", "a", {}, ExportOptions(), "Xy12", "12"),
        ("Xy12", "ab", {}, ExportOptions(), "test-cluster", "ab"),
        ("Xy12", "a", {}, NODES, "test-cluster", "a"),
        ("Xy12", "a", {"imported_clients": 0}, ExportOptions(), "test-cluster", ""),
        ("test-cluster", "a", {}, ExportOptions(), "test-cluster", "12a"),
        ("test-cluster", "a", {"imported_clients": 0}, NODES, "test-cluster", "12a"),
        ("test-cluster", "a", {"restored_clients": 4}, ExportOptions(), "test-cluster", "a"),
    ],
)
def test_clients_that_the_original_could_not_serve_are_closed(
    tmp_path, monkeypatch, subject_id, new_clients, fields, options, expected_id, kept
):

    def change(state):
        apply_all(state, [ConnectClient(name, name.encode(), "hb", 1, 5, 3) for name in new_clients], (), 9, None)
        for name, value in fields.items():
            setattr(state, name, value)

    store = OriginalStore(tmp_path / "old", subject_id=subject_id)
    for name in "12":
        store.client(name, "hb", name.encode())
    channel = store.channel("foo").slice(1, seqs=range(1, 4))
    channel.subscription(1, "1", "inbox", durable="d").sent(1, 1, 2).acked(1, 1)
    channel.subscription(2, "left", "inbox", durable="d")  # the import registers this client temporarily
    change_state(monkeypatch, change)
    report = export_data(imported(tmp_path / "old", tmp_path / "new"), back := tmp_path / "back", options)
    found = read(back / "a/store", back / "a/log") if options.node_ids else read(back)
    assert (found.info.publish, found.info.close) == (f"_STAN.pub.{expected_id}", f"_STAN.close.{expected_id}")
    assert "".join(found.clients) == kept
    closed = [change.where for change in report.changes if "must connect again" in change.what]
    assert closed == [f'client "{name}"' for name in f"12{new_clients}" if name not in kept]
    (durable,) = (one for one in found.channels["foo"].subscriptions.values() if one.state.client_id == "1")
    assert (durable.pending, durable.state.is_closed) == ({2}, "1" not in kept)


@pytest.mark.spec("O806")
@pytest.mark.parametrize(("prefix", "expected"), [(None, "find.test-cluster"), ("other", "other.test-cluster")])
def test_the_discover_prefix_defaults_to_the_imported_one(tmp_path, monkeypatch, prefix, expected):

    def change(state):
        state.former_subjects = replace(state.former_subjects, connect="find.test-cluster")

    OriginalStore(tmp_path / "old")
    change_state(monkeypatch, change)
    export_data(imported(tmp_path / "old", tmp_path / "new"), tmp_path / "back", ExportOptions(discover_prefix=prefix))
    assert read(tmp_path / "back").info.discovery == expected


@pytest.mark.spec("O806")
def test_losses_are_reported_even_with_logging_disabled(tmp_path):
    OriginalStore(tmp_path / "old").channel("foo").slice(1, seqs=range(1, 4), data=b"vulnerable")
    nodes, file = imported(tmp_path / "old", tmp_path / "new"), tmp_path / "new/store/data.mdb"
    file.write_bytes(file.read_bytes().replace(b"vulnerable", b"VULNERABLE"))
    logging.disable()
    try:
        with pytest.raises(DataError, match="pass --drop-damaged"):
            export_data(nodes, tmp_path / "back", ExportOptions())
        report = export_data(nodes, tmp_path / "back", ExportOptions(is_salvaging=True))
    finally:
        logging.disable(logging.NOTSET)
    assert str(file) in report.losses[0]
    assert report.losses[1:] == ["messages 1 to 3 of channel foo are lost"]


@pytest.mark.spec("O806")
def test_every_node_gets_all_messages_and_a_valid_index_across_files(tmp_path, monkeypatch):
    monkeypatch.setattr(exporting, "RUN_MESSAGES", 7)
    monkeypatch.setattr(exporting, "SLICE_BYTES", 1000)
    OriginalStore(tmp_path / "old").channel("foo").slice(1, seqs=range(100, 200))
    export_data(imported(tmp_path / "old", tmp_path / "new"), tmp_path / "back", NODES)
    for node_id in NODES.node_ids:
        paths = sorted((tmp_path / "back" / node_id / "store/foo").glob("*.idx"))
        found = {}
        for path in paths:
            data = path.with_suffix(".dat").read_bytes()
            for seq, offset, time_ns, size, checksum in ENTRY.iter_unpack(path.read_bytes()[4:]):
                found[seq] = read_record(data, offset, "", zlib.crc32, is_typed=False).payload
                assert (time_ns, size) == (timestamp_ns(found[seq]), len(found[seq]))
                assert checksum == zlib.crc32(ENTRY.pack(seq, offset, time_ns, size, 0)[:-4])
        assert len(paths) > 1
        assert found == {seq: message(seq, "foo") for seq in range(100, 200)}
