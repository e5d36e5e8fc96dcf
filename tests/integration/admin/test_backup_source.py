"""`stan-admin backup` finds the running server's directory, and fails if it was pointed at another."""

import json
import os
import sys
from pathlib import Path

import pytest

from server.admin.access import local, retries
from server.admin.access.monitoring_client import Monitor
from server.admin.files import backup_source
from server.monitoring.routes import DIRECTORY
from server.storage.directory.last_backup import LAST_BACKUP_FILE
from tests.support.commands.admin_process import in_process
from tests.support.servers.publishing import publish_one
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes

pytestmark = pytest.mark.linux

NOBODY = 65534
BOOTSTRAP = ("-cluster_bootstrap",)


@pytest.fixture
def servers(monkeypatch):
    """The list of servers that `local://` may match, since other tests run theirs on the same machine."""
    own = []
    listening = local._listening

    def only_own(prefix):
        return [one for one in listening(prefix) if int(one.pid) in {server.pid for server in own}]

    monkeypatch.setattr(local, "_listening", only_own)
    return own


def backup(line, **variables):
    return in_process("backup", *line.split(), **variables)


@pytest.mark.spec("O1193")
def test_job_follows_a_server_that_has_moved_or_else_fails(tmp_path, servers):
    old, new = tmp_path / "data", tmp_path / "restored"
    with ServerProcess(directory=old) as server:
        assert backup(f"--dir {old} --into {tmp_path} --prefix first").status == 0
        server.stop()
    (first,) = tmp_path.glob("first.*")
    assert in_process("restore", str(first), "--dir", str(new)).status == 0

    with ServerProcess(directory=new) as server:
        servers.append(server)
        publish_one(server.url)
        stale = backup(f"--dir {old} --into {tmp_path} --prefix stale --json", STAN_SERVER="local://")
        assert (stale.status, json.loads(stale.out)["messages"]) == (1, 0)
        assert f'no server is running on "{old}"' in stale.err
        assert backup(f"--dir {old} {tmp_path}/once.backup").status == 0

        (new / LAST_BACKUP_FILE).unlink(missing_ok=True)
        assert backup(f"--server local:// --into {tmp_path} --dry-run").status == 0
        assert not (new / LAST_BACKUP_FILE).exists()
        done = backup(f"--server local:// --into {tmp_path} --json")
        assert (done.document["messages"], "warning" in done.err) == (1, False)
        assert done.document["created"] in (new / LAST_BACKUP_FILE).read_text()
        assert backup(f"{tmp_path}/variable.backup --json", STAN_SERVER="local://").document["messages"] == 1

    servers.clear()
    done = backup(f"--server local:// --into {tmp_path}")
    assert (done.status, "no server here accepts" in done.err) == (1, True)


@pytest.mark.spec("O1193")
def test_directory_selects_among_servers_and_only_the_socket_reveals_it(tmp_path, servers):
    with ServerProcess(monitoring=True) as one, ServerProcess(store="MEMORY", cluster_id="other") as other:
        servers += [one, other]
        file = tmp_path / "orders.backup"
        assert "matches 2 servers" in backup(f"{file} --server local://").err
        assert "has no file store" in backup(f"{file} --server local://{other.pid}").err
        assert "pass --server local://" in backup(str(file), STAN_SERVER=one.url).err
        assert "--survivor requires --dir" in backup(f"{file} --survivor").err
        done = backup(f"{file} --server local:// --dir {one.directory} --json")
        assert done.document["cluster_id"] == "test-cluster"

        assert Monitor(one.monitoring_url).fetch(DIRECTORY)[0] == 404


def test_server_that_cannot_name_its_directory_is_still_backed_up_with_dir(tmp_path, monkeypatch):
    monkeypatch.setattr(backup_source, "DIRECTORY", "/streaming/console/unknown")
    with ServerProcess() as server:
        line = f"{tmp_path}/orders.backup --server local://{server.pid}"
        assert "does not report its directory: pass its data directory in --dir" in backup(line).err
        assert backup(f"{line} --dir {server.directory}").status == 0


@pytest.fixture(scope="module")
def others():
    """A server of another user."""
    if sys.platform != "linux" or os.geteuid() != 0:
        pytest.skip("changing the user needs root")
    # The capability lets the server read a checkout that only root can enter.
    capability = ("--inh-caps=+dac_override", "--ambient-caps=+dac_override")
    as_nobody = ("setpriv", f"--reuid={NOBODY}", *capability, sys.executable, "-m", "server")
    with ServerProcess(command=as_nobody) as server:
        os.chown(server.directory, NOBODY, -1)
        yield server


@pytest.mark.slow
@pytest.mark.spec("O1193")
def test_root_follows_another_users_server_only_to_that_users_store(tmp_path, others):
    (others.directory / LAST_BACKUP_FILE).unlink(missing_ok=True)
    line = f"{tmp_path}/orders.backup --server local://{others.pid}"
    for name in ("store/data.mdb", "store/lock.mdb", "store.lock"):
        os.chown(others.directory / name, 0, -1)
        done = backup(line)
        assert (done.status, f"(ID {NOBODY}) does not own the store" in done.err) == (1, True)
        os.chown(others.directory / name, NOBODY, -1)
    assert not list(tmp_path.iterdir())
    assert not (others.directory / LAST_BACKUP_FILE).exists()

    assert backup(line).status == 0
    assert (others.directory / LAST_BACKUP_FILE).stat().st_uid == NOBODY
    assert (tmp_path / "orders.backup").stat().st_uid == 0


@pytest.mark.slow
@pytest.mark.spec("O1193")
@pytest.mark.parametrize("name", ["store/lock.mdb", "."])
def test_root_writes_only_what_the_servers_user_may_write(tmp_path, others, monkeypatch, name):
    record, path = others.directory / LAST_BACKUP_FILE, others.directory / name
    record.unlink(missing_ok=True)
    find_source = backup_source.find_source

    def change_after_the_check(*arguments, **options):
        source = find_source(*arguments, **options)
        os.chown(path, 0, -1)
        return source

    monkeypatch.setattr("server.admin.files.backup.find_source", change_after_the_check)
    line = f"{tmp_path}/orders.backup --yes --server local://{others.pid}"
    try:
        done = backup(line)
        assert ("permission denied" in done.err.lower()) == (done.status == 1) == path.is_file()
        assert not record.exists()

        assert backup(f"{line} --dir {others.directory}").status == 0
        assert record.exists()
    finally:
        os.chown(path, NOBODY, -1)


@pytest.mark.slow
@pytest.mark.spec("O1221")
def test_root_does_not_continue_a_series_with_another_users_server(tmp_path, others):
    with ServerProcess() as own:
        assert backup(f"--server local://{own.pid} --into {tmp_path}").status == 0
    first = next(tmp_path.iterdir()).rename(tmp_path / "stan.20200101T030000Z.backup")
    for name in ("store/data.mdb", "store/lock.mdb", "store.lock"):
        os.chown(others.directory / name, NOBODY, -1)

    job = f"--server local://{others.pid} --into {tmp_path} --keep 1"
    done = backup(job)
    assert (done.status, f"belongs to user ID {NOBODY}" in done.err) == (1, True)
    assert list(tmp_path.iterdir()) == [first]

    Path(backup(f"{job} --dir {others.directory} --json").document["path"]).rename(first)
    assert backup(job).status == 0


@pytest.mark.slow
@pytest.mark.spec("O643", "O1220")
def test_backup_of_a_cluster_node_fails_unless_its_own_leader_confirms_it(tmp_path, monkeypatch):
    file = tmp_path / "orders.backup"

    def doubt(node, options=""):
        file.unlink(missing_ok=True)
        done = backup(f"--dir {node.directory} {file} --json {options}")
        doubts = json.loads(done.out)["doubts"]
        assert (done.status, file.exists()) == (len(doubts), True)
        return doubts.get("no_leader")

    def monitors(*asked):
        return "--monitor " + ",".join(one.monitoring_url for one in asked)

    with ThreeNodes(cluster_id="test-cluster", is_patient=True, monitoring=True) as cluster:
        follower, other_follower = cluster.followers()
        leader = cluster.wait_leader()
        publish_one(cluster.url)
        assert doubt(follower) is None
        for node in (follower, leader):
            assert doubt(node, monitors(*cluster.running)) is None

        # A job that names the server can follow the advice to add --monitor.
        assert backup(f"--server local://{follower.pid} {file} --yes {monitors(*cluster.running)}").status == 0

        with monkeypatch.context() as patch:  # as in another container
            patch.setattr(local, "_listening", lambda _: [])
            assert "local socket is not reachable" in doubt(follower)
            assert doubt(follower, "--no-leader") is None

        with ServerProcess(cluster_id="staging", monitoring=True) as other:
            assert 'belongs to cluster "staging", not "test-cluster"' in doubt(follower, monitors(other))
            assert doubt(other, monitors(other)) is None
        with ThreeNodes(["x"], cluster_id="test-cluster", peers=False, options=BOOTSTRAP, monitoring=True) as twin:
            assert f'has no cluster member "{follower.node_id}"' in doubt(follower, monitors(*twin.running))

        leader.kill()
        other_follower.kill()
        monkeypatch.setattr(retries, "REQUEST_TIMEOUT_S", 0.5)
        assert "pass --no-leader" in doubt(follower)
        assert "an address that this machine can reach" in doubt(follower, monitors(leader, other_follower))
