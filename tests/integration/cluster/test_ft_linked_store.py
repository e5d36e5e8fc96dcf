"""An FT standby takes over a linked store beside a backup, but nothing else uses the store of a running server."""

import asyncio
import os
import shutil
import subprocess
import sys

import pytest

from server.storage.directory.pairing import read_data_path
from store.lmdb.environment import is_open
from tests.support.commands.admin_process import in_process
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.ft_pair import FtPair
from tests.support.servers.ft_takeovers import published
from tests.support.servers.releases import former  # noqa: F401  a fixture
from tests.support.servers.server_process import REPOSITORY, ServerProcess

pytestmark = [pytest.mark.slow, pytest.mark.linux, pytest.mark.spec("O1081")]

without_store_lock = pytest.mark.parametrize("former", ["3ce1770"], indirect=True)


@pytest.fixture(scope="module")
def nats():
    with NatsProcess() as running:
        yield running


def link_store(directory, target):
    target.mkdir()
    directory.mkdir()
    (directory / "store").symlink_to(target)


def test_standby_at_another_path_takes_over_during_a_backup(nats, tmp_path):
    data = tmp_path / "data"
    link_store(data, tmp_path / "disk")
    payloads = [os.urandom(900_000) for _ in range(4)]  # more than the buffers hold, so the backup keeps the store open

    with FtPair(nats.url, data) as pair:
        for payload in payloads:
            asyncio.run(published(nats.url, payload, "pair"))
        command = [sys.executable, "-m", "server.admin", "backup", "--dir", str(data), "-"]
        with subprocess.Popen(command, stdout=subprocess.PIPE, cwd=REPOSITORY) as backup:
            assert backup.stdout.read(1)
            (tmp_path / "disk/data.path").write_text(str(tmp_path / "path in another container"))
            pair.active.kill()
            assert is_open(tmp_path / "disk")

            pair.standby.wait_ready()
            assert asyncio.run(published(nats.url, b"after", "pair")) == [*payloads, b"after"]

            backup.stdout.read()
        assert backup.returncode == 0


@pytest.fixture(params=["recorded", "unrecorded"])
def live(request, former, nats, tmp_path):  # noqa: F811
    """Run an earlier release on `data`, and create `copy`, which links to its store.

    That release records its directory only in a store that is outside it.
    """
    data = tmp_path / "data"
    is_recorded = request.param == "recorded"
    if is_recorded:
        link_store(data, tmp_path / "disk")

    server = ServerProcess(directory=data, nats_url=nats.url, cluster_id="pair")
    server.fork_host = former.host
    with server:
        asyncio.run(published(nats.url, b"before", "pair"))
        assert read_data_path(data / "store") == (data if is_recorded else None)
        shutil.copytree(data, tmp_path / "copy", ignore=shutil.ignore_patterns("store"))
        (tmp_path / "copy/store").symlink_to((data / "store").resolve())
        yield server


@without_store_lock
def test_ft_group_on_a_copy_is_refused_while_an_earlier_release_has_the_store_open(live, tmp_path):
    second = ServerProcess(directory=tmp_path / "copy", cluster_id="pair", options=("--ft_group", "copy"))
    second.spawn()
    try:
        assert "in use by another process" in second.wait_for_log("[FTL]")
        assert second.wait_end() == 1
    finally:
        second.kill()
    assert asyncio.run(published(live.url, b"after", "pair")) == [b"before", b"after"]


@without_store_lock
def test_compact_on_a_copy_is_refused_while_an_earlier_release_has_the_store_open(live, tmp_path):
    store_file = tmp_path / "copy/store/data.mdb"
    inode = store_file.stat().st_ino
    record = tmp_path / "disk/data.path"
    if record.exists():
        assert "may be a copy" in in_process("compact", "--dir", str(tmp_path / "copy")).err
        record.write_text(str(tmp_path / "path in another container"))

    assert "in use by another process" in in_process("compact", "--dir", str(tmp_path / "copy")).err
    assert store_file.stat().st_ino == inode
    assert asyncio.run(published(live.url, b"after", "pair")) == [b"before", b"after"]
