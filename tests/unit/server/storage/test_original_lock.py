"""Detecting that the original, which takes no lock, is using a directory."""

import os
import subprocess
import sys

import pytest

from server.errors import DataError
from server.storage.migrate.importing import examine
from server.storage.migrate.source import ReadOptions, opened
from tests.support.original.cluster import OriginalLog
from tests.support.original.store import OriginalStore
from tests.support.servers.server_process import REPOSITORY
from tests.support.stores.imported_data import QUIET

CONTAINER = ("unshare", "--map-root-user", "--pid", "--fork", "--mount-proc", "--kill-child")
"""Sees no process that was there before, and has no rights to files of others."""

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="elsewhere nobody sees what a process has open")


def holding(code, path):
    """Start a process that runs `code` on the file `path`, and then waits for a line on its stdin."""
    program = f"import fcntl, sys; path = sys.argv[1]; {code}; print(flush=True); input()"
    process = subprocess.Popen([sys.executable, "-c", program, path], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    process.stdout.readline()
    return process


@pytest.mark.parametrize(("mode", "is_server"), [("r+b", True), ("ab", True), ("rb", False)])
def test_files_open_for_writing_reveal_a_running_server(tmp_path, mode, is_server):
    store = OriginalStore(tmp_path / "old")
    (store.directory / ".rootdir.lck").unlink()
    (tmp_path / "link").symlink_to(store.directory)
    with holding(f"file = open(path, {mode!r})", store.directory / "clients.dat") as server:
        for directory in (store.directory, tmp_path / "link"):
            if is_server:
                with pytest.raises(
                    DataError, match=rf"in use by a running server \(process {server.pid}\): stop it first"
                ):
                    examine(opened(directory, ReadOptions()), QUIET)
            else:
                examine(opened(directory, ReadOptions()), QUIET)
        server.communicate(b"\n")
    assert not examine(opened(store.directory, ReadOptions()), QUIET).may_be_in_use


@pytest.mark.spec("O531")
@pytest.mark.parametrize("name", ["subs.dat", "msgs.1.dat", "msgs.1.idx"])
def test_import_detects_a_running_original_server_by_a_single_open_channel_file(tmp_path, name):
    """With -file_fds_limit, a running original server may have closed its other files, such as server.dat."""
    channel = OriginalStore(tmp_path).channel("orders").slice(1, seqs=range(1, 2))
    with holding("file = open(path, 'ab')", channel.directory / name) as server:
        with pytest.raises(DataError, match=rf"in use by a running server \(process {server.pid}\)"):
            examine(opened(tmp_path, ReadOptions()), QUIET)
        server.communicate(b"\n")


def test_locked_raft_log_reveals_a_running_server(tmp_path):
    OriginalStore(tmp_path / "old", node_id="a")
    log = OriginalLog(tmp_path / "log")
    log.write()
    reading = ReadOptions(log_path=tmp_path / "log")
    code = "file = open(path, 'r+b'); fcntl.flock(file, fcntl.LOCK_EX)"
    with holding(code, log.directory / "raft.log") as server:
        with pytest.raises(DataError, match='log/test-cluster" is in use by a running server: stop it first'):
            examine(opened(tmp_path / "old", reading), QUIET)
        server.communicate(b"\n")
    examine(opened(tmp_path / "old", reading), QUIET)


@pytest.fixture
def seen_from_container(tmp_path):
    """Run the command in its own container while a server has the directory open; return its status and output."""
    if subprocess.run([*CONTAINER, "true"], capture_output=True, check=False).returncode:
        pytest.skip("no containers without privileges here")
    store = OriginalStore(tmp_path / "old")
    command = [*CONTAINER, sys.executable, "-m", "server", "import", "stan-file", str(store.directory), "--dry-run"]

    def run():
        with holding("file = open(path, 'r+b')", store.directory / "clients.dat") as server:
            done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
            server.communicate(b"\n")
        return done.returncode, done.stdout + done.stderr

    return run


def test_server_in_another_container_is_detected(seen_from_container):
    status, text = seen_from_container()
    assert status == 1
    assert "is in use by a running server (run by another user, or in another container): stop it first" in text


def test_import_warns_if_it_cannot_detect_a_server(seen_from_container, tmp_path):
    if os.geteuid():
        pytest.skip("only root gives files away")
    for name in ("server.dat", "clients.dat"):
        os.chown(tmp_path / "old" / name, 65534, 65534)
    status, text = seen_from_container()
    assert status == 0
    assert f"make sure that no server is using {tmp_path / 'old'}: the import cannot always detect one" in text
