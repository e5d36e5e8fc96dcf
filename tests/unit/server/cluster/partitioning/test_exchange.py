"""The exchange of channel lists between servers, over a real NATS server."""

import asyncio
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress

import pytest
import pytest_asyncio

from server.cluster.partitioning import lists
from server.cluster.partitioning.exchange import RESEND_DELAY_S, ChannelListExchange
from server.cluster.partitioning.ownership import Ownership
from server.errors import PartitioningError
from server.nats.dial import Security
from server.protocol.subjects import Subjects
from tests.support.clocks.steady_loop import steady_loop
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import NatsMessage, RawNats
from tests.unit.server.cluster.peers import keeping_pace

SUBJECT = "_STAN.part.c"
DEADLINE_S = 20.0
OTHER = "o" * 22


@pytest_asyncio.fixture(autouse=True)
async def _paced(nats):
    """Keep a stall of NATS from holding a server's list back until its wait for conflicts has ended."""
    with keeping_pace(nats.url):
        yield


class Side:
    """One server's part in the exchange, and the fatal errors that it reported."""

    def __init__(
        self,
        nats: NatsProcess,
        server_id: str,
        *channels: str,
        leads: bool = True,
        homes: Mapping[str, str] | None = None,
    ) -> None:
        """Create a server, which is the leader of a cluster group if `homes` is given."""
        self.leads = leads
        self.fatal: asyncio.Queue[PartitioningError] = asyncio.Queue()
        self.exchange = ChannelListExchange(
            Ownership(channels, "", dict) if homes is None else Ownership(channels, server_id, lambda: homes),
            cluster_id="c",
            server_id=server_id,
            may_send=lambda: self.leads,
            clients=None if homes is None else Subjects("c"),
            servers=[nats.url],
            security=Security(),
            follows_announced=True,
            loop=asyncio.get_running_loop(),
            on_fatal=self.fatal.put_nowait,
            on_closed=lambda _reason: None,
        )


@asynccontextmanager
async def begun(
    nats: NatsProcess, server_id: str, *channels: str, homes: Mapping[str, str] | None = None
) -> AsyncIterator[Side]:
    """Yield a server that has completed the exchange without a conflict."""
    side = Side(nats, server_id, *channels, homes=homes)
    try:
        await side.exchange.begin()
        yield side
    finally:
        await side.exchange.close()


@asynccontextmanager
async def listening(nats: NatsProcess) -> AsyncIterator[tuple[RawNats, asyncio.Queue[NatsMessage]]]:
    """Yield a third-party connection, and a queue of the channel lists that it receives."""
    questions: asyncio.Queue[NatsMessage] = asyncio.Queue()
    async with await RawNats.connect(nats.url) as connection:
        connection.subscribe(SUBJECT, questions.put_nowait)
        await connection.flush()
        yield connection, questions


@pytest.mark.spec("O467")
@pytest.mark.asyncio
async def test_channel_conflict_stops_the_server_that_started_later(nats):
    async with begun(nats, "first", "foo.*") as first:
        late = Side(nats, "late", "other", "*.bar")
        try:
            await late.exchange.begin()
        except PartitioningError as error:
            text = str(error)
        else:  # on a busy machine the objection may take more than the second
            async with asyncio.timeout(DEADLINE_S):
                text = str(await late.fatal.get()).removeprefix("Partitioning error: ")
        await late.exchange.close()
        assert text == 'channel "*.bar" causes conflict with channels on server "first"'
        assert first.fatal.empty()


@pytest.mark.spec("O467")
@pytest.mark.asyncio
async def test_reply_to_a_channel_list_names_the_shared_channel_if_any(nats):
    async with begun(nats, "first", "foo.*"), listening(nats) as (connection, _):
        for channels, common in ((["bar"], b""), (["bar", "foo.a"], b"foo.a")):
            (question,) = lists.requests(OTHER, channels, 1024)
            assert lists.decode((await connection.request(SUBJECT, question)).data) == ("first", common)


@pytest.mark.spec("O467", "O469", "O470")
@pytest.mark.asyncio
async def test_late_objection_is_fatal_unless_it_is_about_a_foreign_channel(nats):
    async with listening(nats) as (connection, questions), begun(nats, "first", "foo") as first:
        question = await questions.get()
        connection.publish(question.reply, lists.answer(OTHER, "bar"))
        connection.publish(question.reply, lists.answer(OTHER, None))
        connection.publish(question.reply, lists.answer(OTHER, "foo"))
        async with asyncio.timeout(DEADLINE_S):
            error = await first.fatal.get()
        assert str(error) == f'Partitioning error: channel "foo" causes conflict with channels on server "{OTHER}"'
        assert first.fatal.empty()


@pytest.mark.spec("O467")
@pytest.mark.asyncio
async def test_servers_that_start_at_the_same_time_detect_that_they_own_the_same_channel(nats):
    """Each may send its channel list before the other has subscribed, so the list is sent a second time."""
    async with listening(nats) as (_, questions):
        first = Side(nats, "first", "foo")
        steady_loop().is_clock_stopped = True
        beginning = asyncio.create_task(first.exchange.begin())
        await questions.get()
        async with listening(nats) as (late, missed):
            steady_loop().now_s += RESEND_DELAY_S
            late.publish((await missed.get()).reply, lists.answer(OTHER, "foo"))
            with pytest.raises(PartitioningError, match='"foo" causes conflict'):
                await beginning
        await first.exchange.close()


@pytest.mark.spec("O476")
@pytest.mark.slow
@pytest.mark.asyncio
async def test_channel_list_that_spans_two_messages_causes_no_false_ownership_conflict(nats):
    """Servers exchange lists of the channels that they own, to detect overlaps.

    Here the first message claims all channels with `>`, and the list of channels that have moved to another owner
    continues in the second.
    """
    homes = {f"{number}.{'x' * 240}": "b" for number in range(5000)}
    async with begun(nats, "b", homes=homes), begun(nats, "a", ">", homes=homes) as first:
        first.exchange.send_again_soon()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(first.fatal.get(), 2)


@pytest.mark.spec("O474")
@pytest.mark.asyncio
async def test_resending_the_channel_list_detects_an_ownership_conflict_that_a_follower_missed(nats):
    """Servers exchange lists of the channels that they own, and only leaders check them.

    A conflict can therefore go unnoticed while a cluster group has no leader.
    """
    follower = Side(nats, "cluster group a", "foo", leads=False)
    await follower.exchange.begin()
    async with begun(nats, "cluster group b", "foo") as other:
        follower.leads = True
        follower.exchange.send_again_soon()
        async with asyncio.timeout(DEADLINE_S):
            text = str(await follower.fatal.get())
        assert text.endswith('channel "foo" causes conflict with channels on server "cluster group b"')
        assert other.fatal.empty()
    await follower.exchange.close()


@pytest.mark.spec("O469")
@pytest.mark.asyncio
async def test_channel_list_is_sent_to_other_servers_again_after_a_reconnect():
    """Servers that started while this one was disconnected have not received the list."""
    with NatsProcess() as nats:
        async with begun(nats, "first", "foo"):
            question = None
            while question is None:  # it may come before we listen
                await asyncio.to_thread(nats.stop)
                await asyncio.to_thread(nats.start)
                async with listening(nats) as (_, questions):
                    with suppress(TimeoutError):
                        question = await asyncio.wait_for(questions.get(), 5)
        assert lists.decode(question.data) == ("first", b"\x03\x00foo")
