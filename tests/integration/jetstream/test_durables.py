"""Tests `stan-admin jetstream move-durable` against one server and its JetStream. Each test has its own channel."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from typing import Any

import pytest
import pytest_asyncio

from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.client.api import JetStream, JetStreamError
from server.extensions.jetstream.client.streams import nats_version
from server.extensions.jetstream.consumers.creation import BATCH_MAX, create_consumer, create_declarable
from server.extensions.jetstream.consumers.settings import start_settings
from server.nats.dial import Security
from server.nats.link import Link
from server.protocol import stan_pb2 as pb
from tests.support.clients.durable_scene import ACK_WAIT_S, DEADLINE_S, S, Scene
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import RawNats
from tests.support.servers.server_process import ServerProcess

pytestmark = pytest.mark.asyncio

CONFIGURATION = """streaming {
  allow_data_requests: true
  jetstream { mirror: ["test.>"], source: ["shared=shared/shared", "copy=test-copied"] }
  store_limits { max_bytes: 16MB, channels {
    test.queue_group_becomes_a_consumer: {
      max_deliveries: 3, dead_letters: "dead.{channel}", redelivery_backoff: ["20m", "30m", "40m"]
    }
    test.unacked_messages_survive_the_move: { max_deliveries: 1 }
  } }
}"""


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[NatsProcess, ServerProcess]]:
    directory = tmp_path_factory.mktemp("durables")
    (directory / "stan.conf").write_text(CONFIGURATION)
    with (
        NatsProcess(configuration=f'jetstream {{ store_dir: "{directory}" }}') as nats,
        ServerProcess(nats_url=nats.url, options=("-c", str(directory / "stan.conf"))) as server,
    ):
        yield nats, server


@pytest_asyncio.fixture
async def scene(servers: tuple[NatsProcess, ServerProcess], request: pytest.FixtureRequest) -> AsyncIterator[Scene]:
    url = servers[0].url
    # The channel is named after the test, and CONFIGURATION refers to some of these names.
    channel = request.node.name.replace("_", ".", 1).replace("[", "-").rstrip("]")
    link = Link(name="test", servers=(url,), security=Security(), follows_announced=False, on_closed=None)
    await link.connect()
    try:
        async with await RawNats.connect(url) as nats:
            yield Scene(url, channel, nats, JetStream(link))
    finally:
        await link.close()


@pytest.mark.spec("O742", "O744", "O933")
async def test_plain_durable_becomes_a_consumer(scene: Scene, servers: tuple[NatsProcess, ServerProcess]) -> None:
    """`move-durable` moves the durable to a JetStream consumer of only its unacked messages."""
    await scene.publish(7)
    await scene.use("d", 4, (1, 3), max_in_flight=4)
    plan = await scene.moved("d", "--dry-run")
    expected = {"consumer": "d", "stream": scene.stream, "next": 2}
    settings = {"ack_wait_ns": ACK_WAIT_S * S, "max_ack_pending": 4, "max_deliver": -1, "backoff_ns": []}
    assert plan.items() >= (expected | settings | {"dry_run": True, "pending": plan["unacked"]}).items()
    assert 'creates the pull consumer "d"' in (await scene.move("d", "--dry-run")).out
    assert await scene.consumers() == []
    for words, error in (
        (("--consumer", "a b\r\nPUB x 0"), "consumer cannot be"),
        (("--consumer", "\udcff"), "consumer cannot be"),
        (("--deliver-subject", scene.channel), f'but stream "{scene.stream}" has this one'),
        (("--max-ack-pending", "0"), "max_ack_pending cannot be 0, allowed: 1 to"),
        (("--all",), "omit DURABLE"),
    ):
        assert error in await scene.refusal("d", *words)
    assert await scene.moved("d") == expected
    await asyncio.to_thread(servers[1].wait_for_log, f'channel="{scene.channel}" action=move_durable durable="d"')
    assert await scene.drain("d") == [2, 4, 5, 6, 7]
    repeated = expected | {"next": 8, "existed": True}
    assert await scene.moved("d") == repeated
    assert (await scene.request(id=plan["id"]))["result"].items() >= repeated.items()


@pytest.mark.spec("O743")
async def test_queue_group_becomes_a_consumer(scene: Scene) -> None:
    """`move-durable` turns a durable queue group into a JetStream push consumer, once its members are offline.

    The consumer gets the channel's delivery limit and backoff, and delivers only the unacked messages.
    """
    options: dict[str, Any] = {"max_in_flight": 1, "ack_wait_s": ACK_WAIT_S, "auto_ack": False}
    async with await RawClient.connect(scene.url, "app") as client:
        workers = [
            await client.subscribe(scene.channel, durable_name="d", queue_group="g", **options) for _ in range(4)
        ]
        await scene.publish(4)
        for worker in workers:
            await worker.wait_count(1, timeout_s=DEADLINE_S)
            if worker.sequences == [3]:
                worker.ack(3)
        assert 'is online: used by "app"' in await scene.refusal("d:g")
        for worker in workers:
            await client.close_subscription(worker)
        await client.close()
    done = await scene.move("d:g", "--deliver-subject", "push.{consumer}", "--yes")
    assert 'delivering to "push.d-g" and its queue group "g"' in done.out, done
    assert "JetStream has no dead letters" in done.err
    config = (await scene.api("CONSUMER.INFO", "d-g"))["config"]
    assert (config["max_ack_pending"], config["max_deliver"]) == (4, -1)
    assert config["backoff"] == [ACK_WAIT_S * S, 1200 * S, 1800 * S, 2400 * S]
    assert await scene.drain("d-g") == [1, 2, 4]


@pytest.mark.spec("O743")
async def test_unacked_messages_survive_the_move(scene: Scene) -> None:
    """`move-durable` replaces a durable with a JetStream consumer.

    The consumer delivers the durable's unacked messages, although they have already had the one delivery that
    `max_deliveries` allows.
    """
    await scene.publish(3)
    await scene.use("d", 3, (2,))
    await scene.moved("d")
    assert await scene.drain("d") == [1, 3]


@pytest.mark.spec("O740", "O1288")
async def test_durable_that_has_advanced_since_its_move_needs_a_decision(scene: Scene) -> None:
    """A forced rollback keeps the consumer. The next move adopts it only if the durable's position is unchanged."""
    await scene.publish(5)
    await scene.use("d", 5, (1, 3))
    key = (await scene.moved("d", "--dry-run"))["id"]
    first, second = await asyncio.gather(scene.request(id=key), scene.request(id=key, poll=False))
    assert first["result"]["consumer"] == second["result"]["consumer"] == "d"
    assert await scene.drain("d") == [2, 4, 5]
    assert "its max_ack_pending is not 7" in await scene.refusal("d", "--max-ack-pending", "7")
    await scene.moved("d", "--back", "--force")
    await scene.use("d", 3, ())
    assert (await scene.moved("d"))["existed"]

    await scene.moved("d", "--back", "--force")
    await scene.use("d", 3, (2,))
    assert "does not match the durable's position" in await scene.refusal("d")
    assert (await scene.moved("d", "--adopt"))["existed"]
    assert await scene.drain("d") == []
    await scene.moved("d", "--back", "--force")
    await scene.use("d", 2, (4,))
    assert await scene.moved("d", "--replace") == {"consumer": "d", "stream": scene.stream, "next": 5}
    assert await scene.drain("d") == [5]


@pytest.mark.spec("O1288")
async def test_name_in_a_mark_stays_taken_while_its_consumer_is_missing(scene: Scene) -> None:
    await scene.publish(1)
    for durable in ("d", "other"):
        await scene.use(durable, 1, ())
    await scene.moved("d")
    await scene.api("CONSUMER.DELETE", "d")
    assert "belongs to another durable" in await scene.refusal("other", "--consumer", "d", "--replace")


@pytest.mark.spec("O741", "O744")
async def test_move_all_creates_one_consumer_per_durable(scene: Scene) -> None:
    """`move-durable --all` gives durables with unusual names distinct JetStream consumers.

    It reports an error for a durable that is online, or whose name an unrelated consumer already has.
    """
    await scene.publish(3)
    durables = [
        ("a.b", "one"),
        ("a b/<c>\r\n", "one"),
        ("9%", "one"),
        ("é" * 127, "one"),
    ]
    await scene.use("released", 3, ())
    for durable, client_id in durables:
        await scene.use(durable, 3, (2,), client_id)
    foreign = await scene.api(
        "CONSUMER.CREATE",
        "released",
        stream_name=scene.stream,
        config={"durable_name": "released", "filter_subject": "*.*"},
    )
    async with await RawClient.connect(scene.url, "busy") as client:
        await client.subscribe(scene.channel, durable_name="online")
        planned = await scene.move("--all", "--dry-run", "--json")
        done = await scene.move("--all", "--yes", "--json")
        await client.close()
    assert (planned.status, done.status) == (1, 1)
    online, released = (one for one in json.loads(done.out) if "error" in one)
    assert "exists, but does not match" in released["error"]
    assert "is online" in online["error"]
    names = [one["consumer"] for one in json.loads(done.out) if "error" not in one]
    assert names == [one["consumer"] for one in json.loads(planned.out) if "error" not in one]
    assert ("a-b" in names, len(set(names))) == (True, len(durables))
    for name in names:
        assert await scene.drain(name) == [1, 3]
    assert (await scene.api("CONSUMER.INFO", "released"))["created"] == foreign["created"]
    await scene.api("CONSUMER.DELETE", "released")
    assert (await scene.move("--all", "--yes")).out.endswith("4 already moved, 2 moved\n")


@pytest.mark.spec("O742", "O1287")
@pytest.mark.parametrize("kind", ["pull", "push"])
async def test_move_skips_lost_messages_only_on_request(scene: Scene, kind: str) -> None:
    """`move-durable` counts the unacked messages that the stream lacks, and the consumer gets the rest."""
    last = 2 * BATCH_MAX + 100
    await scene.publish(last)
    pending = (1, 2, 20, 21, 700, last - 5)
    await scene.use("d", last, [seq for seq in range(1, last + 1) if seq not in pending], max_in_flight=last)
    await scene.api("STREAM.PURGE", seq=10)
    for seq in (21, 22, 600, last):
        await scene.api("STREAM.MSG.DELETE", seq=seq)
    config = (await scene.api("STREAM.INFO"))["config"]
    await scene.api("STREAM.UPDATE", **config | {"consumer_limits": {"max_ack_pending": 300}})
    words = ("--deliver-subject", "push.removed") if kind == "push" else ()
    assert "lacks 3 messages" in await scene.refusal("d", *words)
    assert "exceeds system limit" in await scene.refusal("d", "--accept-loss", *words)
    assert await scene.consumers() == []
    moved = await scene.moved("d", "--max-ack-pending", "5", "--accept-loss", *words)
    assert (moved["next"], moved["given_up"]) == (20, 3)
    assert await scene.drain("d") == [20, 700, last - 5]


@pytest.mark.spec("O1287")
async def test_pending_message_among_many_lost_ones_fails_the_move(scene: Scene) -> None:
    """The mirror lists only its latest ranges of losses, which do not include that message."""
    await scene.publish(50)
    await scene.use("d", 50, set(range(1, 51)) - {3})
    await scene.use("done", 50, set(range(1, 51)) - {2})
    for seq in range(3, 43, 2):
        await scene.api("STREAM.MSG.DELETE", seq=seq)
    assert "lacks message 3," in await scene.refusal("d")
    assert await scene.consumers() == []
    await scene.moved("done")
    assert await scene.drain("done") == [2]


async def create_stream(scene: Scene, **settings: object) -> None:
    """Create the stream before the mirror does, as an operator would."""
    await scene.api("STREAM.CREATE", name=scene.stream, subjects=[scene.channel], **settings)


@pytest.mark.spec("O1287")
async def test_interest_stream_suits_only_durables_whose_backlog_it_has(scene: Scene) -> None:
    """The comparison's own consumer must not remove a message that another consumer needs."""
    await create_stream(scene, retention="interest")
    await scene.publish(2)
    for durable in ("first", "second", "late"):
        await scene.use(durable, 2, (1, 2))
    await scene.moved("first", "--accept-loss")
    await scene.publish(4)
    await scene.wait_for_stream(6)
    await scene.moved("second", "--accept-loss", "--dry-run")
    assert "given_up" not in await scene.moved("second", "--accept-loss")
    assert [await scene.drain(name) for name in ("first", "second")] == [[3, 4, 5, 6]] * 2

    async with asyncio.timeout(DEADLINE_S):
        while (await scene.api("STREAM.INFO"))["state"]["messages"]:
            await asyncio.sleep(0.02)
    assert (await scene.moved("late", "--accept-loss"))["given_up"] == 4


@pytest.mark.spec("O1641")
@pytest.mark.parametrize(
    ("settings", "text"),
    [
        pytest.param({"retention": "workqueue"}, '"workqueue"', id="workqueue"),
        pytest.param({"consumer_limits": {"inactive_threshold": 60 * S}}, "inactive_threshold", id="expiry"),
    ],
)
async def test_unsuitable_stream_is_refused(scene: Scene, settings: dict[str, object], text: str) -> None:
    await create_stream(scene, **settings)
    await scene.publish(1)
    await scene.use("d", 1, (1,))
    for words in (("--dry-run",), ()):
        assert text in await scene.refusal("d", *words)
    assert await scene.consumers() == []


@pytest.mark.spec("O1289")
@pytest.mark.parametrize("group", ["", "g"], ids=["plain", "queue"])
async def test_missing_consumer_is_recreated_whatever_the_channel_has_removed(scene: Scene, group: str) -> None:
    """A power failure can lose the consumer, because JetStream does not fsync it."""
    await scene.publish(6)
    await scene.use("d", 6, (1, 4), queue_group=group)
    name = (await scene.moved("d"))["consumer"]
    await scene.api("CONSUMER.DELETE", name)
    await scene.purge(2)
    assert (await scene.moved("d"))["recreated"]
    assert await scene.drain(name) == [2, 3, 5, 6]

    await scene.api("STREAM.PURGE", seq=4)
    assert (await scene.moved("d"))["existed"]
    await scene.api("CONSUMER.DELETE", name)
    assert "now begins at 4, after its start at 2" in await scene.refusal("d")
    assert (await scene.moved("d", "--accept-loss"))["given_up"] == 2
    assert await scene.drain(name) == [5, 6]


@pytest.mark.spec("O748", "O1289")
async def test_consumer_behind_a_source_skips_nothing_where_sequences_are_uncertain(scene: Scene) -> None:
    """The source first skips messages of another subject, and its stream is later recreated."""
    scene.channel = "shared"

    async def fill(*subjects: str) -> None:
        await scene.api("STREAM.CREATE", name="shared", subjects=["shared", "other"])
        for subject in subjects:
            await scene.nats.request(subject, b"payload", timeout_s=DEADLINE_S)

    await fill("shared", "shared", "other", "other", "shared", "other", "shared")
    await scene.use("d", 4, (1, 4))
    assert "acknowledged out of order" in (await scene.move("d", "--yes")).err
    assert await scene.drain("d") == [2, 5, 7]

    await scene.api("STREAM.DELETE")
    await fill("shared", "shared", "shared")
    await scene.use("witness", 7, ())  # the source has copied the new stream
    assert "was recreated" in await scene.refusal("d")
    assert (await scene.moved("d", "--accept-loss"))["recreated"]
    assert await scene.drain("d") == [1, 2, 3]


@pytest.mark.spec("O1289")
@pytest.mark.parametrize("kind", ["deleted", "hole"])
async def test_recreation_fails_if_the_mirrors_stream_lacks_the_backlog(scene: Scene, kind: str) -> None:
    await scene.publish(5)
    await scene.use("d", 2, (1,))
    await scene.moved("d")
    if kind == "deleted":
        await scene.purge(3)
        await scene.api("STREAM.DELETE")
    else:
        await scene.api("STREAM.MSG.DELETE", seq=3)
        await scene.api("CONSUMER.DELETE", "d")
    assert "--accept-loss" in await scene.refusal("d")
    assert (await scene.moved("d", "--accept-loss"))["given_up"] == (2 if kind == "deleted" else 1)
    assert await scene.drain("d") == ([4, 5] if kind == "deleted" else [2, 4, 5])


@pytest.mark.spec("O1288")
async def test_source_respects_the_marks_of_the_channel_that_its_stream_mirrors(scene: Scene) -> None:
    scene.channel = "test.copied"
    await scene.publish(2)
    await scene.use("d", 2, ())
    await scene.moved("d")
    await scene.api("CONSUMER.DELETE", "d")

    scene.channel = "copy"
    await scene.use("d", 2, (1, 2))
    assert "belongs to another durable" in await scene.refusal("d", "--consumer", "d")


@pytest.mark.spec("O742")
async def test_move_accounts_for_the_offset_of_a_recreated_channel(scene: Scene) -> None:
    """A channel was deleted and recreated, so its message 1 is message 4 of the stream that mirrors it.

    `move-durable` must add this offset when it converts a durable's position to a JetStream consumer's.
    """
    await scene.publish(3)
    words = ("channels", "delete", scene.channel, "--yes", "--server", scene.url)
    assert (await asyncio.to_thread(in_process, *words)).status == 0
    await scene.publish(4)
    await scene.use("d", 4, (1, 3))
    await scene.wait_for_stream(7)
    assert await scene.moved("d") == {"consumer": "d", "stream": scene.stream, "next": 5}
    assert await scene.drain("d") == [5, 7]


@pytest.mark.spec("O742")
@pytest.mark.parametrize("group", ["", "g"], ids=["plain", "queue"])
async def test_consumer_skips_messages_purged_from_the_channel(scene: Scene, group: str) -> None:
    """Messages purged from a channel remain in the stream that mirrors it.

    When `move-durable` replaces a durable with a JetStream consumer, the consumer must not deliver those messages.
    """
    await scene.publish(7)
    await scene.use("d", 7, (3, 5), queue_group=group)
    await scene.purge(2)
    plan = await scene.moved("d", "--consumer", "new", "--dry-run")
    assert (plan["next"], plan["pending"], plan["unacked"], plan["unsent"]) == (4, 3, 3, 0)
    await scene.moved("d", "--consumer", "new")
    assert await scene.drain("new") == [4, 6, 7]


@pytest.mark.spec("O1287")
async def test_move_fails_if_the_stream_has_only_a_placeholder_for_a_message(scene: Scene) -> None:
    await scene.publish(1)
    await scene.api("STREAM.UPDATE", **(await scene.api("STREAM.INFO"))["config"] | {"max_msg_size": 300})
    # The status request makes the mirror check its stream.
    await scene.nats.request("_STAN.data.test-cluster.read.jetstream.status", b"{}", timeout_s=DEADLINE_S)
    async with await RawClient.connect(scene.url, "publisher") as client:
        await asyncio.gather(*(client.publish_nowait(scene.channel, one) for one in (bytes(400), b"payload")))
        await client.close()
    await scene.wait_for_stream(3)
    await scene.use("d", 3, (1,))
    assert "lacks message 2," in await scene.refusal("d")
    await scene.use("d", 2, (2,))
    assert await scene.moved("d", "--consumer", "again") == {"consumer": "again", "stream": scene.stream, "next": 3}


@pytest.mark.spec("O1662")
async def test_queue_group_of_exited_members_moves_as_previewed(scene: Scene) -> None:
    await scene.publish(3)
    for name in ("exited1", "exited2"):
        client = await RawClient.connect(scene.url, name)
        options = {"start": pb.First, "ack_wait_s": ACK_WAIT_S, "auto_ack": False}
        await client.subscribe(scene.channel, durable_name="d", queue_group="g", **options)
        await client.nats.close()

    preview = await scene.move("--all", "--dry-run", "--json")
    assert preview.err.count("does not respond") == 2
    assert preview.document[0]["ack_wait_ns"] == ACK_WAIT_S * S
    assert (await scene.moved("--all"))[0]["result"] == "moved"
    assert await scene.drain("d-g") == [1, 2, 3]


@pytest.mark.spec("O1295")
async def test_way_back_of_several_durables_prints_their_resets(scene: Scene) -> None:
    await scene.publish(3)
    await scene.use("d", 3, (1,))
    await scene.moved("d")
    assert await scene.drain("d") == [2, 3]
    done = await scene.move("--all", "--back", "--yes")
    assert f"`stan-admin durables reset {scene.channel} d --client app --to 4`" in done.out
    assert "only if its consumer has really processed" in done.err


class CrashError(Exception):
    """Simulates a crash of the server, after which nothing is cleaned up."""


class Crashing(JetStream):
    """Stops its caller when `count` requests have taken effect."""

    def __init__(self, link: Link, count: int) -> None:
        super().__init__(link)
        self.count = count

    async def request(self, verb: str, **fields: Any) -> Any:
        result = await super().request(verb, **fields)
        self.count -= 1
        if not self.count:
            raise CrashError
        return result


@pytest.mark.spec("O740")
@pytest.mark.parametrize("kind", ["pull", "push"])
async def test_move_that_is_interrupted_after_any_request_is_completed_by_the_next(scene: Scene, kind: str) -> None:
    await scene.publish(5)
    await scene.use("d", 5, (1, 3, 4))
    words = ("d", *(("--deliver-subject", "push.interrupted") if kind == "push" else ()))
    await scene.moved(*words)
    config = (await scene.api("CONSUMER.INFO", "d"))["config"]
    config["metadata"] = {key: value for key, value in config["metadata"].items() if key.startswith("stan_")}
    for count in range(1, 100):
        await scene.api("CONSUMER.DELETE", "d")
        crashing = Crashing(scene.jetstream.link, count)
        with suppress(CrashError):
            await create_consumer(crashing, scene.stream, config, DurablePosition(2, ((3, 4),)))
            # The creation polls a push consumer, so it can finish with fewer requests than in the previous round.
            assert kind == "push", "the creation of a pull consumer was not interrupted"
            assert crashing.count > 0, "the creation continued after the crash"
        moved = await scene.moved(*words)
        assert await scene.drain("d") == [2, 5]
        if moved.get("existed"):
            break
    assert moved.get("existed"), "no round finished the consumer"
    assert count > 3


class Slow(JetStream):
    """Gives JetStream's redelivery timers time to fire after each request."""

    async def request(self, verb: str, **fields: Any) -> Any:
        result = await super().request(verb, **fields)
        await asyncio.sleep(0.15)
        return result


@pytest.mark.spec("O742")
async def test_move_slower_than_the_ack_wait_repeats_no_message_and_uses_no_attempt(scene: Scene) -> None:
    await scene.publish(4)
    position = DurablePosition(1, ((2, 4),))
    config = start_settings("d", position) | {"ack_wait": S // 100, "max_deliver": 2, "metadata": {}}
    await create_consumer(Slow(scene.jetstream.link), scene.stream, config, position)
    assert await scene.drain("d") == [1]


async def declare(scene: Scene) -> None:
    """Declare the consumer `d` with default settings, as `CreateOrUpdateConsumer` of nats.go does."""
    config = {"durable_name": "d", "ack_policy": "explicit", "deliver_policy": "all"}
    await scene.api("CONSUMER.CREATE", "d", stream_name=scene.stream, config=config)


async def skip_without_reset(scene: Scene) -> None:
    if nats_version((await scene.api("STREAM.INFO"))["config"]) < (2, 15):
        pytest.skip("needs NATS 2.15")


@pytest.mark.spec("O747")
@pytest.mark.parametrize("acked", [0, 2, 4])
async def test_application_may_declare_its_consumer(scene: Scene, acked: int) -> None:
    await scene.publish(4)
    await skip_without_reset(scene)
    await scene.use("d", 4, range(1, acked + 1))
    notes = [(await scene.move("d", option)).err for option in ("--dry-run", "--yes", "--yes")]
    assert await scene.moved("d") == {"consumer": "d", "stream": scene.stream, "next": acked + 1, "existed": True}
    await declare(scene)
    assert await scene.drain("d") == list(range(acked + 1, 5))
    assert not any("must bind" in note for note in notes)
    assert ["Nats- headers" in note for note in notes] == [True, True, False]


@pytest.mark.spec("O747")
async def test_move_says_when_the_application_must_bind(scene: Scene) -> None:
    await scene.publish(4)
    await scene.use("d", 4, (1, 3))
    for option in ("--dry-run", "--yes"):
        assert "must bind" in (await scene.move("--all", option)).err
    with pytest.raises(JetStreamError, match="deliver policy"):
        await declare(scene)


@pytest.mark.spec("O740", "O747")
@pytest.mark.parametrize("is_declared", [False, True])
async def test_interrupted_reset_repeats_no_message(scene: Scene, is_declared: bool) -> None:
    """The application may even declare the consumer before the move is repeated."""
    await scene.publish(4)
    await skip_without_reset(scene)
    await scene.use("d", 4, (1, 2))
    await scene.moved("d")
    metadata = (await scene.api("CONSUMER.INFO", "d"))["config"]["metadata"]
    config = start_settings("d", DurablePosition(3)) | {"metadata": metadata}
    for count in range(1, 100):
        await scene.api("CONSUMER.DELETE", "d")
        with suppress(CrashError):
            assert await create_declarable(Crashing(scene.jetstream.link, count), scene.stream, config)
            break
        if is_declared:
            await declare(scene)
        await scene.moved("d")
        await declare(scene)
        assert await scene.drain("d") == [3, 4]
    assert count > 4


class WithoutReset(JetStream):
    """Has no responder for a reset, as when an account imports only part of the API."""

    def subject(self, verb: str) -> str:
        return "nobody" if verb.startswith("CONSUMER.RESET") else super().subject(verb)


@pytest.mark.spec("O747")
async def test_failed_reset_leaves_no_consumer(scene: Scene) -> None:
    """The move can then create one with a start sequence."""
    await scene.publish(2)
    config = start_settings("d", DurablePosition(2)) | {"metadata": {}}
    assert not await create_declarable(WithoutReset(scene.jetstream.link), scene.stream, config)
    assert await scene.consumers() == []
