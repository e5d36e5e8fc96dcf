"""What root's commands write belongs to the owner of the data, in a state directory that only root can reach."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from server.storage.backup.restore import restore
from server.storage.backup.verify import verify
from server.storage.migrate.exporting import ExportOptions, export_data
from server.storage.new_directory import Clustered
from server.storage.reencryption import reencrypt
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.files.ownership import Owner, keep_owner, owner_of
from store.lmdb.snapshots.live import read_applied
from tests.unit.server.storage.backup.backups import make_backup

pytestmark = [
    pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="only root can write for another user"),
]

SERVICE = Owner(1234, 4321)


@pytest.fixture(scope="module", params=[1, 2])
def backup(request, tmp_path_factory):
    return make_backup(tmp_path_factory.mktemp("backup"), version=request.param)


@pytest.fixture
def state(tmp_path):
    tmp_path.chmod(0o700)
    (tmp_path / "state").mkdir(0o700)
    os.chown(tmp_path / "state", *SERVICE)
    return tmp_path / "state"


def owners(directory: Path) -> set[Owner]:
    return set(map(owner_of, directory.rglob("*")))


@pytest.mark.parametrize(
    ("directory", "log"),
    [("state", ""), ("state/a/data", ""), ("state/data", "state/b/log"), ("state", "state/log"), ("state", "c/log")],
)
@pytest.mark.spec("O1077")
def test_restored_data_belongs_to_the_owner_of_its_directory(backup, state, tmp_path, directory, log):
    restore(backup, tmp_path / directory, Clustered(log_path=str(tmp_path / log)) if log else None)
    assert owners(tmp_path) == {SERVICE}
    assert owner_of(tmp_path).uid == 0


@pytest.mark.spec("O1077")
def test_kill_during_a_rewrite_would_leave_no_file_of_root(backup, state, monkeypatch):
    restore(backup, state / "data")
    seen = set()
    monkeypatch.setattr(os, "fsync", lambda _: seen.update(owners(state)))
    key = OperatorKey(b"k", cipher=Cipher.AES, must_encrypt=True)
    reencrypt(state / "data", key, lambda *_: seen.update(owners(state)))
    assert seen == {SERVICE}


@pytest.mark.spec("O1077")
def test_lock_files_and_exports_belong_to_the_owner(backup, state, tmp_path):
    restore(backup, state)
    (state / "store.lock").unlink()
    (state / "store/lock.mdb").unlink()
    verify(state, None)
    read_applied(state / "store")
    export_data([(state, None)], tmp_path / "new/export", ExportOptions())
    assert owners(tmp_path) == {SERVICE}


@pytest.mark.spec("O1077")
def test_root_still_writes_where_the_owner_alone_could_not(state):
    (state / "shared").touch(0o660)
    os.chown(state / "shared", 77, 77)
    with keep_owner(SERVICE, [state]):
        (state / "shared").write_text("changed")
        (state / "new").touch()
    assert owners(state) == {SERVICE, Owner(77, 77)}


@pytest.mark.spec("O1077")
def test_files_that_an_earlier_command_left_to_root_are_repaired_first(state, tmp_path):
    (state / "left").touch()
    with keep_owner(SERVICE, [state]):
        assert owners(state) == {SERVICE}
    (tmp_path / "afterwards").touch()
    assert owner_of(tmp_path / "afterwards").uid == 0


@pytest.mark.parametrize("log", ["", "log"])
@pytest.mark.spec("O1077")
def test_kill_during_a_restore_would_leave_no_file_of_root(backup, state, monkeypatch, log):
    seen = set()
    monkeypatch.setattr(os, "fsync", lambda _: seen.update(owners(state)))
    restore(backup, state / "data", Clustered(log_path=str(state / log)) if log else None)
    assert seen == {SERVICE}


@pytest.mark.skipif(shutil.which("setpriv") is None, reason="needs setpriv")
@pytest.mark.parametrize("capabilities", ["+chown", "+setuid,+setgid"])
@pytest.mark.spec("O1077")
def test_root_keeps_the_directories_that_it_could_not_enter_otherwise(backup, state, capabilities):
    state.chmod(0o777)
    restore(backup, state / "source")
    for path in state.rglob("*"):
        path.chmod(0o777)
    (state / "backup").write_bytes(backup.read_bytes())
    script = """
from pathlib import Path
from server.storage.backup.restore import restore
from server.storage.migrate.exporting import ExportOptions, export_data
restore(Path("backup"), Path("data"))
export_data([(Path("source"), None)], Path("new/export"), ExportOptions())
"""
    command = ["setpriv", f"--bounding-set=-all,{capabilities}", sys.executable, "-c", script]
    subprocess.run(command, cwd=state, env=os.environ | {"PYTHONPATH": str(Path(__file__).parents[4])}, check=True)
    assert owner_of(state / "data/store").uid == owner_of(state / "new/export").uid == 0
