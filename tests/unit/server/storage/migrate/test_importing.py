"""A directory of the original is imported completely, despite interruptions."""

import fcntl
import json
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from server.config.models.cluster import ClusterOptions
from server.errors import DataError
from server.storage.migrate.importing import PROGRESS_FILE, examine, import_data
from server.storage.migrate.source import ReadOptions, opened
from server.storage.new_directory import Clustered
from store.errors import CorruptionError
from tests.support.original.store import OriginalStore, message, record
from tests.support.stores.imported_data import QUIET, imported

DEADLINE_S = 60


def snapshot(directory):
    """Return everything in a directory, with its timestamps."""
    return {path: (path.stat().st_mtime_ns, path.is_file() and path.read_bytes()) for path in directory.rglob("*")}


@pytest.fixture
def original(tmp_path):
    """Create three channels: one with two slices and a truncated index, one empty, one whose messages were removed."""
    store = OriginalStore(tmp_path / "old", subject_id="Xy12").client("me")
    store.channel("orders.new").slice(3, seqs=range(11, 2011)).slice(10, seqs=range(2011, 2020), data=b"")
    with (tmp_path / "old" / "orders.new" / "msgs.3.idx").open("r+b") as index:
        index.truncate(50)
    store.channel("empty").slice(1)
    store.channel("gone").subscription(1, "me", "in", durable="d", last_sent=77)
    return store


@pytest.mark.spec("O530")
def test_channel_that_cannot_be_examined_is_not_left_out(original):
    """Root can read everything, so the test provokes the error with a name that is too long."""
    (original.directory / "linked").symlink_to("x" * 300)
    with pytest.raises((OSError, DataError), match="linked"):
        examine(opened(original.directory, ReadOptions()), QUIET)


@pytest.mark.spec("O530")
def test_import_is_complete_and_leaves_the_source_unchanged(original, tmp_path):
    before = snapshot(original.directory)
    report = import_data(opened(original.directory, ReadOptions()), tmp_path / "new", None, QUIET)
    assert snapshot(original.directory) == before
    state, messages = imported(tmp_path / "new")
    expected = {seq: message(seq, "orders.new", b"data" if seq < 2011 else b"") for seq in range(11, 2020)}
    assert messages == {"orders.new": expected, "empty": {}, "gone": {}}
    assert {name: channel.last_seq for name, channel in state.channels.items()} == {
        "orders.new": 2019,
        "empty": 0,
        "gone": 77,
    }
    assert state.former_subjects.publish_prefix == "_STAN.pub.Xy12"
    assert (report.messages, report.changes, report.losses) == (2009, [], [])
    assert sorted(path.name for path in tmp_path.iterdir()) == ["new", "old"]


def test_dry_run_gives_the_same_report_and_writes_nothing(original, tmp_path):
    (original.directory / "orders.new" / "msgs.1.dat.bak").touch()
    (original.directory / "lost+found").mkdir()
    dry = examine(opened(original.directory, ReadOptions()), QUIET)
    assert [path.name for path in tmp_path.iterdir()] == ["old"]
    assert [Path(change.where).name for change in dry.changes] == ["lost+found", "msgs.1.dat.bak"]
    report = import_data(opened(original.directory, ReadOptions()), tmp_path / "new", None, QUIET)
    assert (report.channels, report.changes, report.clients) == (dry.channels, dry.changes, dry.clients)


@pytest.mark.spec("O416")
def test_import_can_create_the_first_node_of_a_cluster(original, tmp_path):
    log = tmp_path / "log"
    report = import_data(
        opened(original.directory, ReadOptions()), tmp_path / "new", Clustered(node_id="a", log_path=str(log)), QUIET
    )
    assert (report.node_id, report.log_path) == ("a", str(log))
    _, messages = imported(tmp_path / "new", cluster=ClusterOptions(node_id="a", log_path=str(log)))
    assert len(messages["orders.new"]) == 2009


@pytest.mark.parametrize("lock", [fcntl.flock, fcntl.lockf])
def test_locked_store_is_refused(original, tmp_path, lock):
    program = (
        f"import fcntl, sys; file = open(sys.argv[1], 'r+'); fcntl.{lock.__name__}(file, "
        "fcntl.LOCK_EX); print(); input()"
    )
    path = original.directory / ".rootdir.lck"
    command = [sys.executable, "-c", program, path]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        server.stdout.readline()
        with pytest.raises(DataError, match="is in use by a running server: stop it first"):
            import_data(opened(original.directory, ReadOptions()), tmp_path / "new", None, QUIET)
        server.communicate(b"\n", timeout=DEADLINE_S)
    import_data(opened(original.directory, ReadOptions()), tmp_path / "new", None, QUIET)


def test_store_modified_during_the_import_is_refused(original, tmp_path):

    def publish(_done, _total):
        original.channel("orders.new").slice(10, seqs=range(2020, 2021))

    with pytest.raises(
        DataError, match="is in use by a running server, which modified it during the import: stop it first"
    ):
        import_data(opened(original.directory, ReadOptions()), tmp_path / "new", None, publish)
    assert not (tmp_path / "new").exists()
    import_data(opened(original.directory, ReadOptions()), tmp_path / "new", None, QUIET)
    assert 2020 in imported(tmp_path / "new")[1]["orders.new"]


def test_invalid_source_or_target_is_refused(original, tmp_path):
    import_data(opened(original.directory, ReadOptions()), tmp_path / "new", None, QUIET)
    with pytest.raises(DataError, match="expected an empty or nonexistent directory, found"):
        import_data(opened(original.directory, ReadOptions()), tmp_path / "new", None, QUIET)
    with pytest.raises(DataError, match="found this server's own format, which needs no import"):
        examine(opened(tmp_path / "new", ReadOptions()), QUIET)
    with pytest.raises(DataError, match="found no server"):
        examine(opened(tmp_path, ReadOptions()), QUIET)
    with pytest.raises(DataError, match="is inside the source directory"):
        import_data(opened(original.directory, ReadOptions()), original.directory / "new", None, QUIET)


@pytest.mark.spec("O534", "O556")
def test_corruption_is_refused_unless_salvaging(original, tmp_path):
    with (original.directory / "orders.new" / "msgs.10.dat").open("r+b") as file:
        file.truncate(file.seek(-1, os.SEEK_END))
    with (original.directory / "gone" / "subs.dat").open("ab") as file:
        file.write(b"x")
    with pytest.raises(CorruptionError, match=r"gone/subs.dat, byte \d+ is damaged"):
        import_data(opened(original.directory, ReadOptions()), tmp_path / "new", None, QUIET)
    report = import_data(opened(original.directory, ReadOptions(is_salvaging=True)), tmp_path / "new", None, QUIET)
    assert [Path(loss.where.split(",")[0]).name for loss in report.losses] == ["subs.dat", "msgs.10.dat"]
    state, messages = imported(tmp_path / "new")
    assert (len(messages["orders.new"]), len(state.subscriptions)) == (2008, 1)


def test_unindexed_data_of_a_killed_server_is_skipped_and_is_not_a_loss(tmp_path):
    channel = OriginalStore(tmp_path / "old").channel("foo").slice(1, seqs=range(1, 9))
    channel.unindexed(1, record(message(9, "foo", b"never acknowledged")) + bytes(100))
    channel.slice(1, seqs=range(9, 12)).unindexed(1, record(b"torn")[:-1])
    report = import_data(opened(tmp_path / "old", ReadOptions()), tmp_path / "new", None, QUIET)
    assert report.losses == []
    assert [change.where.rpartition("/")[2].partition(",")[0] for change in report.changes] == ["msgs.1.dat"] * 2
    assert imported(tmp_path / "new")[1]["foo"] == {seq: message(seq, "foo") for seq in range(1, 12)}


@pytest.mark.spec("B204")
def test_missing_messages_are_reported_and_skipped_when_salvaging(tmp_path):
    channel = OriginalStore(tmp_path / "old").channel("foo").slice(1, seqs=range(1, 3)).slice(3, seqs=range(5, 7))
    channel.subscription(1, "me", "in", durable="d", last_sent=8)
    with pytest.raises(CorruptionError, match="a message with sequence 3, found a gap from 3 to 4"):
        examine(opened(tmp_path / "old", ReadOptions()), QUIET)
    report = import_data(opened(tmp_path / "old", ReadOptions(is_salvaging=True)), tmp_path / "new", None, QUIET)
    assert [loss.what for loss in report.losses] == [
        f'messages {lost} of channel "foo": subscriptions skip them' for lost in ("3 to 4", "7 to 8")
    ]
    state, messages = imported(tmp_path / "new")
    assert messages["foo"] == {seq: message(seq, "foo") for seq in (1, 2, 5, 6)}
    assert state.channels["foo"].last_seq == 8


@pytest.mark.slow
def test_killed_import_resumes(tmp_path):
    channel = OriginalStore(tmp_path / "old").channel("foo")
    channel.slice(1, seqs=range(1, 6001), data=bytes(8000)).slice(2, seqs=range(6001, 12_001), data=bytes(8000))
    staging = tmp_path / ".new.importing"
    command = [
        sys.executable,
        "-P",
        "-m",
        "server",
        "import",
        "stan-file",
        str(tmp_path / "old"),
        "--dir",
        str(tmp_path / "new"),
    ]
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[5])}
    with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL) as process:
        deadline = time.monotonic() + DEADLINE_S
        data = staging / "store" / "data.mdb"
        while not data.exists() or data.stat().st_size < 20_000_000:
            assert process.poll() is None
            assert time.monotonic() < deadline
        process.kill()
    assert process.returncode == -signal.SIGKILL
    begun = json.loads((staging / PROGRESS_FILE).read_bytes())
    written = data.stat().st_ino
    report = import_data(opened(tmp_path / "old", ReadOptions()), tmp_path / "new", None, QUIET)
    assert (report.node_id, report.messages) == (begun["node_id"], 12_000)
    assert (tmp_path / "new" / "store" / "data.mdb").stat().st_ino == written
    assert sorted(path.name for path in tmp_path.iterdir()) == ["new", "old"]
    _, messages = imported(tmp_path / "new")
    assert messages["foo"] == {seq: message(seq, "foo", bytes(8000)) for seq in range(1, 12_001)}


@pytest.mark.parametrize("progress", ['{"source": "other"}', "", "\0" * 9], ids=["other", "empty", "zeros"])
def test_leftovers_of_an_import_from_another_source_are_discarded(original, tmp_path, progress):
    staging = tmp_path / ".new.importing"
    (staging / "store").mkdir(parents=True)
    (staging / "store" / "data.mdb").write_bytes(b"of another one")
    (staging / PROGRESS_FILE).write_text(progress)
    assert import_data(opened(original.directory, ReadOptions()), tmp_path / "new", None, QUIET).messages == 2009


@pytest.mark.spec("B65")
@pytest.mark.linux
def test_non_utf8_names_are_left_out_and_reported(tmp_path, capsys):
    store = OriginalStore(tmp_path / "old").client("me")
    store.channel("caf\udce9").slice(1, seqs=range(1, 4)).subscription(1, "me", "in", durable="d")
    reply = message(4, "foo", reply="caf\udce9")
    channel = store.channel("foo").slice(1, *(message(seq, "foo") for seq in range(1, 4)), reply)
    channel.subscription(1, "me", "a", durable="caf\udce9", last_sent=2).sent(1, 3).acked(1, 1)
    channel.subscription(2, "me", "b", durable="café", last_sent=2)
    channel.subscription(3, "me", "c", group="d:\udcff", is_durable=True)
    report = import_data(opened(store.directory, ReadOptions()), tmp_path / "new", None, QUIET)
    why = "its name is not valid UTF-8, which this server requires"
    assert [(loss.where, loss.what) for loss in report.losses] == [
        (str(store.directory), f'channel "caf\\xe9" with 100 bytes of messages: {why}')
    ]
    assert [(change.where, change.what) for change in report.changes] == [
        ('channel "foo", subscription 1, client "me", durable "caf\\xe9"', f"dropped: {why}"),
        ('channel "foo", subscription 3, client "me", queue group "d:\\xff"', f"dropped: {why}"),
    ]
    state, messages = imported(tmp_path / "new")
    assert messages == {"foo": {seq: message(seq, "foo") for seq in range(1, 4)} | {4: reply}}
    assert [name for _, _, name in state.durables] == ["café"]
    assert not state.groups
