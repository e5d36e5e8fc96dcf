"""Moves durables of a channel whose stream had an early publisher, with a real JetStream."""

import asyncio
import json

import pytest
import pytest_asyncio

from server.extensions.jetstream.client.api import JetStream
from server.nats.dial import Security
from server.nats.link import Link
from tests.support.clients.durable_scene import DEADLINE_S, Scene
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import RawNats
from tests.support.servers.server_process import ServerProcess

pytestmark = pytest.mark.asyncio

MAX_BYTES = 20_000
CONFIGURATION = f"""streaming {{
  allow_data_requests: true
  jetstream {{ mirror: ["test.>"] }}
  store_limits {{ max_bytes: {MAX_BYTES} }}
}}"""


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    directory = tmp_path_factory.mktemp("server")
    (directory / "stan.conf").write_text(CONFIGURATION)
    options = ("-c", str(directory / "stan.conf"), "-st", "FILE", "-dir", str(directory / "data"))
    with (
        NatsProcess(configuration=f'jetstream {{ store_dir: "{directory / "streams"}" }}') as nats,
        ServerProcess(nats_url=nats.url, options=options),
    ):
        yield nats.url


@pytest_asyncio.fixture
async def scene(url, request):
    """A mirrored channel of five messages."""
    link = Link(name="test", servers=(url,), security=Security(), follows_announced=False, on_closed=None)
    await link.connect()
    try:
        async with await RawNats.connect(url) as nats:
            scene = Scene(url, request.node.name.replace("_", ".", 1), nats, JetStream(link))
            await scene.publish(5)
            yield scene
    finally:
        await link.close()


async def admin(scene, *words):
    return await asyncio.to_thread(in_process, "jetstream", *words, "--server", scene.url)


async def publish(scene, count):
    async with await RawClient.connect(scene.url, "publisher") as client:
        await asyncio.gather(*(client.publish_nowait(scene.channel, b"payload") for _ in range(count)))
        await client.close()


async def publish_to_stream(scene, data):
    assert "seq" in json.loads((await scene.nats.request(scene.channel, data, timeout_s=DEADLINE_S)).data)


async def switch(scene):
    done = await admin(scene, "move-publishers", scene.channel, "--yes")
    assert done.status == 0, done


async def cross(scene):
    """Give the stream an early message 6, and the channel 6 to 8. After the switch, the channel has the former as 9."""
    await publish_to_stream(scene, b"early")
    assert (await admin(scene, "verify", scene.channel)).status == 1  # which makes the mirror notice it
    await publish(scene, 3)
    await switch(scene)


async def consume(scene, count):
    """Acknowledge the next messages of the consumer `d`."""
    inbox, arrived = scene.nats.new_inbox(), asyncio.Queue()
    scene.nats.subscribe(inbox, arrived.put_nowait)
    scene.nats.publish(f"$JS.API.CONSUMER.MSG.NEXT.{scene.stream}.d", b"%d" % count, reply=inbox)
    for _ in range(count):
        message = await asyncio.wait_for(arrived.get(), DEADLINE_S)
        await scene.nats.request(message.reply, b"+ACK", timeout_s=DEADLINE_S)


@pytest.mark.spec("O1342")
async def test_consumer_starts_before_the_crossing(scene):
    await cross(scene)
    await scene.use("before", 9, (1, 2))
    await scene.use("inside", 9, range(1, 9))
    await scene.use("after", 9, range(1, 10))

    for durable, start in (("before", 3), ("inside", 6)):
        assert "different orders" in await scene.refusal(durable)
        assert (await scene.moved(durable, "--accept-loss"))["next"] == start
    assert (await scene.moved("after"))["next"] == 10


@pytest.mark.spec("O1342")
async def test_rollback_counts_nothing_inside_the_crossing(scene):
    await scene.use("d", 5, (1, 2))
    await scene.moved("d")
    await cross(scene)

    # The consumer processes 3 to 5, the early message, and the copy of the channel's 6. It has not seen 7.
    await consume(scene, 5)
    assert (await scene.moved("d", "--back"))["reset_to"] == 6


@pytest.mark.spec("O1342")
async def test_second_crossing_does_not_hide_the_first(scene):
    await scene.use("d", 5, (1, 2))
    await scene.moved("d")
    await cross(scene)
    await scene.use("inside", 9, range(1, 9))  # it needs the early message, which the stream has as 6
    await consume(scene, 5)
    assert (await admin(scene, "move-publishers", scene.channel, "--back", "--yes")).status == 0
    await cross(scene)

    start = (await scene.moved("inside", "--accept-loss"))["next"]
    reset_to = (await scene.moved("d", "--back")).get("reset_to", 0)
    assert (start <= 6, reset_to <= 7) == (True, True), (start, reset_to)
