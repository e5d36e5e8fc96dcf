"""Compression as an operator meets it: converting a store, and working on volumes with little room."""

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from random import Random

import pytest

from server.config.models.encryption import KEY_VARIABLE
from server.config.models.model import Options
from server.protocol import stan_pb2 as pb
from server.storage.migrate.takeover import Takeover
from store.files.room import NoRoomError
from store.lmdb import layout, records
from store.lmdb.environment import read_meta
from store.original import sampling
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.agreement import all_follow
from tests.support.commands.admin_process import in_process, stan_admin
from tests.support.disks.volumes import LOW_SPACE, MIB, remount, volume
from tests.support.effort import sized
from tests.support.original.store import OriginalStore, message
from tests.support.servers.server_process import REPOSITORY, ServerProcess
from tests.support.servers.three_nodes import ThreeNodes
from tests.support.servers.warm_python import run
from tests.support.tiers import full

pytestmark = [pytest.mark.asyncio, pytest.mark.slow]

COMPRESS = ("-file_compress",)

KILLED_AT_CALL = """
import os, signal, sys
from server.admin.main import app

def kill(frame, event, _argument):
    if event == "call" and frame.f_code.co_qualname.endswith(sys.argv[1]):
        if frame.f_back.f_code.co_filename.endswith("conversion.py"):
            os.kill(os.getpid(), signal.SIGKILL)

import server.storage.reencryption
sys.setprofile(kill)
app(sys.argv[2:])
"""


def orders(mebibytes: int) -> list[bytes]:
    """Return JSON payloads of about 7 KB. They repeat, but never within a block."""
    random = Random(0)
    items = [{"product": f"article-{random.randrange(500)}", "price": random.randrange(9999)} for _ in range(17_000)]
    payloads = [json.dumps(items[start::100]).encode() for start in range(100)]
    return [payloads[number % 100] for number in range(mebibytes * MIB // len(payloads[0]))]


async def publish(server: ServerProcess, payloads: list[bytes]) -> list[bytes]:
    """Return the payloads that were acknowledged. Any others must have been refused for lack of space."""
    accepted = []
    async with await RawClient.connect(server.url, "publisher", cluster_id=server.cluster_id) as client:
        for start in range(0, len(payloads), 50):
            part = payloads[start : start + 50]
            acks = await asyncio.gather(*(client.publish("orders", data) for data in part))
            assert {ack.error for ack in acks} <= {"", LOW_SPACE}
            accepted += [data for data, ack in zip(part, acks, strict=True) if not ack.error]
    return accepted


async def check_served(server: ServerProcess, payloads: list[bytes], channel: str = "orders") -> None:
    async with await RawClient.connect(server.url, "reader", cluster_id=server.cluster_id) as client:
        subscription = await client.subscribe(channel, start=pb.First, auto_ack=True)
        for data in payloads:
            assert (await subscription.next()).data == data


async def stored(directory: Path, mebibytes: int, options: tuple[str, ...] = ()) -> list[bytes]:
    payloads = orders(mebibytes)
    with ServerProcess(directory=directory, options=options, monitoring=True) as server:
        assert len(await publish(server, payloads)) == len(payloads)
        server.wait_stored()  # otherwise the journal may keep all messages, uncompressed, until after the next start
    return payloads


def leave_free(disk: Path, mebibytes: int) -> None:
    remount(disk, f"size={shutil.disk_usage(disk).used + mebibytes * MIB}")


def original_with(directory: Path, payloads: list[bytes]) -> None:
    messages = (message(seq, "orders", data) for seq, data in enumerate(payloads, 1))
    OriginalStore(directory).channel("orders").slice(1, *messages)


def contents(directory: Path) -> dict[Path, int]:
    return {path: hash(path.read_bytes()) for path in directory.rglob("*") if path.is_file()}


@pytest.mark.spec("O1010")
async def test_store_is_compressed_gets_another_key_and_is_decompressed(tmp_path: Path) -> None:
    def size_after(*command: str) -> int:
        done = in_process(*command, "--dir", str(tmp_path), "--json", **{KEY_VARIABLE: "key"})
        return int(done.document["store_bytes"])

    payloads = await stored(tmp_path, 8)
    estimate = size_after("compact", "--compress", "--dry-run")
    assert size_after("compact", "--compress") == pytest.approx(estimate, rel=0.1)
    for command in ("encrypt", "encrypt", "compact", "encrypt --off", "encrypt"):
        assert size_after(*command.split()) < 3 * MIB
    assert "key" in in_process("compact", "--dir", str(tmp_path)).err

    estimate = size_after("compact", "--decompress", "--dry-run")
    assert size_after("compact", "--decompress") == pytest.approx(estimate, rel=0.1)
    assert b"article" not in (tmp_path / "store" / "data.mdb").read_bytes()
    assert not records.may_have_compressed(read_meta(tmp_path / "store", layout.FORMAT_KEY))
    with ServerProcess(directory=tmp_path, environment=os.environ | {KEY_VARIABLE: "key"}) as server:
        await check_served(server, payloads)


@pytest.mark.spec("O1010")
@pytest.mark.parametrize(("flag", "options"), [("--compress", ()), ("--decompress", COMPRESS)])
@pytest.mark.full
async def test_killed_compact_loses_nothing(tmp_path: Path, flag: str, options: tuple[str, ...]) -> None:
    """The command is killed during the copy, before the copy replaces the store, and just after that."""
    payloads = await stored(tmp_path, 2, options)
    for function in ("_used_bytes", "Path.replace", "sync_directory"):
        command = [sys.executable, "-c", KILLED_AT_CALL, function, "compact", flag, "--dir", str(tmp_path)]
        done = await asyncio.to_thread(subprocess.run, command, cwd=REPOSITORY, check=False)
        assert done.returncode == -signal.SIGKILL
        with ServerProcess(directory=tmp_path) as server:
            await check_served(server, payloads)


@pytest.mark.spec("O1010")
@pytest.mark.full
async def test_compact_and_export_need_room_for_their_results(tmp_path: Path) -> None:
    with volume(tmp_path / "disk", 160) as disk:
        data = disk / "data"
        payloads = await stored(data, 30)
        leave_free(disk, 10)
        assert in_process("compact", "--compress", "--dir", str(data)).status == 0

        leave_free(disk, 20)
        before = contents(data / "store")
        assert "rewriting the store needs" in in_process("compact", "--decompress", "--dir", str(data)).err
        assert contents(data / "store") == before
        export = run("server", ["export", "stan-file", str(data), "--dir", str(disk / "export")])
        assert "writing the messages needs 31 MiB" in export.stderr

        leave_free(disk, 36)
        assert in_process("compact", "--decompress", "--dir", str(data)).status == 0
        leave_free(disk, 60)
        with ServerProcess(directory=data) as server:
            await check_served(server, payloads)


@pytest.mark.full
@pytest.mark.spec("O1012", "O1013")
@pytest.mark.parametrize("limit", ["0", "60MB"])
async def test_payloads_stop_compressing_on_a_nearly_full_volume(tmp_path: Path, limit: str) -> None:
    """With a limit, the new messages replace the old ones, whose pages are too few for them."""
    with volume(tmp_path / "disk", 200) as disk:
        await stored(disk / "data", 56, COMPRESS)
        remount(disk, f"size={60 * MIB}")
        with ServerProcess(directory=disk / "data", options=(*COMPRESS, "-mb", limit), monitoring=True) as server:
            shown = await asyncio.to_thread(stan_admin, "disk", "--monitor", server.monitoring_url)
            assert "56 MiB of messages take" in shown.out

            noise = [os.urandom(20_000) for _ in range(2500)]
            accepted = await publish(server, noise)
            assert 0 < len(accepted) < len(noise)
            server.restart()
            async with await RawClient.connect(server.url, "reader") as client:
                subscription = await client.subscribe("orders", start=pb.First, auto_ack=True)
                while (await subscription.next()).data != accepted[0]:
                    pass
                for data in accepted[1:]:
                    assert (await subscription.next()).data == data


@pytest.mark.spec("O1012")
@pytest.mark.full
async def test_copy_fits_because_it_is_compressed(tmp_path: Path) -> None:
    data_mib, size_mib = sized(routine=(60, 90), full=(120, 170))
    with volume(tmp_path / "disk", 400) as disk:
        payloads = await stored(disk / "data", data_mib, COMPRESS)
        # `leave_free` would add the journal, whose size varies and then shrinks.
        remount(disk, f"size={size_mib * MIB}")
        with ServerProcess(directory=disk / "data") as server:
            copy = ("messages", "copy", "orders", "copy", "--yes", "--server")
            refused = await asyncio.to_thread(stan_admin, *copy, f"local://{server.pid}")
            assert "for the store: the copy needs" in refused.err
        with ServerProcess(directory=disk / "data", options=COMPRESS) as server:
            done = await asyncio.to_thread(stan_admin, *copy, f"local://{server.pid}")
            assert done.status == 0, done
            await check_served(server, payloads, "copy")


@pytest.mark.spec("O1012")
@pytest.mark.full
async def test_compressing_node_catches_up_and_is_rebuilt_on_a_volume_smaller_than_the_leaders_store(
    tmp_path: Path,
) -> None:
    nodes = ThreeNodes(options=("-cluster_trailing_logs", "10"), is_patient=True, monitoring=True)
    size_mib = sized(routine=60, full=100)
    with volume(tmp_path / "disk", size_mib) as disk, nodes:
        small = nodes.followers()[0]
        small.stop()
        payloads = await publish(nodes.wait_leader(), orders(size_mib + 5))
        small.directory = shutil.move(small.directory, disk / "data")
        small.options += COMPRESS
        small.spawn()
        small.wait_for_log("done restoring from snapshot", timeout_s=60)

        # The leader keeps its log for this node until a write of its store finds that the node has caught up.
        async with await RawClient.connect(nodes.url, "observer", cluster_id=nodes.cluster_id) as client:
            leader = await all_follow(nodes, client.nats)
        leader.wait_stored()
        small.stop()

        # Without the option, the messages that it has compressed need no additional room.
        payloads += await publish(leader, orders(size_mib // 10))
        leader.wait_stored()
        small.options = small.options[: -len(COMPRESS)]
        small.spawn()
        small.wait_for_log("done restoring from snapshot", timeout_s=60)
        small.stop()

        small.options += COMPRESS
        with (small.directory / "store" / "data.mdb").open("r+b") as file:
            file.write(bytes(8192))
        small.spawn()
        small.wait_for_log("done restoring from snapshot", timeout_s=60)
        small.stop()
        assert in_process("verify", str(small.directory), "--json").document["messages"] == len(payloads)


@pytest.mark.spec("O1011")
@pytest.mark.parametrize("is_ahead", [False, *full([True])])
@pytest.mark.full
async def test_volume_that_is_60_percent_full_of_json_is_taken_over(tmp_path: Path, is_ahead: bool) -> None:
    with volume(tmp_path / "disk", 200) as disk:
        payloads = orders(120)
        original_with(disk, payloads)
        check = ["-t", "-st", "FILE", "-dir", str(disk)]
        assert "not enough disk space" in run("server", check).stderr
        assert run("server", [*check, *COMPRESS]).returncode == 0
        if is_ahead:
            assert run("server", ["import", "stan-file", str(disk), "--ahead", "--file-compress"]).returncode == 0
        with ServerProcess(directory=disk, options=COMPRESS) as server:
            assert await publish(server, [b"new"])
            await check_served(server, [*payloads, b"new"])


@pytest.mark.spec("O1011")
async def test_import_needs_room_only_for_the_compressed_messages(tmp_path: Path) -> None:
    original_with(tmp_path / "old", orders(30))
    with volume(tmp_path / "disk", 20) as disk:
        command = ["import", "stan-file", str(tmp_path / "old"), "--dir", str(disk / "data")]
        assert "the import needs" in run("server", command).stderr
        assert run("server", [*command, "--file-compress"]).returncode == 0
        assert in_process("verify", str(disk / "data"), "--json").document["messages"] == len(orders(30))


@pytest.mark.spec("O1011")
@pytest.mark.parametrize(("samples", "text"), [(sampling.SAMPLES, "taking over"), (1, "the import's next step")])
async def test_takeover_that_does_not_fit_leaves_the_original_as_it_was(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, samples: int, text: str
) -> None:
    """A single sample sees only the JSON in the middle, so the shortage appears during the import."""
    monkeypatch.setattr(sampling, "SAMPLES", samples)
    noise = [os.urandom(20_000) for _ in range(1000)]
    with volume(tmp_path / "disk", 105) as disk:
        original_with(disk, noise + orders(2) + noise)
        before = contents(disk)
        takeover = Takeover(Options(store="FILE", dir=str(disk), file={"compress": True}))

        def take_over() -> None:
            takeover.begin()
            takeover.read()
            takeover.import_data(lambda _done, _total: None, others=tuple)

        with pytest.raises(NoRoomError, match=text):
            take_over()
        takeover.close()
        assert contents(disk) == before
