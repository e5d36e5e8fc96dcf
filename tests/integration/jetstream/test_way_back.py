"""Tests `move-durable` behind a source, and `move-durable --back`, against a real JetStream."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest
import pytest_asyncio

from server.extensions.jetstream.api import JetStream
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

SOURCES = {"published": "published", "deleted": "deleted", "shared": "shared/shared", "filtered": "filtered/filtered"}
CONFIGURATION = f"""streaming {{
  allow_data_requests: true
  jetstream {{ mirror: ["test.>"], source: {json.dumps([f"{name}={entry}" for name, entry in SOURCES.items()])} }}
  store_limits {{ channels {{ test.failed_messages_are_not_skipped: {{ max_deliveries: 2 }} }} }}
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
    """A mirrored channel of ten messages. Its durable "d" has acknowledged two, and was moved with --keep."""
    async with scene_of(url, request.node.name.replace("_", ".", 1).replace("[", "-").rstrip("]")) as scene:
        await scene.publish(10)
        await scene.use("d", 2, (1, 2))
        await scene.moved("d", "--keep")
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


async def assert_stays(scene, reason, first=3):
    error = await scene.refusal("d", "--back", "--consumer", "d")
    assert reason in error
    assert f"resumes at message {first} " in error
    assert f"`stan-admin durables reset {scene.channel} d --client app --to SEQ`" in error
    assert await resumes_at(scene) == first
    return error


# ---- behind a source


@pytest.mark.spec("O748", "O749")
async def test_subscriber_moves_after_its_publishers_and_back(tmp_path):
    settings = "streaming { allow_data_requests: true, jetstream { %s } }"
    source = settings % 'source: ["orders=orders"], refuse_publishes: true'
    with NatsProcess(configuration=f'jetstream {{ store_dir: "{tmp_path}" }}') as nats:
        async with scene_of(nats.url, "orders") as scene:
            with server_with(nats, tmp_path, settings % 'mirror: ["orders"]'):
                await scene.publish(5)
            with server_with(nats, tmp_path, source):
                await publish_to_stream(scene, 5)
                await scene.use("d", 10, (1, 2, 3, 7))
                done = await scene.move("d", "--keep")
                assert (done.status, "STAN publish" in done.err) == (0, False), done
                assert await scene.drain("d") == [4, 5, 6, 8, 9, 10]

                await publish_to_stream(scene, 1)
                assert (await scene.moved("d", "--back"))["next"] == 11
                assert await resumes_at(scene) == 11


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
async def test_backlog_that_the_stream_lacks_is_refused_in_both_directions(url):
    async with scene_of(url, "deleted") as scene:
        await publish_to_stream(scene, 6)
        await scene.use("d", 6, (1, 2))
        await scene.moved("d", "--keep")
        await scene.api("STREAM.MSG.DELETE", seq=4)
        await pull(scene, 2)
        assert "its messages from 4 on are not exactly" in await scene.refusal("d", "--consumer", "second")
        await assert_stays(scene, "its messages from 4 on are not exactly")


@pytest.mark.spec("O748")
async def test_durable_behind_a_shared_stream_moves_once_it_has_caught_up(url):
    async with scene_of(url, "shared") as scene:
        for subject in ("shared", "shared.other", "shared"):
            await publish_to_stream(scene, 1, subject)
        await scene.use("d", 2, ())
        assert "The source has skipped some" in await scene.refusal("d")
        await scene.use("d", 2, (1, 2))
        await scene.moved("d")
        for subject in ("shared.other", "shared"):
            await publish_to_stream(scene, 1, subject)
        assert await scene.drain("d") == [5]


@pytest.mark.spec("O749")
async def test_way_back_needs_the_filter_of_the_source(url):
    async with scene_of(url, "filtered") as scene:
        await publish_to_stream(scene, 6)
        await scene.use("d", 6, (1, 2))
        await scene.moved("d", "--keep")
        await pull(scene, 2)
        assert (await scene.moved("d", "--back", "--dry-run"))["next"] == 5
        await declare(scene, filter_subject="filtered.other")
        await assert_stays(scene, 'has the filter "filtered.other", allowed: "filtered"')


# ---- the way back from a mirror's stream


@pytest.mark.spec("O749")
async def test_durable_returns_to_the_first_unacknowledged_message(scene):
    await pull(scene, 3)
    await pull(scene, 1, verdict=b"")
    await pull(scene, 2)
    assert (await scene.moved("d", "--back", "--dry-run"))["next"] == 6
    assert await resumes_at(scene) == 3
    done = await scene.move("d", "--back", "--yes")
    assert "resumes at message 6" in done.out
    assert "delivered again" in done.err
    assert await resumes_at(scene) == 6
    assert (await scene.moved("d", "--back"))["next"] == 6


@pytest.mark.spec("O749")
async def test_declared_consumer_must_be_named(scene):
    await declare(scene, filter_subject=scene.channel)
    await pull(scene, 3)
    assert 'The default name is "d"' in await scene.refusal("d", "--back")
    assert 'has no consumer "x"' in await scene.refusal("d", "--back", "--consumer", "x")
    assert (await scene.moved("d", "--back", "--consumer", "d"))["next"] == 6


@pytest.mark.spec("O749")
async def test_failed_messages_are_not_skipped(scene):
    await pull(scene, 2, verdict=b"-NAK")
    await pull(scene, 7)
    assert "which is message 11 of the channel" in await assert_stays(scene, "has max_deliver 2")
    await declare(scene)
    await assert_stays(scene, "has max_deliveries 2")


@pytest.mark.spec("O749")
async def test_messages_that_exhausted_a_former_limit_are_not_skipped(scene):
    await declare(scene, max_deliver=2)
    await pull(scene, 2, verdict=b"-NAK")
    await pull(scene, 7)
    await declare(scene)
    await assert_stays(scene, "has given up on messages")


@pytest.mark.spec("O749")
async def test_message_that_succeeded_after_a_failure_counts_as_processed(scene):
    await pull(scene, 1, verdict=b"-NAK")
    await pull(scene, 3)
    done = await scene.move("d", "--back", "--yes")
    assert "resumes at message 6" in done.out
    assert "was ever reset" in done.err


@pytest.mark.spec("O749")
@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        pytest.param({"ack_policy": "none"}, 'ack policy "none"', id="none"),
        pytest.param({"ack_policy": "all"}, 'ack policy "all"', id="all"),
        pytest.param({"deliver_policy": "last"}, 'deliver policy "last"', id="last"),
        pytest.param({"deliver_policy": "by_start_sequence", "opt_start_seq": 4}, "at stream sequence 4", id="later"),
    ],
)
async def test_recreated_consumer_is_refused(scene, settings, reason):
    await scene.api("CONSUMER.DELETE", "d")
    await declare(scene, **settings)
    await pull(scene, 1 if "deliver_policy" in settings else 4, verdict=b"" if "none" in settings.values() else b"+ACK")
    await assert_stays(scene, reason)


@pytest.mark.spec("O749")
async def test_durable_that_was_reset_below_the_start_of_its_consumer_stays(scene):
    """The redelivery makes up for the missing delivery, so only the recorded start shows the gap."""
    await pull(scene, 1, verdict=b"-NAK")
    await pull(scene, 3)
    words = ("durables", "reset", scene.channel, "d", "--to", "2", "--yes", "--server", scene.url)
    assert (await asyncio.to_thread(in_process, *words)).status == 0
    await assert_stays(scene, "started at stream sequence 3", first=2)


@pytest.mark.spec("O749")
async def test_reset_consumer_is_refused(scene):
    await scene.api("CONSUMER.RESET", "d", seq=4)
    await pull(scene, 3)
    await assert_stays(scene, "at most 3 of the 4 messages")


@pytest.mark.spec("O749")
@pytest.mark.parametrize("verb", ["PURGE", "MSG.DELETE"], ids=["purged", "deleted"])
async def test_removed_messages_are_not_skipped(scene, verb):
    await scene.api(f"STREAM.{verb}", seq=4)
    await pull(scene, 3)
    await assert_stays(scene, "the stream lacks messages")


@pytest.mark.spec("O749")
async def test_stream_ahead_of_the_channel_is_refused(scene):
    await publish_to_stream(scene, 1)
    await pull(scene, 9)
    await assert_stays(scene, "cannot follow consumer")


@pytest.mark.spec("O749")
async def test_wrong_durable_or_arguments_are_refused(scene):
    await pull(scene, 3)
    await scene.use("other", 1, ())
    assert "belongs to another durable" in await scene.refusal("other", "--back", "--consumer", "d")
    assert "cannot be combined" in await scene.refusal("--all", "--back")
    async with await RawClient.connect(scene.url, "app") as client:
        await client.subscribe(scene.channel, durable_name="d", auto_ack=False)
        assert "is online" in await scene.refusal("d", "--back")
        await client.close()
    assert await resumes_at(scene) == 3
