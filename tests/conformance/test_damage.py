"""Disk failures and corrupt data cause an exit with a reason, and lose no acked message (R1, R8, O533, O534, O556)."""

import asyncio
import json
import re
import shutil
import sys
from pathlib import Path

import google_crc32c
import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.steps import Clients, payloads, publish_numbered, publish_unless_lost
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.monitoring.pages import fetch, wait_page
from tests.support.servers.failed_starts import fatal_line, refused_start
from tests.support.servers.server_process import ServerProcess

pytestmark = pytest.mark.slow

MESSAGES = 40


async def fill(directory: Path, *options: str) -> None:
    """Publish MESSAGES messages to channel `c`, and kill the server."""
    with ServerProcess(directory=directory, options=options) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            for number in range(1, MESSAGES + 1):  # one by one: each is a frame of the journal
                await publish_numbered(client, "c", 1, first=number)
        server.kill()


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The result of `fill` with the default options."""
    directory = tmp_path_factory.mktemp("filled")
    asyncio.run(fill(directory))
    return directory


@pytest.fixture
def filled(original: Path, tmp_path: Path) -> None:
    """Copy the `original` data directory to `tmp_path`."""
    shutil.copytree(original, tmp_path, dirs_exist_ok=True)


FILLED = pytest.mark.usefixtures("filled")


async def stored_payloads(server: ServerProcess, count: int) -> list[bytes]:
    """Return the payloads that a new subscriber reads from `c`."""
    async with Clients(server.url) as clients:
        client = await clients.connect()
        subscription = await client.subscribe("c", start=pb.First)
        await subscription.wait_count(count)
        return payloads(subscription.received)


def flip(file: Path, offset: int, bits: int = 0xFF) -> None:
    """Flip the given bits of one byte."""
    with file.open("r+b") as data:
        data.seek(offset)
        byte = data.read(1)[0]
        data.seek(offset)
        data.write(bytes([byte ^ bits]))


@pytest.mark.spec("O556")
@FILLED
@pytest.mark.asyncio
async def test_corruption_in_the_middle_of_the_journal_prevents_the_start(tmp_path: Path) -> None:
    """Acked frames must not be truncated like a torn write."""
    (segment,) = sorted((tmp_path / "journal").glob("*.segment"))
    flip(segment, 512 * 4 + 100)
    reason = fatal_line(refused_start(ServerProcess(directory=tmp_path)))
    assert str(segment) in reason
    assert "2048" in reason
    assert reason.endswith("; start once with --file_truncate_bad_eof to drop the unreadable data")
    flip(segment, 512 * 4 + 100)
    with ServerProcess(directory=tmp_path) as server:
        assert await stored_payloads(server, MESSAGES) == [b"%d" % number for number in range(1, MESSAGES + 1)]


@pytest.mark.spec("O65", "O556")
@FILLED
@pytest.mark.asyncio
async def test_truncate_bad_eof_repairs_a_corrupt_journal_but_is_refused_on_two_starts_in_a_row(tmp_path: Path) -> None:
    """`-file_truncate_bad_eof` drops the unreadable data, so it is meant for a one-time repair."""
    repairing = ServerProcess(directory=tmp_path, options=["-file_truncate_bad_eof"])
    with ServerProcess(directory=tmp_path) as server:  # after a graceful stop, the store has everything
        assert len(await stored_payloads(server, MESSAGES)) == MESSAGES
    for segment in (tmp_path / "journal").glob("*.segment"):
        flip(segment, 512 * 4 + 100)
    with repairing:
        repairing.wait_for_log(f"dropped unreadable journal data: {segment} is damaged at byte 2048")
        assert await stored_payloads(repairing, MESSAGES) == [b"%d" % number for number in range(1, MESSAGES + 1)]
        async with Clients(repairing.url) as clients:
            await publish_numbered(await clients.connect(), "c", 1, first=MESSAGES + 1)
    refused = "file store should not be opened consecutively with the TruncateUnexpectedEOF option set to true"
    assert fatal_line(refused_start(repairing)) == refused
    with ServerProcess(directory=tmp_path) as server:
        assert len(await stored_payloads(server, MESSAGES + 1)) == MESSAGES + 1
    with repairing:
        assert "dropped" not in repairing.log.partition(refused)[2]


@pytest.mark.spec("O534", "O556")
@pytest.mark.asyncio
async def test_corrupt_messages_block_subscribers_until_truncate_bad_eof_drops_them(tmp_path: Path) -> None:
    contents = [b"%d." % number * 1000 for number in range(1, MESSAGES + 1)]
    with ServerProcess(directory=tmp_path) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            for content in contents:
                await client.publish("c", content)
    data = tmp_path / "store" / "data.mdb"
    pages = data.read_bytes()
    assert contents[19] in pages
    data.write_bytes(pages.replace(contents[19], contents[19][:-1] + b"!"))
    with ServerProcess(directory=tmp_path) as server:
        async with Clients(server.url) as clients:
            await (await clients.connect()).subscribe("c", start=pb.First)
            server.wait_for_log("unreadable messages are blocking their subscribers: start once with --file_trunc")
    with ServerProcess(directory=tmp_path, options=["-file_truncate_bad_eof"]) as server:
        lost = re.search(r"messages (\d+) to (\d+) of channel c are lost", server.log)
        assert lost is not None
        first, last = int(lost[1]), int(lost[2])
        assert first <= 20 <= last
        assert await stored_payloads(server, MESSAGES - (last + 1 - first)) == contents[: first - 1] + contents[last:]


@pytest.mark.spec("O857")
@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("-ft_group", "ft")], ids=["standalone", "ft"])
@pytest.mark.asyncio
async def test_corrupt_stored_message_is_reported_by_monitoring_until_it_is_repaired(
    tmp_path: Path, options: tuple[str, ...]
) -> None:
    """The report persists after the subscriber has left, and other channels still accept publishes."""
    content = b"damaged" * 1000
    with ServerProcess(directory=tmp_path, options=options) as server:
        async with Clients(server.url) as clients:
            await (await clients.connect()).publish("c", content)
    data = tmp_path / "store" / "data.mdb"
    offset = data.read_bytes().index(content)
    flip(data, offset)
    with ServerProcess(directory=tmp_path, options=options, monitoring=True) as server:
        url = server.monitoring_url
        async with Clients(server.url) as clients:
            client = await clients.connect()
            await client.unsubscribe(await client.subscribe("c", start=pb.First))
            health = wait_page(f"{url}/healthz", lambda health: health["status"] == "degraded")
            assert 'message 1 of channel "c" cannot be read' in health["error"]
            assert "\nstan_unreadable_channels 1\n" in fetch(f"{url}/metrics").text
            status = in_process("status", "--monitor", url, "--json")
            assert status.status == 1
            assert re.findall(r'"kind": *"(\w+)"', status.out) == ["store_unreadable"]
            assert "stan-admin manual repair damaged-data" in in_process("status", "--monitor", url).out
            await publish_numbered(client, "other", 1)
        flip(data, offset)
        wait_page(f"{url}/healthz?kind=ready", lambda health: health == {"status": "ok"})


@pytest.mark.spec("O548")
@pytest.mark.asyncio
async def test_server_starts_after_a_power_failure_with_fsync_off(tmp_path: Path) -> None:
    """Without fsync, any part of the journal may be corrupt, and the latest messages may be lost."""
    await fill(tmp_path, "-file_sync=false")
    (segment,) = sorted((tmp_path / "journal").glob("*.segment"))
    flip(segment, 512 * 4 + 100)
    with ServerProcess(directory=tmp_path) as server:
        server.wait_for_log("truncated the journal: its end had not reached the disk when the machine stopped")
        async with Clients(server.url) as clients:
            client = await clients.connect()
            await publish_numbered(client, "c", 1, first=MESSAGES + 1)
            subscription = await client.subscribe("c", start=pb.First)
            while (found := payloads(subscription.received))[-1:] != [b"%d" % (MESSAGES + 1)]:
                await subscription.wait_count(len(found) + 1)
        assert found[:-1] == [b"%d" % number for number in range(1, len(found))]
    with ServerProcess(directory=tmp_path) as server:
        assert await stored_payloads(server, len(found)) == found


@pytest.mark.spec("O556")
@FILLED
@pytest.mark.asyncio
async def test_flipped_bit_in_the_last_journal_frame_is_corrected(tmp_path: Path) -> None:
    """The frame may have been acked, so it must not be discarded as a torn write."""
    (segment,) = sorted((tmp_path / "journal").glob("*.segment"))
    last_frame = (len(segment.read_bytes().rstrip(b"\0")) - 1) // 512 * 512
    flip(segment, last_frame + 10, 4)
    with ServerProcess(directory=tmp_path) as server:
        assert f"corrected a flipped bit in the journal: the disk may be failing file={segment}" in server.log
        assert "discarded an incomplete write" not in server.log
        assert await stored_payloads(server, MESSAGES) == [b"%d" % number for number in range(1, MESSAGES + 1)]
    with ServerProcess(directory=tmp_path) as server:
        assert "a flipped bit" not in server.log


@FILLED
@pytest.mark.asyncio
async def test_torn_write_at_the_end_of_the_journal_is_discarded(tmp_path: Path) -> None:
    (segment,) = sorted((tmp_path / "journal").glob("*.segment"))
    end = len(segment.read_bytes().rstrip(b"\0"))
    with segment.open("r+b") as data:
        data.seek(-(-end // 512) * 512)
        data.write(segment.read_bytes()[:300])
    with ServerProcess(directory=tmp_path) as server:
        assert await stored_payloads(server, MESSAGES) == [b"%d" % number for number in range(1, MESSAGES + 1)]


@pytest.mark.spec("O557")
@pytest.mark.parametrize("pattern", ["*.segment", "identity.json", "encryption.keys"])
@pytest.mark.asyncio
async def test_missing_journal_file_prevents_the_start_until_it_is_repaired(tmp_path: Path, pattern: str) -> None:
    options = ["-encrypt", "-encryption_key", "secret"]
    with ServerProcess(directory=tmp_path, options=options) as server:
        async with Clients(server.url) as clients:
            await publish_numbered(await clients.connect(), "c", 3)
    (file,) = (tmp_path / "journal").glob(pattern)
    file.unlink()
    assert "--file_truncate_bad_eof" in fatal_line(refused_start(ServerProcess(directory=tmp_path, options=options)))
    assert not file.exists()
    with ServerProcess(directory=tmp_path, options=[*options, "-file_truncate_bad_eof"]) as server:
        assert await stored_payloads(server, 3) == [b"1", b"2", b"3"]


@pytest.mark.spec("O534", "O556")
@FILLED
@pytest.mark.asyncio
async def test_corrupt_store_prevents_the_start_and_is_left_unchanged(tmp_path: Path) -> None:
    data = tmp_path / "store" / "data.mdb"
    with data.open("r+b") as file:
        file.write(b"\xff" * 8192)
    content = data.read_bytes()
    assert str(data) in fatal_line(refused_start(ServerProcess(directory=tmp_path)))
    reason = fatal_line(refused_start(ServerProcess(directory=tmp_path, options=["-file_truncate_bad_eof"])))
    assert reason.endswith("; this cannot be repaired: restore a backup, or start with an empty directory")
    assert data.read_bytes() == content


@pytest.mark.spec("O258")
@FILLED
@pytest.mark.asyncio
async def test_store_without_its_journal_prevents_the_start(tmp_path: Path) -> None:
    """The journal may have held acked messages that the store lacks."""
    shutil.rmtree(tmp_path / "journal")
    reason = fatal_line(refused_start(ServerProcess(directory=tmp_path)))
    assert str(tmp_path) in reason
    assert "journal" in reason


@pytest.mark.asyncio
async def test_trimmed_journal_without_its_store_prevents_the_start(tmp_path: Path) -> None:
    with ServerProcess(directory=tmp_path) as server:
        async with Clients(server.url) as clients:
            client = await clients.connect()
            for _ in range(500):  # enough store commits to trim the journal
                await publish_numbered(client, "c", 1)
    shutil.rmtree(tmp_path / "store")
    reason = fatal_line(refused_start(ServerProcess(directory=tmp_path)))
    assert reason.startswith("the journal begins with entry ")
    assert "the store ends with entry 0: entries between them are missing" in reason


@pytest.mark.spec("O533")
@FILLED
@pytest.mark.asyncio
async def test_journal_of_a_newer_format_is_refused_with_both_versions(tmp_path: Path) -> None:
    identity = tmp_path / "journal" / "identity.json"
    fields = json.loads(identity.read_bytes().splitlines()[0])
    fields["format_version"] = 99
    line = json.dumps(fields).encode()
    identity.write_bytes(b"%b\n%08x\n" % (line, google_crc32c.value(line)))
    reason = fatal_line(refused_start(ServerProcess(directory=tmp_path)))
    assert str(identity) in reason
    assert "99" in reason
    assert "reads only version 2" in reason


async def publish_until_refused(client: RawClient) -> list[int]:
    """Publish numbers one by one until the server is down, and return those that were acked."""
    acked: list[int] = []
    for number in range(1, 2_000):
        answer = await publish_unless_lost(client, "c", b"%d" % number)
        if answer is None or answer.error == "leadership lost while committing log":  # B402: the outcome is unknown
            break
        assert answer.error == ""
        acked.append(number)
    return acked


@pytest.mark.spec("R8", "O196", "O522")
@pytest.mark.asyncio
@pytest.mark.skipif(shutil.which("strace") is None, reason="strace is not installed")
@pytest.mark.parametrize(
    ("call", "when", "error"),
    [("pwritev,pwritev2", 60, "EIO"), ("pwritev,pwritev2", 90, "ENOSPC"), ("fdatasync", 4, "EIO")],
)
async def test_failed_write_or_fsync_stops_the_server_and_loses_no_acked_message(
    tmp_path: Path, call: str, when: int, error: str
) -> None:
    trace = ["strace", "-f", "--seccomp-bpf", "-qq", "-o", "/dev/null", "-e", f"trace={call}"]
    inject = ["-e", f"inject={call}:error={error}:when={when}+"]
    server = ServerProcess(directory=tmp_path, command=[*trace, *inject, sys.executable, "-m", "server"])
    server.start()
    try:
        async with Clients(server.url) as clients:
            acked = await publish_until_refused(await clients.connect())
            line = await asyncio.to_thread(server.wait_for_log, "[FTL]")
            clients.forget()
    finally:
        status = server.stop()
    assert status == 1
    assert {"EIO": "Input/output error", "ENOSPC": "No space left on device"}[error] in line
    with ServerProcess(directory=tmp_path) as server:
        found = await stored_payloads(server, len(acked))
    assert found[: len(acked)] == [b"%d" % number for number in acked]
