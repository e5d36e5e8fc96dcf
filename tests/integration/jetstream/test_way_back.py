"""Tests `move-durable` behind a source, `--back` and the other commands for moved durables, with a real JetStream."""

import asyncio
import json
import re
import shlex
from contextlib import asynccontextmanager

import pytest
import pytest_asyncio

from server.extensions.jetstream.client.api import JetStream
from server.nats.dial import Security
from server.nats.link import Link
from server.protocol import stan_pb2 as pb
from tests.support.clients.durable_scene import DEADLINE_S, S, Scene
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import RawNats
from tests.support.servers.server_process import ServerProcess

pytestmark = pytest.mark.asyncio

SOURCES = {"published": "published", "deleted": "deleted", "shared": "shared/shared"}
CONFIGURATION = f"""streaming {{
  allow_data_requests: true
  jetstream {{
    mirror: ["test.>", "queue.>"]
    refuse_publishes: false
    source: {json.dumps([f"{name}={entry}" for name, entry in SOURCES.items()])}
  }}
  store_limits {{ channels {{
    queue.full: {{ remove_acked: true, refuse_when_full: true, keep_for: ["d"] }}
  }} }}
}}"""


def server_with(nats, directory, configuration):
    (directory / "stan.conf").write_text(configuration)
    options = ("-c", str(directory / "stan.conf"), "-st", "FILE", "-dir", str(directory / "data"))
    return ServerProcess(nats_url=nats.url, options=options)


@asynccontextmanager
async def scene_of(url, channel):
    link = Link(name="test", servers=(url,), security=Security(), follows_announced=False, on_closed=None)
    await link.connect()
    try:
        async with await RawNats.connect(url) as nats:
            yield Scene(url, channel, nats, JetStream(link))
    finally:
        await link.close()


@pytest.fixture(scope="module")
def nats(tmp_path_factory):
    with NatsProcess(configuration=f'jetstream {{ store_dir: "{tmp_path_factory.mktemp("streams")}" }}') as nats:
        yield nats


@pytest.fixture(scope="module")
def url(nats, tmp_path_factory):
    async def create_streams():
        for name in SOURCES:
            async with scene_of(nats.url, name) as scene:
                await scene.api("STREAM.CREATE", name=name, subjects=[name, f"{name}.other"])

    asyncio.run(create_streams())
    with server_with(nats, tmp_path_factory.mktemp("server"), CONFIGURATION):
        yield nats.url


@pytest_asyncio.fixture
async def scene(url, request):
    """A mirrored channel of ten messages. Its durable "d" has acknowledged two, and has been moved."""
    async with scene_of(url, request.node.name.replace("_", ".", 1).replace("[", "-").rstrip("]")) as scene:
        await scene.publish(10)
        await scene.use("d", 2, (1, 2))
        await scene.moved("d")
        yield scene


async def publish_to_stream(scene, count, subject=""):
    for _ in range(count):
        reply = await scene.nats.request(subject or scene.channel, b"payload", timeout_s=DEADLINE_S)
        assert "seq" in json.loads(reply.data)


async def pull(scene, count, verdict=b"+ACK"):
    """Receive the next messages of consumer "d", and reply to each with `verdict`, unless that is empty."""
    subject, body = f"$JS.API.CONSUMER.MSG.NEXT.{scene.stream}.d", b'{"batch":1,"expires":%d}' % (DEADLINE_S * S)
    inbox, arrived = scene.nats.new_inbox(), asyncio.Queue()
    sid = scene.nats.subscribe(inbox, arrived.put_nowait)
    for _ in range(count):
        scene.nats.publish(subject, body, reply=inbox)
        message = await asyncio.wait_for(arrived.get(), DEADLINE_S)
        if verdict:
            await scene.nats.request(message.reply, verdict, timeout_s=DEADLINE_S)
    scene.nats.unsubscribe(sid)


async def declare(scene, **settings):
    config = {"durable_name": "d", "ack_policy": "explicit", "deliver_policy": "all"} | settings
    await scene.api("CONSUMER.CREATE", "d", stream_name=scene.stream, config=config)


async def resumes_at(scene):
    """Return the first message that the old subscriber receives."""
    async with await RawClient.connect(scene.url, "app") as client:
        subscription = await client.subscribe(scene.channel, durable_name="d", start=pb.First, auto_ack=False)
        await subscription.wait_count(1, timeout_s=DEADLINE_S)
        await client.close()
    return subscription.sequences[0]


async def admin(scene, *words):
    return await asyncio.to_thread(in_process, *words, "--server", scene.url)


async def listed_state(server):
    """Return the STATE of the only durable that `durables ls` lists."""
    done = await asyncio.to_thread(in_process, "durables", "ls", "--server", f"local://{server.pid}")
    _heading, row = done.out.splitlines()
    return row.split()[-1]


# ---- behind a source


@pytest.mark.spec("O748", "O749", "O1294", "O1296")
async def test_subscriber_moves_after_its_publishers_and_back(tmp_path):
    settings = "streaming { allow_data_requests: true, jetstream { %s } }"
    source = settings % 'source: ["orders=orders"]'
    with NatsProcess(configuration=f'jetstream {{ store_dir: "{tmp_path}" }}') as nats:
        async with scene_of(nats.url, "orders") as scene:
            with server_with(nats, tmp_path, settings % 'mirror: ["orders"]'):
                await scene.publish(5)
            with server_with(nats, tmp_path, source) as server:
                await publish_to_stream(scene, 5)
                await scene.use("d", 10, (1, 2, 3, 7))
                unconfirmed = await scene.move("d")
                assert (unconfirmed.status, "--yes" in unconfirmed.err) == (1, True), unconfirmed
                assert await scene.consumers() == []

                done = await scene.move("d", "--yes")
                assert (done.status, "STAN publish" in done.err) == (0, False), done
                assert await scene.drain("d") == [4, 5, 6, 8, 9, 10]
                assert await listed_state(server) == "moved"

                await publish_to_stream(scene, 1)
                back = await scene.moved("d", "--back")
                assert (back["next"], back["repeated"], back["reset_to"]) == (4, 6, 11)
                assert await listed_state(server) == "offline"
                assert await resumes_at(scene) == 4


@pytest.mark.spec("O748")
async def test_backlog_with_a_stan_publish_is_refused_until_it_is_acknowledged(url):
    async with scene_of(url, "published") as scene:
        await publish_to_stream(scene, 2)
        await scene.use("d", 2, (1, 2))
        async with await RawClient.connect(url, "publisher") as client:
            await client.publish_nowait(scene.channel, b"only in the channel")
            await client.close()
        await publish_to_stream(scene, 2)
        await scene.use("d", 3, ())
        assert "let the durable's application catch up" in await scene.refusal("d")
        assert await scene.consumers() == []

        await scene.use("d", 3, (3,))
        assert "a later STAN publish to the channel will not reach" in (await scene.move("d", "--dry-run")).err
        await scene.moved("d")
        assert await scene.drain("d") == [3, 4]


@pytest.mark.spec("O748", "O749")
async def test_backlog_that_the_stream_lacks_is_refused_but_does_not_prevent_the_way_back(url):
    async with scene_of(url, "deleted") as scene:
        await publish_to_stream(scene, 6)
        await scene.use("d", 6, (1, 2))
        await scene.moved("d")
        await scene.api("STREAM.MSG.DELETE", seq=4)
        await pull(scene, 2)
        assert (await scene.moved("d", "--back"))["next"] == 3
        assert "its messages from 4 on are not exactly" in await scene.refusal("d", "--consumer", "second")
        assert await resumes_at(scene) == 3


@pytest.mark.spec("O748")
async def test_durable_behind_a_shared_stream_moves_with_its_backlog(url):
    async with scene_of(url, "shared") as scene:
        for subject in ("shared", "shared.other", "shared"):
            await publish_to_stream(scene, 1, subject)
        await scene.use("d", 2, ())
        await scene.moved("d")
        for subject in ("shared.other", "shared"):
            await publish_to_stream(scene, 1, subject)
        await scene.wait_pending("d", 3)
        assert await scene.drain("d") == [1, 3, 5]


# ---- the way back from a mirror's stream


@pytest.mark.spec("O749", "O1295")
async def test_durable_keeps_its_position_and_the_suggested_reset_shortens_the_repetition(scene):
    await pull(scene, 3)
    await pull(scene, 1, verdict=b"")
    await pull(scene, 2)
    planned = await scene.moved("d", "--back", "--dry-run")
    assert (planned["next"], planned["repeated"], planned["reset_to"]) == (3, 3, 6)

    done = await scene.move("d", "--back", "--yes")
    assert "resumes at message 3: this repeats 3 messages" in done.out, done
    assert "never reset" in done.err
    assert ('Consumer "d" is deleted' in done.out, await scene.consumers()) == (True, [])
    assert "is not marked as moved" in (await scene.move("d", "--back", "--dry-run")).out
    assert "is not marked as moved" in (await scene.move("d", "--back", "--yes")).out
    assert (await scene.moved("d", "--back"))["next"] == 3

    (suggested,) = re.findall(r"`stan-admin (durables reset .*?)`", done.err)
    assert (await admin(scene, *shlex.split(suggested), "--yes")).status == 0
    assert await resumes_at(scene) == 6


@pytest.mark.spec("O749")
async def test_message_that_a_reset_of_the_consumer_has_passed_is_not_skipped(scene):
    """The redelivery makes up for the missing delivery, so the consumer's counters show no trace of the reset."""
    await scene.api("CONSUMER.RESET", "d", seq=4)
    await pull(scene, 1, verdict=b"-NAK")
    await pull(scene, 3)
    await scene.moved("d", "--back")
    assert await resumes_at(scene) == 3


@pytest.mark.spec("O749")
async def test_acks_after_a_poison_message_are_kept(url):
    async with scene_of(url, "test.poison") as scene:
        await scene.publish(6)
        await scene.use("d", 6, (1, 3, 4, 5))
        await scene.moved("d")
        assert "durables reset" not in (await scene.move("d", "--back", "--yes")).err
        async with await RawClient.connect(url, "app") as client:
            subscription = await client.subscribe(scene.channel, durable_name="d", auto_ack=False)
            await subscription.wait_until(lambda: 6 in subscription.sequences)
            await client.close()
        assert subscription.sequences == [2, 6]


@pytest.mark.spec("O749")
async def test_declared_consumer_is_found_by_the_mark(scene):
    await declare(scene, filter_subject=scene.channel)
    await pull(scene, 3)
    back = await scene.moved("d", "--back")
    assert (back["consumer"], back["next"], back["reset_to"]) == ("d", 3, 6)
    assert await scene.consumers() == []


@pytest.mark.spec("O749", "O1295")
async def test_way_back_waits_until_the_consumer_has_finished_what_the_channel_has_removed(scene):
    await scene.purge(5)
    await pull(scene, 2)
    assert "--force" in await scene.refusal("d", "--back")
    assert "--force" in await scene.refusal("d", "--back", "--dry-run")
    assert (await scene.moved("d", "--back", "--force", "--dry-run"))["may_lose"] == 1

    await pull(scene, 1)
    assert "may_lose" not in await scene.moved("d", "--back")
    assert await resumes_at(scene) == 6


@pytest.mark.spec("O749", "O1295")
async def test_force_returns_without_the_consumer_and_says_what_may_be_lost(scene):
    await scene.purge(5)
    await scene.api("CONSUMER.DELETE", "d")
    assert "--force" in await scene.refusal("d", "--back")
    done = await scene.move("d", "--back", "--force", "--yes")
    assert "position is unknown (the channel's stream has no consumer" in done.out, done
    assert "has removed 3 earlier messages" in done.out
    assert await resumes_at(scene) == 6


# ---- moving again, and the other commands


@pytest.mark.spec("O1294")
async def test_output_says_what_happens_to_the_consumer(scene):
    assert "it already existed" in (await scene.move("d", "--yes")).out
    await scene.api("CONSUMER.DELETE", "d")
    assert "recreates the missing pull consumer" in (await scene.move("d", "--dry-run")).out
    assert "has been recreated" in (await scene.move("d", "--yes")).out

    await pull(scene, 1, verdict=b"")
    await scene.moved("d", "--back", "--force")
    await scene.use("d", 8, (3,))
    assert "--replace" in await scene.refusal("d")
    assert "repeats at most 1 message" in (await scene.move("d", "--adopt", "--dry-run")).out
    assert "pass --yes" in (await scene.move("d", "--replace")).err
    await scene.api("STREAM.MSG.DELETE", seq=5)
    assert "--accept-loss" in await scene.refusal("d", "--replace", "--dry-run")
    assert "gives up at most 1 message" in (await scene.move("d", "--replace", "--accept-loss", "--yes")).out
    assert await scene.drain("d") == [4, 6, 7, 8, 9, 10]


@pytest.mark.spec("O749", "O1288")
async def test_forced_return_loses_nothing_that_only_the_consumer_has(url):
    async with scene_of(url, "test.accident") as scene:
        await scene.publish(6)
        await scene.use("d", 6, (1,), queue_group="g")
        await scene.moved("d:g")
        await scene.purge(4)
        await scene.moved("d:g", "--back", "--force")
        await scene.use("d", 2, (5, 6), queue_group="g")
        assert "is not marked as moved" in await scene.refusal("d:g", "--back")
        assert "--accept-loss" in await scene.refusal("d:g", "--replace")
        await scene.moved("d:g", "--adopt")
        assert await scene.drain("d-g") == [2, 3, 4, 5, 6]


@pytest.mark.spec("O1296")
async def test_moved_durable_is_not_reset_and_is_removed_only_by_name(scene):
    done = await admin(scene, "durables", "reset", scene.channel, "d", "--to", "new", "--yes")
    assert done.status == 1
    assert f"`stan-admin jetstream move-durable {scene.channel} d --client app --back`" in done.err

    done = await admin(scene, "durables", "rm", scene.channel, "*", "--yes", "--json")
    assert (done.document, "moved to JetStream" in done.err) == ([], True)
    done = await admin(scene, "durables", "rm", scene.channel, "d", "--yes", "--json")
    assert done.document["moved_consumer"] == "d"
    assert ("backlog" in done.err, "keep_for" in done.err) == (False, False)
    assert await scene.drain("d") == list(range(3, 11))


@pytest.mark.spec("O1296")
async def test_removal_warns_if_the_work_queue_would_wait_for_the_moved_durable(url):
    async with scene_of(url, "queue.full") as scene:
        await scene.publish(2)
        await scene.use("d", 2, (1,))
        await scene.moved("d")
        done = await admin(scene, "durables", "rm", scene.channel, "d", "--dry-run")
        assert '`keep_for` lists "d"' in done.err, done
