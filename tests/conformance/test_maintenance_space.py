"""Maintenance on well-filled volumes stops before publishes are refused, and works once there is room (O615)."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from server.storage.backup.salvage import back_up_survivor
from server.storage.migrate.exporting import ExportOptions, export_data
from server.storage.reencryption import reencrypt
from store.encryption.ciphers import Cipher
from store.encryption.operator_key import OperatorKey
from store.files.room import NoRoomError
from store.files.volume import read_volume
from tests.support.clients.jetstream import stream_of
from tests.support.clients.raw_client import RawClient
from tests.support.disks.volumes import remount, volume
from tests.support.servers.server_process import REPOSITORY, ServerProcess

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]

WITH_LATE_MEASUREMENTS = """
import runpy, time
from server.storage.space import disk_gauge

def read_late(directory, read=disk_gauge.read_volume):
    volume = read(directory)
    time.sleep(0.3)
    return volume

disk_gauge.read_volume = read_late
runpy.run_module("server", run_name="__main__")
"""
"""A server whose measurements of free space are out of date when they arrive, as on a busy machine."""


async def publish(server: ServerProcess, megabytes: int) -> None:
    async with await RawClient.connect(server.url, "publisher") as client:
        for _ in range(10 * megabytes):
            assert (await client.publish("logs", b"x" * 100_000)).error == ""


def list_into(file: Path, url: str) -> str:
    """Redirect a listing to `file`, and return the command's errors."""
    with file.open("wb") as output:
        command = [sys.executable, "-m", "server.admin", "messages", "ls", "logs", "--count", "999", "--server", url]
        return subprocess.run(
            command, cwd=REPOSITORY, stdout=output, stderr=subprocess.PIPE, text=True, check=False
        ).stderr


@pytest.mark.spec("O618", "O619")
@pytest.mark.parametrize(("age", "text"), [("0", "the backlog needs 29 MiB"), ("1h", "the next step of the mirror")])
@pytest.mark.full
async def test_mirror_and_listing_leave_the_space_of_a_running_server(tmp_path: Path, age: str, text: str) -> None:
    with volume(tmp_path / "disk", 160) as disk, ServerProcess(directory=disk / "data") as server:
        await publish(server, 30)
        server.stop()
        remount(disk, "size=72m")
        (tmp_path / "stan.conf").write_text('jetstream { max_file: 8GB }, streaming { jetstream { mirror: ["logs"] } }')
        server.options = ("-c", str(tmp_path / "stan.conf"), "-allow_data_requests", "-ma", age)
        server.start()
        server.wait_for_log(text)
        assert "the next step of the listing" in list_into(disk / "listing", server.url)
        await publish(server, 1)
        remount(disk, "size=160m")
        server.wait_for_log("Resumed mirroring")
        assert "publishes are refused" not in server.log


@pytest.mark.spec("O618")
async def test_mirror_stops_above_the_reserve_although_measurements_are_late(tmp_path: Path) -> None:
    with volume(tmp_path / "disk", 160) as disk, ServerProcess(directory=disk / "data", monitoring=True) as server:
        await publish(server, 30)
        server.wait_stored()
        server.stop()
        remount(disk, "size=72m")
        (tmp_path / "stan.conf").write_text('jetstream { max_file: 8GB }, streaming { jetstream { mirror: ["logs"] } }')
        server.options = ("-c", str(tmp_path / "stan.conf"), "-ma", "1h")
        server.command = (sys.executable, "-c", WITH_LATE_MEASUREMENTS)
        server.start()
        server.wait_for_log("the next step of the mirror")
        space = read_volume(disk)
        assert space.free_bytes > space.reserve_bytes


@pytest.mark.spec("O618")
@pytest.mark.parametrize("age", ["0", "1h"])
async def test_mirror_continues_if_its_backlog_fits_above_the_reserve(tmp_path: Path, age: str) -> None:
    """Publishes are still accepted there, so limits would remove what a waiting mirror lacks."""
    with volume(tmp_path / "disk", 160) as disk, ServerProcess(directory=disk / "data") as server:
        await publish(server, 1)
        server.stop()
        remount(disk, f"size={shutil.disk_usage(disk).used + (39 << 20)}")
        (tmp_path / "stan.conf").write_text('jetstream { max_file: 8GB }, streaming { jetstream { mirror: ["logs"] } }')
        server.options = ("-c", str(tmp_path / "stan.conf"), "-ma", age)
        server.start()
        assert len(await stream_of(server.url, "logs", 10)) == 10
        await publish(server, 1)
        assert "not enough disk space" not in server.log


@pytest.mark.spec("O619")
async def test_commands_on_stopped_data_are_refused_before_they_write(tmp_path: Path) -> None:
    """Without a server, they may use the reserve."""

    def key() -> OperatorKey:
        return OperatorKey(b"secret", cipher=Cipher.AES)

    with volume(tmp_path / "disk", 128) as disk:
        data = disk / "data"
        with ServerProcess(directory=data) as server:
            await publish(server, 30)
            server.stop()
        remount(disk, "size=52m")
        before = {file: file.stat().st_mtime_ns for file in data.glob("*/*")}
        for dry_run in (True, False):
            with pytest.raises(NoRoomError, match="rewriting the store needs"):
                reencrypt(data, key(), dry_run=dry_run)
        with pytest.raises(NoRoomError, match="copying the stores needs"):
            export_data([(data, None)], disk / "export", ExportOptions())
        with pytest.raises(NoRoomError, match="a temporary copy of the store needs"):
            back_up_survivor(data, disk / "backup")
        assert {file: file.stat().st_mtime_ns for file in data.glob("*/*")} == before
        remount(disk, "size=70m")
        reencrypt(data, OperatorKey(b"secret", cipher=Cipher.AES, must_encrypt=False))
        remount(disk, "size=112m")
        with pytest.raises(NoRoomError, match="writing the messages needs 86 MiB"):
            export_data([(data, None)], disk / "export", ExportOptions(node_ids="abc"))
        assert reencrypt(data, key()).cipher == "AES"
