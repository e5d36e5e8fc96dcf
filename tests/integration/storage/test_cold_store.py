"""Counts what a server reads from a file store that is not in the page cache. benchmarks/cold.py has the full size."""

import asyncio
from collections.abc import Iterator

import pytest

from benchmarks.cold_rows import QUIET, first_message
from server.protocol import stan_pb2 as pb
from store.files.directory import STORE_DIRECTORY
from store.lmdb.snapshots.live import used_bytes
from tests.support.clients.jetstream import configure, stream_of
from tests.support.clients.raw_client import RawClient
from tests.support.disks.hosts import Host, create_image, missing_prerequisite, running_host
from tests.support.servers.encryption import admin
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import INTERPRETER, ServerProcess
from tests.support.stores.cold_stores import PAYLOAD, Contents, fill, only_trees_cached
from tests.support.tiers import full

pytestmark = [pytest.mark.skipif(bool(missing_prerequisite()), reason=missing_prerequisite()), pytest.mark.asyncio]

DEADLINE_S = 60
READ_SHARE = 0.25
"""The share of the removed bytes that may be read. One page of each block is a sixteenth, and the tree adds some."""


@pytest.fixture
def host(request, tmp_path) -> Iterator[Host]:
    """Provide a host. An indirect parameter sets its read-ahead in KiB."""
    image = tmp_path / "volume.img"
    create_image(image, 2**31)
    with running_host(image, memory_bytes=2**29, read_ahead_kib=getattr(request, "param", 128)) as running:
        yield running


def rebooted(host: Host, contents: Contents, *options: str) -> ServerProcess:
    host.reboot()
    words = [*QUIET, *contents.options, *options]
    return ServerProcess(directory=host.directory / "data", command=host.command(*INTERPRETER), options=words)


async def read_bytes(host: Host) -> int:
    """Return the volume's counter once the server's deferred work is done."""
    await asyncio.to_thread(host.wait_idle)
    return host.reads().bytes


@pytest.mark.parametrize("host", [4096], indirect=True)
async def test_a_replay_reads_about_its_own_bytes_despite_a_large_read_ahead(host):
    contents = Contents(channels=100, count=256)
    fill(host.directory / "data", contents)
    with rebooted(host, contents) as server:
        async with await RawClient.connect(server.url, "reader") as client:
            before = await read_bytes(host)
            subscription = await client.subscribe(contents.names[7], start=pb.First)
            messages = await subscription.take(contents.count, timeout_s=DEADLINE_S)
            read = await read_bytes(host) - before
    assert [one.sequence for one in messages if one.data == PAYLOAD] == list(range(1, contents.count + 1))
    assert 0 < read / (contents.count * len(PAYLOAD)) < 1.5


@pytest.mark.full
@pytest.mark.parametrize("is_encrypted", [False, True], ids=["plain", "encrypted"])
async def test_a_purge_reads_a_small_part_of_what_it_removes(host, is_encrypted):
    contents, removed = Contents(channels=2, count=6000, is_encrypted=is_encrypted), 5003
    channel = contents.names[0]
    fill(host.directory / "data", contents)
    with rebooted(host, contents) as server:
        before = host.reads().bytes
        await admin("channels", "purge", channel, "--to-seq", removed, "--yes", "--server", server.url)
        read = await read_bytes(host) - before
        async with await RawClient.connect(server.url, "reader") as client:
            assert (await first_message(client, channel)).sequence == removed + 1
    assert read / (removed * len(PAYLOAD)) < READ_SHARE


@pytest.mark.parametrize("is_encrypted", [False, *full([True])], ids=["plain", "encrypted"])
@pytest.mark.full
async def test_publishing_at_the_limits_reads_a_small_part_of_what_it_removes(host, is_encrypted):
    contents, removed = Contents(channels=10, count=800, is_encrypted=is_encrypted), 500
    fill(host.directory / "data", contents)
    with rebooted(host, contents, "-mm", str(contents.count)) as server:
        async with await RawClient.connect(server.url, "publisher") as client:
            before = host.reads().bytes
            for _ in range(removed):
                acks = await asyncio.gather(*(client.publish(name, b"new") for name in contents.names))
                assert not any(ack.error for ack in acks)
            read = await read_bytes(host) - before
            assert {(await first_message(client, name)).sequence for name in contents.names} == {removed + 1}
    assert read / (contents.channels * removed * len(PAYLOAD)) < READ_SHARE


@pytest.mark.full
async def test_limits_and_compaction_read_the_small_blocks_of_many_channels_together(host):
    contents, kept = Contents(channels=32, count=400, has_small_blocks=True), 150
    fill(host.directory / "data", contents)
    server, before = rebooted(host, contents, "-mm", str(kept)), host.reads()
    with server:
        async with await RawClient.connect(server.url, "reader") as client:
            assert (await first_message(client, contents.names[-1])).sequence == contents.count - kept + 1

        # The deletion continues from the page cache while the volume is idle, and a restart would read the rest again.
        store, kept_bytes = host.directory / "data" / STORE_DIRECTORY, contents.channels * kept * len(PAYLOAD)
        wait_until(lambda: used_bytes(store) < 1.1 * kept_bytes, "the deletion", server, timeout_s=DEADLINE_S)
    assert (host.reads() - before).operations < contents.channels * (contents.count - kept) / 2
    server, before = rebooted(host, contents, "-file_compact_enabled=true"), host.reads()
    with server:
        server.wait_for_log("store compacted", timeout_s=DEADLINE_S)
    assert (host.reads() - before).operations < contents.channels * kept / 2


@pytest.mark.full
async def test_a_purge_of_small_blocks_reads_none_of_other_channels(host):
    contents, removed = Contents(channels=10, count=600, has_small_blocks=True), 500
    fill(host.directory / "data", contents)
    with rebooted(host, contents) as server:
        before = await read_bytes(host)
        await admin("channels", "purge", contents.names[3], "--to-seq", removed, "--yes", "--server", server.url)
        assert await read_bytes(host) - before < removed * len(PAYLOAD)


@pytest.mark.full
async def test_a_start_after_expiry_reads_little_and_delivers_no_expired_message(host):
    contents, expired = Contents(channels=4, count=4000), 3003
    period = fill(host.directory / "data", contents)
    # The messages are eleven minutes apart, so no further one expires during the test.
    server = rebooted(host, contents, "-ma", f"{period.age_ns(expired / contents.count)}ns")
    before = host.reads().bytes
    with server:
        async with await RawClient.connect(server.url, "reader") as client:
            messages = await asyncio.gather(*(first_message(client, name) for name in contents.names))
        read = await read_bytes(host) - before
    assert {message.sequence for message in messages} == {expired + 1}
    assert read / (contents.channels * expired * len(PAYLOAD)) < READ_SHARE


@pytest.mark.spec("B328")
async def test_expired_messages_are_neither_mirrored_nor_copied_during_their_removal(host, tmp_path):
    contents, expired = Contents(channels=1, count=8000), 7997
    (channel,), kept = contents.names, list(range(expired + 1, contents.count + 1))
    age_ns = fill(host.directory / "data", contents).age_ns(expired / contents.count)
    options = configure(tmp_path / "stan.conf", [], jetstream=f'mirror: ["{channel}"]')
    with host.throttled(0, 100, reads_only=True), rebooted(host, contents, *options, "-ma", f"{age_ns}ns") as server:
        copy = ("messages", "copy", channel, "copy", "--from", expired - 5, "--yes", "--server", server.url)
        assert f"messages {expired - 5} to {expired} are no longer stored" in await admin(*copy, status=1)
        mirrored = await stream_of(server.url, channel.replace(".", "-"), contents.count)
        async with await RawClient.connect(server.url, "reader") as client:
            last_copy = await (await client.subscribe("copy", start=pb.LastReceived)).next(timeout_s=DEADLINE_S)
    assert [seq for seq, _ in mirrored] == kept
    assert last_copy.sequence == len(kept)


@pytest.mark.full
async def test_pings_are_answered_while_a_replay_waits_for_the_disk(host):
    contents = Contents(channels=2, count=6000)
    fill(host.directory / "data", contents)
    with rebooted(host, contents) as server:
        async with (
            await RawClient.connect(server.url, "reader") as reader,
            await RawClient.connect(server.url, "other") as other,
        ):
            subscription = await reader.subscribe(contents.names[0], start=pb.First, auto_ack=False, ack_wait_s=600)
            await subscription.next(timeout_s=DEADLINE_S)
            await read_bytes(host)
            # A single page takes longer than a ping's timeout.
            with only_trees_cached(host.directory / "data"), host.throttled(100, reads_only=True):
                subscription.auto_ack = True
                for sequence in subscription.sequences:
                    subscription.ack(sequence)
                for _ in range(40):
                    assert (await other.ping()).error == ""
                    await asyncio.sleep(0.05)
                assert len(subscription.received) < contents.count
            await subscription.wait_count(contents.count, timeout_s=DEADLINE_S)
    assert subscription.sequences == list(range(1, contents.count + 1))
