"""Tests mirrors while channels are recreated, restored or moved, and streams are edited, rolled back or deleted."""

import asyncio
import json
import os
import shutil
import signal
from base64 import b64decode
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from server.extensions.jetstream.client.names import candidates
from server.nats.reader import header_value
from server.protocol.data_api import subject
from tests.support.clients.jetstream import jetstream_in
from tests.support.clients.raw_client import DEFAULT_CLUSTER_ID, RawClient
from tests.support.commands.admin_process import Done, in_process
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.network.raw_nats import RawNats
from tests.support.servers.server_process import ServerProcess

DEADLINE_S = 60
MAX_PAYLOAD = 1024 * 1024

CONFIGURATION = """streaming {
    allow_data_requests: true
    store_limits { max_channels: 0, channels { "small.*": { max_bytes: 20000 }, "few.*": { max_msgs: 3 } } }
    jetstream { mirror: [">"], streams: ["chosen.eu=taken-name"], %s }
}"""


@dataclass
class Scene:
    """A STAN client, and an operator's connection to JetStream."""

    client: RawClient
    nats: RawNats

    async def publish(self, channel: str, *payloads: bytes, reply: str = "") -> None:
        async with asyncio.timeout(DEADLINE_S):
            acks = await asyncio.gather(*(self.client.publish_nowait(channel, one, reply=reply) for one in payloads))
        assert not any(ack.error for ack in acks), acks

    async def api(self, verb: str, **fields: object) -> Any:
        payload = json.dumps(fields).encode() if fields else b""
        return json.loads((await self.nats.request(f"$JS.API.{verb}", payload, timeout_s=DEADLINE_S)).data)

    async def config(self, stream: str) -> Any:
        return (await self.api(f"STREAM.INFO.{stream}"))["config"]

    async def edit(self, stream: str, **changes: object) -> None:
        assert "error" not in await self.api(f"STREAM.UPDATE.{stream}", **await self.config(stream) | changes)

    async def data(self, verb: str, **fields: object) -> Any:
        request = (subject(DEFAULT_CLUSTER_ID, verb), json.dumps(fields).encode())
        return json.loads((await self.client.nats.request(*request, timeout_s=DEADLINE_S)).data)["result"]

    async def delete_channel(self, channel: str) -> None:
        (found,) = (await self.data("read.channels", channel=channel))["channels"]
        await self.data("change.channels.delete", channel=channel, id=found["id"])

    async def statuses(self) -> dict[str, Any]:
        defaults = {"offset": 0, "lost": 0, "lost_sequences": []}
        return {one["channel"]: defaults | one for one in (await self.data("read.jetstream.status"))["copies"]}

    async def wait_clean(self, count: int) -> None:
        await eventually(self.statuses, lambda found: sum(map(_is_clean, found.values())) == count)

    async def status(self, channel: str, trouble: str = "") -> Any:
        """Wait until the mirror has caught up, or reports `trouble`, and return its status."""

        async def ask() -> Any:
            return (await self.statuses()).get(channel, {"lag": 1, "trouble": ""})

        return await eventually(ask, lambda one: trouble in one["trouble"] if trouble else _is_clean(one))

    async def messages(self, stream: str, last: int) -> list[tuple[bytes, bytes]]:
        """Wait until the stream ends at `last`, and return the payloads and headers of its messages."""
        info = await eventually(
            lambda: self.api(f"STREAM.INFO.{stream}"), lambda one: one.get("state", {}).get("last_seq") == last
        )
        found = [
            await self.api(f"STREAM.MSG.GET.{stream}", seq=seq) for seq in range(info["state"]["first_seq"], last + 1)
        ]
        kept = [one["message"] for one in found if "message" in one]
        return [(b64decode(one.get("data", "")), b64decode(one.get("hdrs", ""))) for one in kept]

    async def payloads(self, stream: str, last: int) -> bytes:
        """Return the stream's payloads with spaces between them, and `-` for a placeholder."""
        found = await self.messages(stream, last)
        return b" ".join(b"-" if header_value(headers, b"Stan-Lost") else data for data, headers in found)


def _is_clean(status: Any) -> bool:
    return not (status["lag"] or status["trouble"])


async def eventually(ask: Callable[[], Awaitable[Any]], is_wanted: Callable[[Any], object]) -> Any:
    found = None
    with suppress(TimeoutError):
        async with asyncio.timeout(DEADLINE_S):
            while not is_wanted(found := await ask()):
                await asyncio.sleep(0.05)
            return found
    raise AssertionError(found)


@asynccontextmanager
async def scene_of(server: ServerProcess, nats: NatsProcess) -> AsyncIterator[Scene]:
    async with (
        await RawClient.connect(server.url, f"app-{free_port()}") as client,
        await RawNats.connect(nats.url) as js,
    ):
        yield Scene(client, js)


def server_in(directory: Path, nats_url: str | None, settings: str = "") -> ServerProcess:
    (directory / "stan.conf").write_text(CONFIGURATION % settings)
    return ServerProcess(directory=directory / "data", nats_url=nats_url, options=("-c", str(directory / "stan.conf")))


Pair = tuple[ServerProcess, NatsProcess]


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    directory = tmp_path_factory.mktemp("mirror")
    with jetstream_in(directory) as nats, server_in(directory, nats.url) as server:
        yield server, nats


@pytest.mark.spec("O720")
@pytest.mark.asyncio
async def test_mirror_appends_a_recreated_channels_messages_to_the_existing_stream(pair: Pair) -> None:
    """A recreated channel starts again at sequence 1, so the mirror adds an offset to get the stream's sequence.

    The offset stays correct if the stream is purged, or deleted and recreated.
    """
    async with scene_of(*pair) as scene:
        await scene.publish("again", b"a", b"b")
        await scene.status("again")
        await scene.delete_channel("again")
        await scene.publish("again", b"c", b"d", b"e")
        assert await scene.payloads("again", 5) == b"a b c d e"
        await scene.api("STREAM.PURGE.again")
        await scene.edit("again", max_msgs=1, discard="new")
        await scene.publish("again", b"f", b"never", b"mirrored")
        await scene.status("again", "maximum messages exceeded")
        await scene.delete_channel("again")
        await asyncio.to_thread(pair[0].wait_for_log, 'before stream "again" confirmed its messages 5 to 6')
        await scene.api("STREAM.PURGE.again")
        await scene.publish("again", b"g")
        assert await scene.payloads("again", 7) == b"g"
        status = await scene.status("again")
        assert (status["offset"], status["lost"], status["deleted_sequences"]) == (6, 2, [[5, 6]])
        await scene.api("STREAM.DELETE.again")
        await scene.publish("again", b"h")
        assert await scene.payloads("again", 8) == b"g h"
        assert (await scene.status("again"))["offset"] == 6


@pytest.mark.spec("O722")
@pytest.mark.asyncio
async def test_another_publisher_is_reported_until_its_message_is_removed(pair: Pair) -> None:
    async with scene_of(*pair) as scene:
        await scene.publish("shared", b"a")
        await scene.status("shared")
        await scene.nats.request("shared", b"foreign", timeout_s=DEADLINE_S)
        await scene.publish("shared", b"b")
        await scene.status("shared", "stan-admin jetstream move-publishers shared")
        await scene.publish("shared", b"c")
        await scene.api("STREAM.MSG.DELETE.shared", seq=2)
        assert await scene.payloads("shared", 4) == b"a b c"
        status = await scene.status("shared")
        assert (status["offset"], status["lost"]) == (1, 0)


@pytest.mark.spec("O722")
@pytest.mark.asyncio
async def test_mirror_reports_a_loss_or_an_error_if_another_client_writes_to_its_stream(pair: Pair) -> None:
    """The client's message takes the stream sequence that the channel's next message needs."""
    async with scene_of(*pair) as scene:
        await scene.publish("raced", b"a")
        await scene.status("raced")
        await scene.nats.request("raced", b"foreign", timeout_s=DEADLINE_S)
        await scene.publish("raced", b"b", b"c", b"d")
        found = await eventually(scene.statuses, lambda one: one["raced"]["lost"] or "wrote" in one["raced"]["trouble"])
        status = found["raced"]
        if status["lost"]:  # otherwise the idle check came first, or the first message was sent alone
            assert (status["lost_sequences"], await scene.payloads("raced", 4)) == ([[2, 2]], b"a foreign c d")


@pytest.mark.spec("O724")
@pytest.mark.asyncio
async def test_every_channel_gets_its_own_stream(pair: Pair) -> None:
    names = ["n.a.b", "n.a-b", "n-a.b", "n\\b", "zürich.東京", "x" * 255, "$money", "_under", "error", '"%d"', "a=b"]
    names += ["Nats-Expected-Last-Sequence", "chosen.eu", "taken.name"]
    async with scene_of(*pair) as scene:
        await asyncio.gather(*(scene.publish(name, name.encode()) for name in names))
        streams = {name: (await scene.status(name))["stream"] for name in names}
        assert (streams["chosen.eu"], streams["taken.name"]) == ("taken-name", candidates("taken.name")[1])
        for name in names[:3]:
            await scene.delete_channel(name)
        for name in reversed(names):
            await scene.publish(name, b"2")
        for name, stream in streams.items():
            assert await scene.payloads(stream, 2) == name.encode() + b" 2"
        for name in ("$JS.API.x", f"_STAN.discover.{DEFAULT_CLUSTER_ID}"):
            await scene.publish(name, b"x")
            await scene.status(name, "jetstream.prefix")
            await scene.delete_channel(name)


@pytest.mark.spec("O725", "O726")
@pytest.mark.asyncio
async def test_replies_and_large_messages_do_not_block(pair: Pair) -> None:
    replies = ["x\r\nNats-Rollup: all", "Nats-Rollup: all", "Nats-Msg-Id: x", "Nats-Msg-Id: x", "plain.reply"]
    async with scene_of(*pair) as scene:
        await scene.api("STREAM.CREATE.odd", name="odd", subjects=["odd"], allow_rollup_hdrs=True)
        for reply in replies:
            await scene.publish("odd", b"m", reply=reply)
        *encoded, (_, plain) = await scene.messages("odd", 5)
        assert [b64decode(header_value(one, b"Stan-Reply-Base64") or "").decode() for _, one in encoded] == replies[:-1]
        assert header_value(plain, b"Stan-Reply") == b"plain.reply"
        await scene.publish("odd", large := b"x" * (MAX_PAYLOAD - 105))
        assert (await scene.messages("odd", 6))[-1][0] == large
        await scene.edit("odd", max_msg_size=200)
        await scene.publish("odd", b"y" * 130, b"z" * 200, b"last")
        assert (await scene.payloads("odd", 9)).endswith(b" " + b"y" * 130 + b" - last")
        assert (await scene.status("odd"))["lost_sequences"] == [[8, 8]]
        await scene.edit("odd", sealed=True)
        await scene.publish("odd", b"refused")
        assert (await scene.status("odd", "sealed"))["lag"] == 1
        await scene.delete_channel("odd")


@pytest.mark.spec("O723")
@pytest.mark.asyncio
async def test_stream_follows_the_limits_of_its_channel_but_reserves_nothing(tmp_path: Path) -> None:
    """A reload of the channel's limits must not overwrite a user's edits to the stream."""
    with jetstream_in(tmp_path) as nats, server_in(tmp_path, nats.url) as server:
        async with scene_of(server, nats) as scene:
            await asyncio.gather(*(scene.publish(f"many.{number}", b"m") for number in range(100)))
            await scene.wait_clean(100)
            await scene.publish("small.a", b"m")
            await scene.status("small.a")
            assert (await scene.config("small-a"))["max_bytes"] == -1
            await scene.edit("small-a", description="mine", max_msgs=5000)
            await scene.publish("small.a", *[b"x" * 500] * 100)
            conf = tmp_path / "stan.conf"
            conf.write_text(
                conf.read_text().replace("max_bytes: 20000", 'max_bytes: 1GB, max_msgs: 9000, max_age: "1m"')
            )
            os.kill(server.pid, signal.SIGHUP)
            config = await eventually(lambda: scene.config("small-a"), lambda one: one["max_age"] == 60_000_000_000)
            assert (config["description"], config["max_msgs"], config["max_bytes"]) == ("mine", 5000, -1)


@pytest.mark.spec("O723")
@pytest.mark.asyncio
async def test_mirror_reports_insufficient_jetstream_storage_and_resumes_when_it_is_raised(tmp_path: Path) -> None:
    """The NATS account requires `max_bytes` on every stream, so JetStream reserves room for a full channel."""
    accounts = "accounts { A { jetstream { max_bytes_required: true }, users: [{ user: a, password: a }] } }"
    with jetstream_in(tmp_path, f"{accounts}\nno_auth_user: a") as nats, server_in(tmp_path, nats.url) as server:
        async with scene_of(server, nats) as scene:
            await scene.publish("small.a", *[b"m"] * 300)
            await scene.publish("large", b"m")
            await scene.status("large", "The stream needs a max_bytes, which JetStream reserves")
            await scene.status("small.a")
            state = (await scene.api("STREAM.INFO.small-a"))["state"]
            assert state["messages"] == 300
            assert state["bytes"] > 20000, "the stream counts more than the channel"
        nats.stop()
        nats.configuration = nats.configuration.replace("200MB", "3GB")
        nats.start()
        await asyncio.to_thread(server.wait_for_log, 'Resumed mirroring channel "large"')


def replace_directory(live: Path, saved: Path) -> None:
    shutil.rmtree(live)
    saved.rename(live)


@pytest.mark.spec("O720", "O721")
@pytest.mark.asyncio
async def test_mirror_appends_new_messages_of_a_channel_restored_from_an_older_backup(tmp_path: Path) -> None:
    """The restored channel reuses sequence numbers that the stream already has.

    The mirror must append the new messages after the stream's last one, and must still report a loss that it recorded
    before the backup.
    """
    nats = jetstream_in(tmp_path)
    with server_in(tmp_path, None, f'url: "{nats.url}"') as server:
        async with await RawClient.connect(server.url, "early") as client:
            scene = Scene(client, client.nats)
            await scene.publish("few.a", b"1", b"2", b"3", b"4", b"5")
            await scene.publish("restored", b"a", b"b")
            await scene.status("restored", "not connected to NATS")
        with nats:
            async with scene_of(server, nats) as scene:
                assert await scene.payloads("few-a", 5) == b"3 4 5"
                await scene.status("restored")
            server.stop()
            shutil.copytree(tmp_path / "data", tmp_path / "backup")
            server.start()
            async with scene_of(server, nats) as scene:
                await scene.publish("restored", b"c", b"d")
                await scene.messages("restored", 4)
        server.stop()
        replace_directory(tmp_path / "data", tmp_path / "backup")
        server.start()
        async with await RawClient.connect(server.url, "late") as client:
            await Scene(client, client.nats).publish("restored", b"x", b"y", b"z")
        with nats:
            async with scene_of(server, nats) as scene:
                assert await scene.payloads("restored", 7) == b"a b c d x y z"
                assert (await scene.status("restored"))["offset"] == 2
                assert (await scene.status("few.a"))["lost_sequences"] == [[1, 2]]


@pytest.mark.spec("O721")
@pytest.mark.asyncio
async def test_mirror_reports_messages_that_jetstream_lost_and_that_cannot_be_copied_again(tmp_path: Path) -> None:
    """The mirror can copy a lost message again only if the channel has it and its stream sequence is free.

    Stream "torn" has a truncated file, but JetStream does not reuse the lost sequences. Stream "gone" is rolled back,
    and its channel is deleted and recreated.
    """
    nats = jetstream_in(tmp_path)
    with server_in(tmp_path, None, f'url: "{nats.url}"') as server:
        for payloads in ([b"1"], [b"2", b"3"]):
            with nats:
                async with scene_of(server, nats) as scene:
                    await scene.publish("torn", *payloads)
                    await scene.publish("gone", *payloads)
                    await scene.wait_clean(2)
            if payloads == [b"1"]:
                (stream,) = tmp_path.glob("js/**/streams/gone")
                shutil.copytree(stream, tmp_path / "saved")
        replace_directory(stream, tmp_path / "saved")
        (block,) = tmp_path.glob("js/**/torn/msgs/*.blk")
        os.truncate(block, block.stat().st_size // 2)
        async with await RawClient.connect(server.url, "app") as client:
            scene = Scene(client, client.nats)
            await scene.status("gone", "not connected to NATS")
            await scene.delete_channel("gone")
            await scene.publish("gone", b"new")
        with nats:
            async with scene_of(server, nats) as scene:
                assert await scene.payloads("gone", 4) == b"1 - - new"
                for name in ("gone", "torn"):
                    assert (await scene.status(name))["lost_sequences"] == [[2, 3]]


@pytest.mark.spec("O721")
@pytest.mark.asyncio
async def test_mirror_copies_messages_again_after_jetstream_behind_a_leaf_node_is_rolled_back(tmp_path: Path) -> None:
    """JetStream restarts with an older copy of its data.

    The server is connected to a leaf node, so its own connection stays up, and the mirror must notice the missing
    messages unprompted.
    """
    port, channels = free_port(), [f"idle.{number}" for number in range(20)]
    hub = jetstream_in(tmp_path, f'leafnodes {{ listen: "{HOST}:{port}" }}')
    hub.configuration = hub.configuration.replace("max_file", "domain: hub, max_file")
    leaf = NatsProcess(configuration=f'leafnodes {{ remotes: [{{ url: "nats://{HOST}:{port}" }}] }}')
    large = b"x" * (MAX_PAYLOAD - 1000)  # JetStream's reply with this message in base64 would close the leaf connection
    with hub, leaf, server_in(tmp_path, leaf.url, "domain: hub") as server:
        for last, payloads in ((1, [b"1"]), (6, [b"2", b"3", b"4", b"5", b"6"])):
            async with scene_of(server, hub) as scene:
                await scene.publish("large", large)
                for name in (*channels, "few.a"):
                    for payload in payloads:
                        await scene.publish(name, payload)
                        if name == "few.a":  # its limit must not overtake the mirror
                            await scene.messages("few-a", int(payload))
                await scene.wait_clean(22)
            hub.stop()
            if last == 1:
                shutil.copytree(tmp_path / "js", tmp_path / "saved")
            else:
                replace_directory(tmp_path / "js", tmp_path / "saved")
            hub.start()
        async with scene_of(server, hub) as scene:
            for name in channels:
                assert await scene.payloads(name.replace(".", "-"), 6) == b"1 2 3 4 5 6"
            assert [one[0] for one in await scene.messages("large", 2)] == [large, large]
            assert await scene.payloads("few-a", 6) == b"4 5 6"
            assert (await scene.status("few.a"))["lost_sequences"] == [[2, 3]]
        assert "maximum payload" not in leaf.log.lower()


@pytest.mark.spec("O720")
@pytest.mark.asyncio
async def test_mirror_continues_at_the_streams_next_sequence_after_its_channel_moves_to_another_cluster_group(
    tmp_path: Path,
) -> None:
    """The channel was once recreated, so its sequences are lower than the stream's by a fixed offset.

    The move must pass this offset to the receiving cluster group.
    """
    with ExitStack() as running:
        nats, groups = running.enter_context(jetstream_in(tmp_path)), []
        for name, channels in (("first", '">": {}'), ("second", "")):
            (conf := tmp_path / f"{name}.conf").write_text(
                f"""streaming {{
                    partitioning: true, allow_data_requests: true, store_limits {{ channels {{ {channels} }} }}
                    cluster {{ group: {name}, bootstrap: true, node_id: {name}, log_path: "{tmp_path}/{name}-log" }}
                    jetstream {{ mirror: ["moved"] }}
                }}"""
            )
            groups.append(
                running.enter_context(ServerProcess(nats_url=nats.url, options=("-c", str(conf), "-clustered")))
            )
        async with scene_of(groups[0], nats) as scene:
            await scene.publish("moved", b"old")
            await scene.messages("moved", 1)
            assert (await admin(nats, "channels", "delete", "moved", "--yes")).status == 0
            await scene.publish("moved", b"a")
            await scene.messages("moved", 2)
            await scene.api("STREAM.PURGE.moved")  # so that only the binding can tell the offset
            for group, payload in (("second", b"b"), ("first", b"c")):
                assert (await admin(nats, "channels", "move", "moved", "--to", group)).status == 0
                await scene.publish("moved", payload)
            assert await scene.payloads("moved", 4) == b"b c"
        assert [one.log.count("the offset is now") + one.log.count("was deleted before") for one in groups] == [1, 0]


async def admin(nats: NatsProcess, *words: str) -> Done:
    return await asyncio.to_thread(in_process, *words, "--server", nats.url)
