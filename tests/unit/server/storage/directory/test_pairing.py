"""A command that rewrites a copied or moved data directory leaves the node that it came from unchanged."""

import asyncio
import os
import re
import shutil
import subprocess
import sys
from contextlib import closing, contextmanager, nullcontext
from functools import partial
from pathlib import Path

import pytest

from raft.errors import JournalInUseError
from raft.journal.files import open_journal
from raft.journal.identity import read_identity
from server.config.models.cluster import ClusterOptions
from server.config.models.encryption import EncryptionOptions
from server.config.models.model import Options
from server.errors import DataError
from server.storage.backup.restore import restore
from server.storage.directory.pairing import DATA_PATH_FILE, find_tokens, write_data_path
from server.storage.new_directory import Clustered
from server.storage.opening import open_data
from server.storage.streams.layout import record_location
from store.errors import DirectoryInUseError
from tests.support.commands.admin_process import in_process
from tests.support.servers.server_process import ServerProcess
from tests.unit.server.storage.backup.backups import make_backup

COMMANDS = ["compact", "encrypt --encryption_key k"]


@pytest.fixture(scope="module")
def backup(tmp_path_factory):
    return make_backup(tmp_path_factory.mktemp("backup"), version=2)


@pytest.fixture
def running(backup, tmp_path, monkeypatch):
    """Create a node in the directory `node`, and return a context manager that keeps its data open."""

    @contextmanager
    def opened():
        with started("node/store", ClusterOptions(log_path="node/log")):
            yield

    monkeypatch.chdir(tmp_path)
    restore(backup, Path("node/store"), Clustered(log_path="node/log"))
    with opened():
        pass
    return opened


@pytest.fixture
def single(backup, tmp_path, monkeypatch):
    """Create the data of a single server in the directory `data`."""
    monkeypatch.chdir(tmp_path)
    restore(backup, Path("data"))


@contextmanager
def started(directory, cluster=None, **settings):
    options = Options(store="FILE", dir=directory, cluster=cluster, **settings)
    with (
        closing(asyncio.new_event_loop()) as loop,
        closing(open_data(options, loop=loop, on_durable=lambda _: None, on_fatal=lambda _: None)) as data,
    ):
        yield data


def link_elsewhere(part):
    """Move a part of a data directory to the directory `disk`, and leave a symbolic link."""
    Path(part).symlink_to(Path(part).rename(Path("disk").absolute()))


def forget_directories():
    """Remove the recorded paths, as if only releases up to 0.11.0 had run."""
    for file in list(Path().rglob(DATA_PATH_FILE)):
        file.unlink()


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


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.spec("O1082")
def test_restored_node_is_rewritten_before_its_first_start(backup, tmp_path, monkeypatch, command):
    monkeypatch.chdir(tmp_path)
    restore(backup, Path("node/store"), Clustered(log_path="node/log"))
    shutil.copytree("node", "copy")
    assert "may be a copy" in admin(f"{command} --dir copy/store").err
    assert admin(f"{command} --dir node/store").status == 0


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


@pytest.mark.parametrize("option", ["", "--log-path node/log"])
@pytest.mark.spec("O1076")
def test_directory_that_was_moved_away_leaves_its_successor_unchanged(running, backup, option):
    Path("node").rename("old")
    restore(backup, Path("node/store"), Clustered(log_path="node/log"))
    forget_directories()  # the record would cause an earlier refusal
    before = files("node")
    assert "does not belong" in admin(f"compact --dir old/store {option}").err
    assert files("node") == before


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.spec("O1075")
def test_store_that_was_moved_to_another_disk_is_rewritten_with_its_journal(running, command):
    shutil.copytree("node/store", "mnt/volume")
    shutil.rmtree("node/store")
    before = files("node/log")
    done = admin(f"{command} --dir mnt/volume")
    assert (done.status, done.err) == (0, "")
    assert files("node/log") != before


@pytest.mark.parametrize("is_recorded", [True, False])
@pytest.mark.spec("O1075")
def test_neighbouring_copies_are_not_read(running, is_recorded, monkeypatch):
    link_elsewhere("node/store/store")
    with running():
        pass
    if not is_recorded:
        forget_directories()
    shutil.copytree("node", "node.bak", symlinks=True)
    shutil.copytree("node/store", "node/store.bak", symlinks=True)

    listed = set()
    for name in ("scandir", "listdir"):
        monkeypatch.setattr(os, name, partial(record_listing, getattr(os, name), listed))
    assert admin("compact --dir node/store --log-path node/log").status == 0
    with running():
        pass
    assert Path("disk").resolve() in listed
    assert not [place for place in listed if Path("node").resolve().is_relative_to(place) or ".bak" in str(place)]


def record_listing(function, listed, path):
    if not isinstance(path, int):
        listed.add(Path(path).resolve())
    return function(path)


@pytest.mark.spec("O1082")
@pytest.mark.parametrize("command", COMMANDS)
def test_unrecorded_journal_is_refused_unless_it_is_named(running, command):
    forget_directories()
    before = files("node/log")
    for option in ("--dry-run", ""):
        done = admin(f"{command} --dir node/store {option}")
        assert done.status == 1
        assert "--log-path" in done.err
    assert files("node/log") == before

    done = admin(f"{command} --dir node/store --log-path node/log")
    assert (done.status, done.err) == (0, "")
    assert files("node/log") != before
    encryption = EncryptionOptions.from_fields({"key": "k"}, {})
    with started("node/store", ClusterOptions(log_path="node/log"), encryption=encryption):
        pass


@pytest.mark.parametrize("part", ["store", "journal"])
@pytest.mark.spec("O1082")
def test_encrypt_refuses_an_unrecorded_part_until_a_start_records_it(single, part):
    link_elsewhere(f"data/{part}")
    done = admin("encrypt --encryption_key k --dir data")
    assert done.status == 1
    assert f'uses "{Path("disk").resolve()}"' in done.err
    with started("data") as data:
        assert data.recovered_channels
    assert admin("encrypt --encryption_key k --dir data").status == 0


@pytest.mark.slow
@pytest.mark.linux
@pytest.mark.spec("O1081")
def test_linked_store_is_refused_while_a_server_without_its_lock_has_it_open(single):
    link_elsewhere("data/store")
    program = "import lmdb; store = lmdb.open('disk'); print(flush=True); open(0).read()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as server:
        server.stdout.readline()
        assert "in use by another process" in admin("compact --dir data").err
        with pytest.raises(DirectoryInUseError, match="disk"), started("data"):
            pass

        write_data_path(Path("disk"), Path("data").resolve())  # so the other process is a reader, such as a backup
        with started("data"):
            pass


@pytest.mark.spec("O1079")
def test_standalone_server_on_a_copy_takes_the_log_over(running, caplog):
    shutil.copytree("node/store", "big/store")
    with started("big/store") as data:
        assert data.journal_directory.samefile("node/log/test-cluster")
    assert f'last used with the data directory "{Path("node/store").resolve()}"' in caplog.text
    assert "may be a copy" in admin("compact --dir node/store").err
    assert admin("compact --dir big/store").status == 0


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
    link_elsewhere("node/store/store")
    with running():
        shutil.copytree("node", "copy", symlinks=True)
        assert "may be a copy" in admin("compact --dir copy/store --log-path copy/log").err
    shutil.rmtree("copy")
    assert admin("compact --dir node/store").status == 0


@pytest.mark.parametrize("part", ["store", "journal"])
@pytest.mark.spec("O1075", "O1079")
def test_linked_part_belongs_to_the_directory_that_started_last(single, part, caplog):
    link_elsewhere(f"data/{part}")
    for _ in range(2):
        with started("data"):
            assert "taking over" not in caplog.text
    shutil.copytree("data", "far/copy", symlinks=True)
    assert "may be a copy" in admin("compact --dir far/copy").err

    with started("far/copy"):
        assert "taking over" in caplog.text
    assert "may be a copy" in admin("compact --dir data").err
    assert admin("compact --dir far/copy").status == 0


@pytest.mark.spec("O1081")
def test_second_server_on_a_linked_store_is_refused(single):
    link_elsewhere("data/store")
    shutil.copytree("data", "copy", symlinks=True)
    with started("data"):
        forget_directories()  # as if the path were in another container
        with pytest.raises(DirectoryInUseError, match="disk"), started("copy"):
            pass
    with started("copy"):  # the refusal has released its locks
        pass


@pytest.mark.spec("O1075")
def test_store_of_a_predecessor_does_not_stop_the_rewrite_of_the_node(running, backup):
    Path("node/store").rename("node/store.old")
    shutil.rmtree("node/log")
    restore(backup, Path("node/store"), Clustered(log_path="node/log"))
    assert admin("compact --dir node/store --log-path node/log").status == 0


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
def stream_block(single):
    """Give the single server a stream, and return the file with its message."""
    block = Path("data/jetstream/jetstream/$G/streams/s/msgs/1.blk")
    block.parent.mkdir(parents=True)
    block.write_bytes(b"payload")
    block.parent.with_name("meta.inf").write_text("{}")
    return block


@pytest.mark.parametrize("link", ["jetstream", "jetstream/jetstream"])
@pytest.mark.spec("O1144")
def test_linked_streams_are_not_encrypted_through_a_copy(stream_block, link):
    link_elsewhere(f"data/{link}")
    with started("data"):
        pass
    shutil.copytree("data", "far/copy", symlinks=True)

    encrypt = "encrypt --encryption_key k --dir"
    assert "may be a copy" in admin(f"{encrypt} far/copy").err
    assert "may be a copy" in admin(f"{encrypt} far/copy --store-dir far/copy/jetstream").err
    assert admin("compact --dir far/copy").status == 0  # it needs no key, and leaves the streams alone
    assert stream_block.read_bytes() == b"payload"

    assert admin(f"{encrypt} data").status == 0
    assert stream_block.read_bytes() != b"payload"


@pytest.mark.parametrize("link", ["jetstream", "jetstream/jetstream"])
@pytest.mark.spec("O1144")
def test_encrypt_refuses_unrecorded_streams_unless_they_are_named(stream_block, link):
    link_elsewhere(f"data/{link}")
    encrypt = "encrypt --encryption_key k --dir data"
    assert "--store-dir" in admin(encrypt).err
    assert stream_block.read_bytes() == b"payload"
    assert admin(f"{encrypt} --store-dir data/jetstream").status == 0
    assert stream_block.read_bytes() != b"payload"


@pytest.mark.spec("O1257")
def test_encrypt_refuses_to_omit_streams_in_another_directory(stream_block):
    streams = Path("data/jetstream").rename("streams")
    record_location(Path("data"), streams)
    block = streams / stream_block.relative_to("data/jetstream")
    encrypt = "encrypt --encryption_key k --dir data"
    for option in ("--dry-run", ""):
        done = admin(f"{encrypt} {option}")
        assert (done.status, "pass --store-dir" in done.err) == (1, True)
    assert admin("verify data").status == 0  # it needs no key

    assert admin(f"{encrypt} --store-dir streams").status == 0
    assert block.read_bytes() != b"payload"


@pytest.mark.spec("O1257")
@pytest.mark.parametrize("method", ["stat", "iterdir"])
def test_encrypt_refuses_to_omit_a_stream_directory_that_it_may_not_read(single, monkeypatch, method):
    Path("streams/jetstream").mkdir(parents=True)
    record_location(Path("data"), Path("streams"))
    permitted = getattr(Path, method)

    def denied_in_streams(path, **options):
        if path.parent.name == "streams":
            raise PermissionError
        return permitted(path, **options)

    monkeypatch.setattr(Path, method, denied_in_streams)
    done = admin("encrypt --encryption_key k --dir data")
    assert (done.status, "pass --store-dir" in done.err) == (1, True)


@pytest.mark.spec("O1081")
def test_store_and_journal_may_be_linked_to_the_same_volume(single, tmp_path):
    Path("disk").mkdir()
    for part in ("store", "journal"):
        Path("data", part).symlink_to(Path("data", part).rename(tmp_path / "disk" / part))

    with started("data"):
        pass
    assert admin("compact --dir data").status == 0
    with started("data"):
        pass


@pytest.mark.spec("O1081")
def test_server_starts_with_a_store_that_is_linked_into_a_stopped_copy(single, tmp_path):
    shutil.copytree("data", "disk", ignore=shutil.ignore_patterns("store"))
    Path("data/store").symlink_to(Path("data/store").rename(tmp_path / "disk/store"))

    with started("disk"), pytest.raises(DirectoryInUseError), started("data"):
        pass
    with started("data"):
        assert Path("disk/store", DATA_PATH_FILE).exists()
    assert admin("compact --dir data").status == 0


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
def test_hard_linked_store_is_refused_with_an_outdated_journal(single, tmp_path):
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


@pytest.fixture(params=["this release", "release without tokens"])
def crashed(request, single, tmp_path):
    """Copy `data`, whose store is linked, to `copy`. Then run a server on `data`, and kill it."""
    link_elsewhere("data/store")
    shutil.copytree("data", "copy", symlinks=True)
    with ServerProcess(directory=tmp_path / "data") as server:
        assert admin("backup --dir data nightly").status == 0  # it waits until the store has the new entries
        server.kill()
    if request.param == "release without tokens":
        for token in (*find_tokens(Path("disk")), *find_tokens(Path("data/journal"))):
            token.unlink()


@pytest.mark.slow
@pytest.mark.spec("O1081")
def test_outdated_copy_is_refused_after_a_kill_wherever_its_source_has_moved(crashed, tmp_path):
    Path("far").mkdir()
    Path("data").rename("far/source")
    Path("copy").rename("data")

    before = files("data/journal")
    for _ in range(2):
        with pytest.raises(DataError, match="last ran with another journal"), started("data"):
            pass
    assert files("data/journal") == before

    with ServerProcess(directory=tmp_path / "far/source") as server:
        server.stop()
    with started("data"):  # the store now has every entry
        pass


@pytest.mark.slow
@pytest.mark.spec("O1224")
def test_backup_refuses_the_outdated_copy_that_a_start_refuses(crashed):
    for options in ("", "--dry-run"):
        done = admin(f"backup --dir copy copy.backup {options}")
        assert (done.status, "last ran with another journal" in done.err) == (1, True)
    assert not Path("copy.backup").exists()
    assert admin("backup --dir data data.backup").status == 0


@pytest.mark.slow
@pytest.mark.spec("O1081")
def test_operator_confirms_once_that_the_newer_journal_is_gone(crashed):
    shutil.rmtree("data")
    with pytest.raises(DataError) as refusal, started("copy"):
        pass

    confirmation = Path(re.search(r'create the file "(.*?)"', str(refusal.value))[1])
    confirmation.touch()
    with started("copy") as data:
        assert data.recovered_channels
    assert not confirmation.exists()


@pytest.mark.slow
@pytest.mark.spec("O1081")
def test_snapshots_of_a_running_server_start_although_the_journal_is_older(single, tmp_path):
    link_elsewhere("data/store")
    shutil.copytree("data/journal", "snapshot")
    with ServerProcess(directory=tmp_path / "data") as server:
        shutil.copy(*find_tokens(Path("data/journal")), "snapshot")  # as if it was taken just after the start
        assert admin("backup --dir data nightly").status == 0
        server.kill()
    shutil.rmtree("data/journal")
    Path("snapshot").rename("data/journal")
    with started("data") as data:
        assert data.recovered_channels


def test_other_files_on_the_volume_of_a_linked_store_are_not_tokens(single):
    link_elsewhere("data/store")
    Path("disk/installer.run").touch()
    with started("data"):
        assert Path("disk/installer.run").exists()


@pytest.mark.spec("O1075")
def test_copy_is_refused_with_a_log_that_is_inside_its_source(backup, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    restore(backup, Path("data"), Clustered(log_path="data/log"))
    with started("data", ClusterOptions(log_path="data/log")):
        pass
    shutil.copytree("data", "copy")

    before = files("data")
    assert "may be a copy" in admin("encrypt --encryption_key k --dir copy").err
    assert admin("encrypt --encryption_key k --dir copy --log-path copy/log").status == 0
    assert files("data") == before


def test_token_of_another_user_does_not_prevent_a_start(single, monkeypatch):
    link_elsewhere("data/store")
    for part in ("store", "journal"):
        Path("data", part, "0123456789abcdef.run").touch()
    access = os.access
    monkeypatch.setattr(os, "access", lambda path, *more: not str(path).endswith(".run") and access(path, *more))
    with started("data"):
        assert not Path("disk/0123456789abcdef.run").exists()


@pytest.mark.spec("O1081")
def test_copy_is_refused_while_the_recorded_journal_has_entries_that_it_and_the_store_lack(single):
    link_elsewhere("data/store")
    with started("data"):
        pass
    shutil.copytree("data", "outdated", symlinks=True)
    append_entry(Path("data/journal"), starts_segment=False, is_synced=True)
    shutil.copytree("data", "complete", symlinks=True)

    with pytest.raises(DataError, match="whose journal has newer entries"), started("outdated"):
        pass
    with started("complete"):
        pass


@pytest.mark.spec("O1081")
def test_token_remains_until_the_store_has_every_entry_of_the_journal(single):
    link_elsewhere("data/store")
    with started("data") as data:
        assert find_tokens(Path("data/store")) == [data.token]
    assert not find_tokens(Path("data/store"))

    append_entry(Path("data/journal"), starts_segment=False, is_synced=True)
    for _ in range(2):
        with started("data") as data:
            pass
        for part in ("store", "journal"):
            assert find_tokens(Path("data", part)) == [Path("data", part, data.token.name)]


@pytest.mark.slow
@pytest.mark.parametrize("is_snapshot", [False, True])
@pytest.mark.spec("O1080")
def test_linked_store_starts_after_an_older_journal_was_restored(single, tmp_path, is_snapshot):
    link_elsewhere("data/store")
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
