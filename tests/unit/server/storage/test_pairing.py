"""A command that rewrites a copied or moved data directory leaves the node that it came from unchanged."""

import asyncio
import os
import shutil
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path

import pytest

from raft.errors import JournalInUseError
from raft.journal.files import open_journal
from raft.journal.identity import read_identity
from server.config.cluster import ClusterOptions
from server.config.encryption import EncryptionOptions
from server.config.model import Options
from server.errors import DataError
from server.storage.backup.restore import restore
from server.storage.new_directory import Clustered
from server.storage.opening import open_data
from server.storage.pairing import DATA_PATH_FILE
from tests.support.admin_process import in_process
from tests.support.server_process import ServerProcess
from tests.unit.server.storage.backup.backups import make_backup

COMMANDS = ["compact", "encrypt --encryption_key k"]


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    return make_backup(tmp_path_factory.mktemp("backup"), version=2)


@pytest.fixture(params=["this release", "earlier release"])
def running(request, backup, tmp_path, monkeypatch):
    """Create a node in the directory `node`, and return a context manager that keeps its data open."""

    @contextmanager
    def opened():
        with started("node/store", ClusterOptions(log_path="node/log")):
            if request.param == "earlier release":
                Path("node/log/test-cluster", DATA_PATH_FILE).unlink()
                Path("node/store/store", DATA_PATH_FILE).unlink(missing_ok=True)
            yield

    monkeypatch.chdir(tmp_path)
    restore(backup, Path("node/store"), Clustered(log_path="node/log"))
    with opened():
        pass
    return opened


@contextmanager
def started(directory, cluster=None, **settings):
    options = Options(store="FILE", dir=directory, cluster=cluster, **settings)
    with (
        closing(asyncio.new_event_loop()) as loop,
        closing(open_data(options, loop=loop, on_durable=lambda _: None, on_fatal=lambda _: None)) as data,
    ):
        yield data


def admin(line):
    return in_process(*line.split())


def files(directory):
    return {file: file.read_bytes() for file in Path(directory).rglob("*") if file.is_file()}


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.spec("O1075")
def test_copy_of_a_stopped_node_is_rewritten_only_with_its_own_log(running, command):
    shutil.copytree("node", "copy")
    before = files("node")
    assert "may be a copy" in admin(f"{command} --dir copy/store").err
    assert admin(f"{command} --dir copy/store --log-path copy/log").status == 0
    assert files("node") == before


@pytest.mark.parametrize("is_running", [False, True])
@pytest.mark.parametrize("copy", ["node/store.bak", "far/away/store"])
@pytest.mark.spec("O1075")
def test_copy_of_the_store_alone_is_refused(running, copy, is_running):
    shutil.copytree("node/store", copy)
    with running() if is_running else nullcontext():
        assert "may be a copy" in admin(f"compact --dir {copy}").err


@pytest.mark.spec("O1076")
def test_journal_of_a_running_node_is_refused_even_if_it_is_named(running):
    shutil.copytree("node", "copy")
    with running():
        assert "in use" in admin("encrypt --encryption_key k --dir copy/store --log-path node/log").err
    assert admin("verify node/store").status == 0  # it needs no key


@pytest.mark.parametrize(("option", "error"), [("", "may be a copy"), ("--log-path node/log", "does not belong")])
@pytest.mark.spec("O1076")
def test_directory_that_was_moved_away_leaves_its_successor_unchanged(running, backup, option, error):
    Path("node").rename("old")
    restore(backup, Path("node/store"), Clustered(log_path="node/log"))
    before = files("node")
    assert error in admin(f"compact --dir old/store {option}").err
    assert files("node") == before


@pytest.mark.spec("O1075")
def test_store_at_another_path_still_finds_its_journal(running):
    Path("mnt").mkdir()
    Path("node/store").rename("mnt/volume")
    assert admin("compact --dir mnt/volume").status == 0


@pytest.mark.spec("O1075")
def test_safety_copies_do_not_stop_the_rewrite_of_the_node(running):
    shutil.copytree("node", "node.bak")
    shutil.copytree("node/store", "node/store.bak")
    copied, record = Path("node/store.bak/cluster.json"), Path("node/store/cluster.json")
    while copied.stat().st_ctime_ns == record.stat().st_ctime_ns:  # file times are coarse
        copied.touch()
    assert admin("compact --dir node/store").status == 0


@pytest.mark.spec("O1079")
def test_standalone_server_refuses_a_copy_and_starts_on_its_source(running):
    shutil.copytree("node", "copy")
    before = files("node")
    with pytest.raises(DataError, match="may be a copy"), started("copy/store"):
        pass
    assert files("node") == before

    with started("copy/store", ClusterOptions(log_path="copy/log")):  # as the error advises
        pass
    for name in ("copy", "node"):
        with started(f"{name}/store") as data:
            assert data.journal_directory.samefile(f"{name}/log/test-cluster")


@pytest.mark.spec("O1079")
def test_standalone_server_starts_on_a_store_that_was_moved_to_another_disk(running):
    shutil.copytree("node/store", "other/disk/store")
    shutil.rmtree("node/store")
    with started("other/disk/store") as data:
        assert data.journal_directory.samefile("node/log/test-cluster")


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("link", [os.link, os.symlink])
@pytest.mark.spec("O1080")
def test_rewrite_of_linked_files_leaves_their_source_unchanged(running, command, link):
    shutil.copytree(Path("node").absolute(), "copy", copy_function=link)
    before = files("node")
    assert admin(f"{command} --dir copy/store --log-path copy/log").status == 0
    changed = {file.name for file, _ in before.items() ^ files("node").items()}
    assert changed <= {"store.lock", "lock.mdb"}


@pytest.mark.spec("O1081")
def test_copy_that_links_to_the_store_of_a_running_node_is_refused(running):
    Path("node/store/store").rename("disk")
    Path("node/store/store").symlink_to(Path("disk").absolute())
    with running():
        shutil.copytree("node", "copy", symlinks=True)
        assert "may be a copy" in admin("compact --dir copy/store --log-path copy/log").err
    shutil.rmtree("copy")
    assert admin("compact --dir node/store").status == 0


@pytest.mark.parametrize("part", ["store", "journal"])
@pytest.mark.spec("O1079", "O1081")
def test_copy_of_a_single_server_with_a_linked_directory_is_refused(backup, tmp_path, monkeypatch, part):
    monkeypatch.chdir(tmp_path)
    restore(backup, Path("data"))
    Path("data", part).rename("disk")
    Path("data", part).symlink_to(tmp_path / "disk")
    with started("data"):
        pass
    shutil.copytree("data", "far/copy", symlinks=True)
    with pytest.raises(DataError, match="may be a copy"), started("far/copy"):
        pass
    assert "may be a copy" in admin("compact --dir far/copy").err
    assert admin("compact --dir data").status == 0


@pytest.mark.spec("O1082")
def test_store_of_a_predecessor_does_not_stop_the_rewrite_of_the_node(running, backup):
    Path("node/store").rename("node/store.old")
    shutil.rmtree("node/log")
    restore(backup, Path("node/store"), Clustered(log_path="node/log"))
    assert admin("compact --dir node/store").status == 0


@pytest.mark.slow
@pytest.mark.spec("O1082")
def test_journal_belongs_to_the_store_that_has_run_since_its_path_was_recorded(running, tmp_path):
    shutil.copytree("node/store", "node/new")
    Path("node/store/cluster.json").rename("hidden")
    with ServerProcess(directory=tmp_path / "node/new") as server:
        server.stop()
    Path("hidden").rename("node/store/cluster.json")
    Path("node/log/test-cluster", DATA_PATH_FILE).write_text(str(tmp_path / "node/store"))  # 0.11.0 does not update it

    assert "may be a copy" in admin("compact --dir node/store").err
    assert admin("compact --dir node/new").status == 0


@pytest.mark.parametrize("running", ["this release"], indirect=True)
@pytest.mark.spec("O1076")
def test_named_journal_is_refused_while_its_recorded_directory_exists(running):
    shutil.copytree("node", "copy")
    command = "encrypt --encryption_key k --dir copy/store --log-path node/log"
    assert "in use by the data in" in admin(command).err
    Path("node/store").rename("obsolete")
    assert admin(command).status == 0


@pytest.mark.spec("O1075")
def test_error_for_a_moved_log_names_the_option(running):
    Path("node").rename("moved")
    assert "--log-path" in admin("compact --dir moved/store").err


@pytest.fixture
def stream_block(backup, tmp_path, monkeypatch):
    """Create a single server with one stream in the directory `data`, and return the file with its message."""
    monkeypatch.chdir(tmp_path)
    restore(backup, Path("data"))
    block = Path("data/jetstream/jetstream/$G/streams/s/msgs/1.blk")
    block.parent.mkdir(parents=True)
    block.write_bytes(b"payload")
    block.parent.with_name("meta.inf").write_text("{}")
    return block


@pytest.mark.parametrize(
    ("link", "copy", "is_recorded"),
    [("jetstream", "far/copy", True), ("jetstream", "copy", False), ("jetstream/jetstream", "copy", False)],
)
@pytest.mark.spec("O1144")
def test_linked_streams_are_not_encrypted_through_a_copy(stream_block, link, copy, is_recorded):
    Path("data", link).rename("disk")
    Path("data", link).symlink_to(Path("disk").absolute())
    if is_recorded:
        with started("data"):
            pass
    shutil.copytree("data", copy, symlinks=True)

    encrypt = "encrypt --encryption_key k --dir"
    error = admin(f"{encrypt} {copy}").err
    assert stream_block.read_bytes() == b"payload"
    assert "may be a copy" in error
    assert admin(f"compact --dir {copy}").status == 0  # it needs no key, and leaves the streams alone

    if is_recorded:
        assert "may be a copy" in admin(f"{encrypt} {copy} --store-dir {copy}/jetstream").err
        assert admin(f"{encrypt} data").status == 0
    else:
        assert admin(f"{encrypt} data --store-dir data/jetstream").status == 0
    assert stream_block.read_bytes() != b"payload"


@pytest.mark.spec("O1144")
def test_link_into_another_data_directory_is_refused_even_after_a_start(stream_block):
    shutil.copytree("data", "far/copy", ignore=shutil.ignore_patterns("jetstream"))
    Path("far/copy/jetstream").symlink_to(Path("data/jetstream").absolute())
    with started("far/copy"):
        pass
    assert "may be a copy" in admin("encrypt --encryption_key k --dir far/copy").err
    assert stream_block.read_bytes() == b"payload"


@pytest.mark.spec("O1081")
def test_store_and_journal_may_be_linked_to_the_same_volume(backup, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    restore(backup, Path("data"))
    Path("disk").mkdir()
    for part in ("store", "journal"):
        Path("data", part).symlink_to(Path("data", part).rename(tmp_path / "disk" / part))

    assert admin("compact --dir data").status == 0
    with started("data"):
        pass


@pytest.mark.spec("O1081")
def test_server_starts_with_a_store_that_is_linked_into_a_stopped_copy(backup, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    restore(backup, Path("data"))
    shutil.copytree("data", "disk", ignore=shutil.ignore_patterns("store"))
    Path("data/store").symlink_to(Path("data/store").rename(tmp_path / "disk/store"))

    with started("disk"), pytest.raises(DataError, match="may be a copy"), started("data"):
        pass
    with started("data"):
        assert Path("disk/store", DATA_PATH_FILE).exists()
    assert admin("compact --dir data").status == 0


@pytest.mark.parametrize("running", ["this release"], indirect=True)
@pytest.mark.spec("O1081")
def test_relocated_node_starts_with_its_linked_store_only_if_it_keeps_its_log(running):
    Path("node/store/store").rename("disk")
    Path("node/store/store").symlink_to(Path("disk").absolute())
    same_log = ClusterOptions(log_path="node/log")
    with running():
        shutil.copytree("node", "copy", symlinks=True)
        with pytest.raises(DataError, match="shares the store"), started("copy/store", same_log):
            pass

    with pytest.raises(DataError, match="shares the store"), started("copy/store", ClusterOptions(log_path="copy/log")):
        pass
    with started("copy/store", same_log):
        pass
    assert "may be a copy" in admin("compact --dir node/store").err


@pytest.mark.slow
@pytest.mark.parametrize("running", ["earlier release"], indirect=True)
@pytest.mark.spec("O1079")
def test_standalone_server_keeps_the_journal_with_which_an_earlier_release_ran_on_the_copy(running, tmp_path):
    shutil.copytree("node", "copy")
    Path("node/store/cluster.json").rename("hidden record")
    with pytest.raises(DataError, match="there is another one"), started("copy/store"):
        pass

    # Release 0.11.0 sees neither sign of a copy, and records no path.
    Path("copy/log").rename("hidden log")
    with ServerProcess(directory=tmp_path / "copy/store") as server:
        server.stop()
    Path("hidden log").rename("copy/log")
    Path("hidden record").rename("node/store/cluster.json")
    Path("node/log/test-cluster", DATA_PATH_FILE).unlink()

    with started("copy/store") as data:
        assert data.journal_directory.samefile("node/log/test-cluster")


@pytest.mark.spec("O1079")
def test_start_with_the_log_of_a_running_node_does_not_change_its_keys(running):
    shutil.copytree("node", "copy")
    encryption = EncryptionOptions.from_fields({"key": "k"}, {})
    with (
        running(),
        pytest.raises(JournalInUseError),
        started("copy/store", ClusterOptions(log_path="node/log"), encryption=encryption),
    ):
        pass
    assert admin("verify node/store").status == 0  # it needs no key


@pytest.mark.spec("O1080")
def test_server_warns_about_a_hard_linked_copy(running, caplog):
    with running():
        assert "another hard link" not in caplog.text
    shutil.copytree("node", "copy", copy_function=os.link)
    with running():
        assert "another hard link" in caplog.text


@pytest.mark.slow
@pytest.mark.spec("O1080")
def test_hard_linked_store_is_refused_with_an_outdated_journal(backup, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    restore(backup, Path("data"))
    shutil.copytree("data/store", "copy/store", copy_function=os.link)
    shutil.copytree("data/journal", "copy/journal")  # links would fall behind too, at the next segment
    with ServerProcess(directory=tmp_path / "data") as server:
        server.stop()

    with pytest.raises(DataError, match="has entries that the journal"), started("copy"):
        pass
    shutil.copytree("copy", "independent")  # the last resort if the source is lost
    for directory in ("data", "independent"):
        with started(directory):
            pass


@pytest.mark.slow
@pytest.mark.spec("O1080")
def test_copy_with_a_linked_store_is_refused_at_the_path_of_its_source(backup, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    restore(backup, Path("data"))
    Path("data/store").symlink_to(Path("data/store").rename(tmp_path / "disk"))
    shutil.copytree("data", "copy", symlinks=True)
    with ServerProcess(directory=tmp_path / "data") as server:
        server.stop()
    Path("data").rename("source")
    Path("copy").rename("data")

    with pytest.raises(DataError, match='source", whose journal has them'), started("data"):
        pass
    Path("data").rename("copy")
    with started("source"):
        pass

    shutil.rmtree("source")
    with started("copy"):
        pass


@pytest.mark.slow
@pytest.mark.parametrize("is_snapshot", [False, True])
@pytest.mark.spec("O1080")
def test_linked_store_starts_after_an_older_journal_was_restored(backup, tmp_path, monkeypatch, is_snapshot):
    monkeypatch.chdir(tmp_path)
    restore(backup, Path("data"))
    Path("data/store").symlink_to(Path("data/store").rename(tmp_path / "disk"))
    shutil.copytree("data", "before", symlinks=True)
    with ServerProcess(directory=tmp_path / "data") as server:
        server.stop()
    if is_snapshot:
        shutil.rmtree("data/journal")
    shutil.copytree("before/journal", "data/journal", dirs_exist_ok=True)

    with started("data") as data:
        assert data.recovered_channels


def append_entry(directory, *, starts_segment, is_synced):
    identity = read_identity(directory)
    journal = open_journal(
        directory,
        cluster_id=identity.cluster_id,
        node_id=identity.node_id,
        new_incarnation=identity.incarnation,
        is_synced=is_synced,
    )
    with closing(journal.files):
        if starts_segment:
            journal.files.roll()
        last = journal.log[-1]
        journal.log.add(b"\x01", last.index + 1, last.term)
        journal.files.write(journal.log.take())


@pytest.mark.parametrize("running", ["this release"], indirect=True)
@pytest.mark.parametrize("is_synced", [True, False])
@pytest.mark.spec("O1080")
def test_hard_linked_node_is_refused_once_its_source_has_begun_another_segment(running, is_synced):
    journal = Path("node/log/test-cluster")
    own_log = ClusterOptions(log_path="copy/log")
    shutil.copy(next(journal.glob("*.segment")), journal / "1.spare")  # a recycled segment has old frames
    shutil.copytree("node", "copy", copy_function=os.link)

    append_entry(journal, starts_segment=False, is_synced=True)
    with started("copy/store", own_log):  # it still shares every entry
        pass

    append_entry(journal, starts_segment=True, is_synced=is_synced)
    before = files("node/log")
    with pytest.raises(DataError, match="has entries that the journal"), started("copy/store", own_log):
        pass
    assert files("node/log") == before
    with running():
        pass
