"""A command that rewrites a copied or moved data directory leaves the node that it came from unchanged."""

import asyncio
import shutil
from contextlib import closing, contextmanager, nullcontext
from pathlib import Path

import pytest

from server.config.cluster import ClusterOptions
from server.config.model import Options
from server.storage.backup.restore import restore
from server.storage.new_directory import Clustered
from server.storage.opening import open_data
from server.storage.pairing import DATA_PATH_FILE
from tests.support.admin_process import in_process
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
        options = Options(store="FILE", dir="node/store", cluster=ClusterOptions(log_path="node/log"))
        with (
            closing(asyncio.new_event_loop()) as loop,
            closing(open_data(options, loop=loop, on_durable=lambda _: None, on_fatal=lambda _: None)),
        ):
            if request.param == "earlier release":
                Path("node/log/test-cluster", DATA_PATH_FILE).unlink()
            yield

    monkeypatch.chdir(tmp_path)
    restore(backup, Path("node/store"), Clustered(log_path="node/log"))
    with opened():
        pass
    return opened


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
