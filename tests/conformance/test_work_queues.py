"""Channels that remove acknowledged messages, and refuse publishes when they are full."""

import asyncio
from unittest.mock import ANY

import pytest

from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.conformance.steps import publish_numbered
from tests.conformance.virtual_time import in_virtual_time, reload

QUEUE = ("--remove_acked", "--refuse_when_full")
either_kind = pytest.mark.parametrize("group", ["", "g"])


async def stored(server):
    await asyncio.sleep(2)
    channel = server.leader.store.state.channels["jobs"]
    return range(channel.first_seq, channel.last_seq + 1)


async def worker(client, group="", name="d", **options):
    return await client.subscribe("jobs", durable_name=name, queue_group=group, **{"auto_ack": False} | options)


def ack(subscription, *seqs):
    for seq in seqs:
        subscription.ack(seq)


async def errors(client, count, data=b"job"):
    return [
        answer.error for answer in await asyncio.gather(*(client.publish_nowait("jobs", data) for _ in range(count)))
    ]


@pytest.mark.spec("B470")
@either_kind
@in_virtual_time("--remove_acked")
async def test_messages_are_removed_up_to_the_first_unacknowledged_one(server, client, caplog, group):
    jobs = await worker(client, group)
    await publish_numbered(client, "jobs", 5)
    ack(jobs, 1, 2, 4)
    assert await stored(server) == range(3, 6)
    ack(jobs, 3, 5)
    assert not await stored(server)
    await publish_numbered(client, "jobs", 1)
    assert server.leader.leadership.components.delivery.context.totals.lost == 0
    assert "Reached limits" not in caplog.text


@pytest.mark.spec("B470")
@pytest.mark.parametrize(("name", "group"), [("other", ""), ("other", "g"), ("", ""), ("", "g")])
@in_virtual_time("--remove_acked")
async def test_every_subscription_retains_its_unacked_messages(server, client, name, group):
    await worker(client, auto_ack=True)
    slow = await worker(client, group, name)
    await publish_numbered(client, "jobs", 3)
    assert await stored(server) == range(1, 4)
    await client.close_subscription(slow)
    if name:
        assert await stored(server) == range(1, 4)
        await worker(client, group, name, auto_ack=True)
    assert not await stored(server)


@pytest.mark.spec("B470")
@either_kind
@in_virtual_time("--remove_acked")
async def test_a_channel_without_a_durable_keeps_its_messages(server, client, group):
    await worker(client, group, "", auto_ack=True)
    await publish_numbered(client, "jobs", 3)
    assert await stored(server) == range(1, 4)


@pytest.mark.spec("B472")
@in_virtual_time("--remove_acked", "--min_age", "10s")
async def test_min_age_keeps_acknowledged_messages(server, client):
    await worker(client, auto_ack=True)
    await publish_numbered(client, "jobs", 2)
    await asyncio.sleep(6)
    await publish_numbered(client, "jobs", 2)
    assert [await stored(server) for _ in range(6)] == [range(1, 5)] + [ANY] + [range(3, 5)] * 2 + [ANY, range(0)]


@pytest.mark.spec("B473")
@either_kind
@pytest.mark.parametrize("start", [pb.NewOnly, pb.LastReceived])
@in_virtual_time("--remove_acked")
async def test_the_first_durable_gets_the_jobs_that_were_published_before_it(server, client, group, start):
    await publish_numbered(client, "jobs", 3)
    first, second = await worker(client, group, start=start), await worker(client, group, "second")
    assert await stored(server) == range(1, 4)
    assert (first.sequences, second.sequences) == ([1, 2, 3], [])


@pytest.mark.spec("B477")
@either_kind
@in_virtual_time("--remove_acked")
async def test_a_durable_that_unsubscribes_resumes_with_its_unfinished_jobs(server, client, group):
    """The acks of a second durable remove none of them meanwhile."""
    await worker(client, name="audit", auto_ack=True)
    jobs = await worker(client, group)
    await publish_numbered(client, "jobs", 4)
    ack(jobs, 1, 2, 4)
    await client.unsubscribe(jobs)
    await publish_numbered(client, "jobs", 1)
    await server.restart("kill")
    assert await stored(server) == range(3, 6)
    again = await worker(client, group)
    await asyncio.sleep(1)
    assert [(job.sequence, job.redelivered) for job in again.received] == [(3, True), (5, False)]


@pytest.mark.spec("B474")
@in_virtual_time(*QUEUE, "--max_msgs", "100")
async def test_a_full_channel_refuses_until_messages_are_acknowledged(server, client):
    jobs = await worker(client)
    assert await errors(client, 103) == [""] * 100 + [responses.FULL_CHANNEL] * 3
    await server.restart("kill")
    ack(jobs, 1, 2)
    assert await stored(server) == range(3, 101)
    assert await errors(client, 3) == ["", "", responses.FULL_CHANNEL]


@pytest.mark.spec("B474")
@pytest.mark.parametrize("size", [0, 1, 100, 3000])
@in_virtual_time(*QUEUE, "--max_bytes", "20000")
async def test_refuse_when_full_accepts_publishes_until_the_next_would_exceed_max_bytes(server, client, size):
    """The limit must also count the publishes that are still queued or being committed."""
    answers = []
    for _ in range(60):
        answers += [client.publish_nowait("jobs", bytes(size)) for _ in range(30)]
        await asyncio.sleep(0)
    assert {answer.error for answer in await asyncio.gather(*answers)} == {"", responses.FULL_CHANNEL}
    channel = server.leader.store.state.channels["jobs"]
    assert channel.first_seq == 1
    assert 20000 - channel.counted_bytes / channel.count - 2 < channel.counted_bytes <= 20000


@pytest.mark.spec("B474")
@in_virtual_time(*QUEUE, "--max_bytes", "1000")
async def test_an_empty_channel_accepts_a_message_above_max_bytes(client):
    assert await errors(client, 2, bytes(2000)) == ["", responses.FULL_CHANNEL]


@pytest.mark.spec("B474")
@in_virtual_time(*QUEUE, "--max_msgs", "10")
async def test_a_lowered_limit_removes_nothing(server, client):
    await publish_numbered(client, "jobs", 5)
    server.leader.leadership.adopt_limits(server.leader.options.limits.model_copy(update={"max_msgs": 2}))
    assert await stored(server) == range(1, 6)
    assert await errors(client, 1) == [responses.FULL_CHANNEL]


@pytest.mark.spec("B474")
@in_virtual_time(*QUEUE, "--max_msgs", "2")
async def test_time_limits_do_not_apply_with_refuse_when_full(server, client):
    limits = server.leader.options.limits.model_copy(update={"max_age_ns": 1, "max_inactivity_ns": 1})
    server.leader.leadership.adopt_limits(limits)
    await publish_numbered(client, "jobs", 2)
    assert await stored(server) == range(1, 3)


@pytest.mark.spec("B472", "B475")
@pytest.mark.parametrize("options", [{}, {"remove_acked": True, "min_age_ns": 10**15}])
@in_virtual_time("--refuse_when_full", "--max_msgs", "20")
async def test_retained_acked_messages_are_removed_to_fit_new_ones(server, client, options):
    server.leader.leadership.adopt_limits(server.leader.options.limits.model_copy(update=options))
    await worker(client, auto_ack=True)
    for _ in range(100):
        assert await errors(client, 1) == [""]
        await asyncio.sleep(0.1)
    assert await stored(server) == range(81, 101)


@pytest.mark.spec("B475")
@in_virtual_time("--refuse_when_full", "--max_bytes", "10000")
async def test_retained_acked_messages_are_removed_to_fit_a_large_one(server, client):
    await worker(client, auto_ack=True)
    await errors(client, 4, bytes(1500))
    assert await stored(server) == range(1, 5)
    assert await errors(client, 1, bytes(6000)) == [""]
    assert await stored(server) == range(3, 6)
    assert await errors(client, 1, bytes(20_000)) == [""]
    assert not await stored(server)  # once acknowledged, it is history above the limit


@pytest.mark.spec("B475")
@in_virtual_time(*QUEUE, "--max_msgs", "1")
async def test_internal_channels_accept_publishes_when_full(client):
    assert [(await client.publish("_STAN.x", b"")).error for _ in range(2)] == ["", ""]


@pytest.mark.spec("B475")
@either_kind
@in_virtual_time(*QUEUE, "--max_msgs", "1")
async def test_an_ack_makes_room_for_the_publish_that_follows_it(client, group):
    """Neither a sweep nor the replication of the ack limits the rate."""
    jobs = await worker(client, group)
    for seq in range(1, 11):
        assert await errors(client, 2) == ["", responses.FULL_CHANNEL]
        await jobs.wait_count(seq)
        jobs.ack(seq)
    assert jobs.sequences == list(range(1, 11))


@pytest.mark.spec("B475")
@pytest.mark.parametrize("limit", [10, 300])
@in_virtual_time("--refuse_when_full")
async def test_a_burst_can_use_the_whole_limit_of_a_channel_with_history(server, client, caplog, limit):
    reload(server, max_msgs=limit)
    jobs = await worker(client, auto_ack=True)
    await publish_numbered(client, "jobs", limit - 1)
    assert await stored(server) == range(1, limit)
    jobs.auto_ack = False
    assert await errors(client, limit + 1) == [""] * limit + [responses.FULL_CHANNEL]
    assert await stored(server) == range(limit, 2 * limit)
    assert "Reached limits" not in caplog.text


@pytest.mark.spec("B475")
@either_kind
@in_virtual_time(*QUEUE, "--max_msgs", "3")
async def test_a_subscription_that_is_not_durable_never_causes_a_refusal(server, client, group):
    """It holds messages while there is room, and counts the displaced ones as lost."""
    await worker(client, auto_ack=True)
    viewer = await worker(client, group, "", max_in_flight=1)
    for first in (1, 4):
        await publish_numbered(client, "jobs", 3)
        assert await stored(server) == range(first, first + 3)
    viewer.auto_ack = True
    await asyncio.sleep(61)
    assert (set(viewer.sequences), await stored(server)) == ({1, 4, 5, 6}, range(0))
    assert server.leader.leadership.components.delivery.context.totals.lost == 3


@pytest.mark.spec("B475")
@pytest.mark.parametrize("lowered", [{"max_msgs": 2}, {"max_bytes": 2500}])
@in_virtual_time("--refuse_when_full")
async def test_a_channel_shrinks_to_a_lowered_limit_as_its_jobs_are_finished(server, client, lowered):
    jobs = await worker(client)
    await errors(client, 6, bytes(1000))
    ack(jobs, 1, 2)
    reload(server, **lowered)
    assert await stored(server) == range(3, 7)
    assert await errors(client, 1) == [responses.FULL_CHANNEL]
    ack(jobs, 3, 4, 5, 6)
    assert await stored(server) == range(5, 7)


@pytest.mark.spec("B474")
@in_virtual_time(*QUEUE, "--max_msgs", "1")
async def test_the_log_has_one_line_when_a_channel_fills_and_one_when_it_resumes(client, caplog):
    """A channel that accepts some publishes and refuses others has not resumed."""
    jobs = await worker(client)
    for _ in range(2):
        caplog.clear()
        for pause_s in (0.5, 0.5, 0.5, 5):
            assert await errors(client, 3) == ["", *[responses.FULL_CHANNEL] * 2]
            await asyncio.sleep(pause_s)
            jobs.ack(jobs.sequences[-1])
        assert [one.levelname for one in caplog.records] == ["WARNING"]
        assert await errors(client, 1) == [""]
        await asyncio.sleep(2.1)
        jobs.ack(jobs.sequences[-1])
        assert caplog.messages == [
            'Channel "jobs" is full, and refuses publishes until its durables catch up',
            'Channel "jobs" has resumed accepting publishes',
        ]


@pytest.mark.spec("B476")
@in_virtual_time(*QUEUE, "--max_msgs", "3", "--keep_for", "d:g,audit")
async def test_jobs_wait_for_every_durable_that_keep_for_names(server, client):
    await publish_numbered(client, "jobs", 3)
    early = await worker(client, "g", auto_ack=True)
    await server.restart("kill")
    assert await stored(server) == range(1, 4)
    assert await errors(client, 1) == [responses.FULL_CHANNEL]
    late = await worker(client, name="audit", start=pb.LastReceived, auto_ack=True)
    await asyncio.sleep(31)  # the kill may have lost acks
    assert (set(early.sequences), late.sequences, await stored(server)) == ({1, 2, 3}, [1, 2, 3], range(0))


@pytest.mark.spec("B476")
@pytest.mark.parametrize(("name", "group"), [("debug", ""), ("d", ""), ("d", "other")])
@in_virtual_time(*QUEUE, "--keep_for", "d:g")
async def test_a_durable_that_keep_for_omits_gets_the_waiting_jobs_too(server, client, name, group):
    """Neither its acks nor its removal take jobs from the named one."""
    await publish_numbered(client, "jobs", 2)
    observer = await worker(client, group, name, auto_ack=True)
    await publish_numbered(client, "jobs", 1)
    assert await stored(server) == range(1, 4)
    await client.unsubscribe(observer)
    assert await stored(server) == range(1, 4)
    jobs = await worker(client, "g", auto_ack=True)
    assert not await stored(server)
    assert (observer.sequences, jobs.sequences) == ([1, 2, 3], [1, 2, 3])


@pytest.mark.spec("B473", "B477")
@either_kind
@pytest.mark.parametrize("keep_for", [(), ("d", "d:g")])
@in_virtual_time("--refuse_when_full")
async def test_an_unsubscribe_deletes_a_finished_durable_unless_keep_for_names_it(server, client, group, keep_for):
    """Either way, it gets exactly the new jobs when it returns."""
    reload(server, keep_for=keep_for)
    jobs = await worker(client, group)
    await publish_numbered(client, "jobs", 2)
    await jobs.wait_count(2)
    ack(jobs, 1, 2)
    assert (await client.unsubscribe(jobs)).error == ""
    state = server.leader.store.state
    assert bool(state.subscriptions or state.groups) == bool(keep_for)
    await publish_numbered(client, "jobs", 1)
    again = await worker(client, group)
    assert (await stored(server), again.sequences) == (range(1, 4), [3])


@pytest.mark.spec("B470", "B475")
@in_virtual_time("--refuse_when_full", "--max_msgs", "2")
async def test_history_is_displaced_after_the_last_durable_is_deleted(server, client):
    jobs = await worker(client, auto_ack=True)
    await publish_numbered(client, "jobs", 2)
    assert await stored(server) == range(1, 3)
    await client.unsubscribe(jobs)
    assert await errors(client, 3) == ["", "", responses.FULL_CHANNEL]


@pytest.mark.spec("B278")
@either_kind
@in_virtual_time(*QUEUE, "--max_msgs", "2", "--max_deliveries", "1", "--dead_letters", "dead")
async def test_a_job_does_not_run_again_while_its_dead_letter_waits_for_room(server, client, group):
    """It counts towards MaxInflight meanwhile."""
    await publish_numbered(client, "dead", 2)
    jobs = await worker(client, group, ack_wait_s=1, max_in_flight=1)
    await publish_numbered(client, "jobs", 2)
    await asyncio.sleep(10)
    assert jobs.sequences == [1]
    await client.close_subscription(jobs)
    jobs = await worker(client, group, ack_wait_s=1, max_in_flight=1, auto_ack=True)
    assert (await stored(server), jobs.sequences) == (range(1, 3), [])
    letters = await client.subscribe("dead", durable_name="d")
    assert (await stored(server), jobs.sequences, letters.sequences) == (range(0), [2], [1, 2, 3])
