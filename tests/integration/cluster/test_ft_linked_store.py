"""An FT standby takes over a linked store beside a backup."""

import asyncio
import os
import subprocess
import sys

import pytest

from store.lmdb.environment import is_open
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.ft_pair import FtPair
from tests.support.servers.ft_takeovers import published
from tests.support.servers.server_process import REPOSITORY

pytestmark = [pytest.mark.slow, pytest.mark.linux, pytest.mark.spec("O1081")]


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
