"""In-progress, NAK and terminate requests."""

import asyncio
import json

import pytest

from server.protocol import stan_pb2 as pb
from tests.conformance.virtual_time import in_virtual_time
from tests.support.clients.message_requests import OK, ask

LIMITED = ("--max_deliveries", "2", "--dead_letters", "dead")
either_kind = pytest.mark.parametrize("group", ["", "g"])


async def holding(client, group, count=1, ack_wait_s=1):
    for _ in range(count):
        await client.publish("jobs", b"job")
    jobs = await client.subscribe("jobs", start=pb.First, queue_group=group, ack_wait_s=ack_wait_s, auto_ack=False)
    await jobs.wait_count(count)
    return jobs


async def work(client, sequence):
    for _ in range(25):
        await asyncio.sleep(0.41)
        assert await ask(client, "in_progress", sequence) == OK


@pytest.mark.spec("B461")
@either_kind
@in_virtual_time()
async def test_in_progress_extends_the_ack_wait_of_only_its_message(client, group):
    jobs = await holding(client, group, 3)
    await work(client, 2)
    assert [jobs.sequences.count(seq) for seq in (1, 2, 3)] == [11, 1, 11]
    await asyncio.sleep(2.1)
    assert jobs.sequences.count(2) == 3


@pytest.mark.spec("B461")
@either_kind
@in_virtual_time(*LIMITED)
async def test_a_long_job_uses_up_no_attempts_of_the_messages_queued_after_it(client, group):
    jobs = await holding(client, group, 3)
    await work(client, 1)
    assert jobs.sequences == [1, 2, 3]


@pytest.mark.spec("B461")
@either_kind
@in_virtual_time(*LIMITED)
async def test_a_long_job_does_not_delay_the_retries_of_a_concurrent_worker(client, group):
    """Message 2 is redelivered although its subscriber reports message 1 as still in progress.

    The subscriber has acked message 3, from which the server infers that it handles messages concurrently.
    """
    jobs, dead = await holding(client, group, 4), await client.subscribe("dead")
    jobs.ack(3)
    await work(client, 1)
    assert jobs.sequences.count(2) == 2
    assert ["sequence=2&" in letter.reply for letter in dead.received] == [True]


@pytest.mark.spec("B461")
@in_virtual_time()
async def test_a_late_in_progress_request_does_not_cancel_a_nak_delay(client):
    jobs = await holding(client, "")
    assert [await ask(client, "nak", delay=20), await ask(client, "in_progress")] == [OK, OK]
    await asyncio.sleep(19.9)
    assert jobs.sequences == [1]


@pytest.mark.spec("B462")
@either_kind
@pytest.mark.parametrize("delay", [0, 3, 25.5])
@in_virtual_time()
async def test_nak_delay_replaces_the_ack_wait(client, group, delay):
    jobs, counts = await holding(client, group, ack_wait_s=10), []
    await asyncio.sleep(1)
    assert await ask(client, "nak", delay=delay) == OK
    if delay:
        await asyncio.sleep(delay - 0.1)
        assert jobs.sequences == [1]
    for pause_s in (0.2, 9.5, 1):
        await asyncio.sleep(pause_s)
        counts.append(len(jobs.sequences))
    assert counts == [2, 2, 3]


@pytest.mark.spec("B462")
@either_kind
@in_virtual_time("--max_msgs", "1")
async def test_removing_a_message_cancels_its_nak_delay(client, group):
    jobs = await client.subscribe("jobs", queue_group=group, max_in_flight=1, auto_ack=False)
    await client.publish("jobs", b"job")
    assert await ask(client, "nak", delay=3600) == OK
    await client.publish("jobs", b"job")
    await asyncio.sleep(2)
    assert jobs.sequences == [1, 2]


@pytest.mark.spec("B462", "B464")
@either_kind
@in_virtual_time(*LIMITED)
async def test_a_restart_keeps_the_delivery_count_and_the_nak_delay_of_a_message(server, client, group):
    """The subscriber NAKs one delivery twice, and the server is killed after each NAK.

    The redelivery still waits for the delay, and the two NAKs count as one delivery towards `max_deliveries`.
    """
    jobs, dead = await holding(client, group), await client.subscribe("dead")
    for _ in range(2):
        assert await ask(client, "nak", delay=50) == OK
        await server.restart("kill")
        await asyncio.sleep(2)
    await asyncio.sleep(45)
    assert jobs.sequences == [1]
    await jobs.wait_count(2)
    assert dead.received == []
    await ask(client, "nak", delay=500)
    assert "deliveries=2" in (await dead.next(timeout_s=0.2)).reply


@pytest.mark.spec("B464")
@either_kind
@in_virtual_time()
async def test_a_restart_does_not_prolong_a_short_nak_delay(server, client, group):
    jobs = await holding(client, group, ack_wait_s=600)
    assert await ask(client, "nak", delay=5) == OK
    await server.restart("kill")
    await asyncio.sleep(5.1)
    assert jobs.sequences == [1, 1]


@pytest.mark.spec("B464")
@pytest.mark.parametrize(("group", "overlaps"), [("", False), ("g", False), ("g", True)])
@in_virtual_time(*LIMITED)
async def test_a_nak_delay_survives_the_replacement_of_the_subscriber(client, group, overlaps):
    options = {"durable_name": "d", "queue_group": group, "ack_wait_s": 1, "auto_ack": False}
    jobs = await client.subscribe("jobs", **options)
    await client.publish("jobs", b"job")
    assert await ask(client, "nak", delay=20) == OK
    for seq in range(2, 8):
        former = jobs
        if not overlaps:
            await client.close_subscription(former)
        jobs = await client.subscribe("jobs", **options)
        if overlaps:
            await client.close_subscription(former)
        await client.publish("jobs", b"other")
        await asyncio.sleep(0.3)
        assert jobs.sequences == [seq]
        assert await ask(client, "term", seq) == OK
    await asyncio.sleep(17.5)
    assert jobs.sequences == [7]
    await asyncio.sleep(1.2)
    assert jobs.sequences == [7, 1]


@pytest.mark.spec("B464")
@either_kind
@in_virtual_time()
async def test_a_nak_delay_survives_a_close_in_the_same_log_entry(client, group):
    options = {"durable_name": "d", "queue_group": group, "auto_ack": False}
    jobs = await client.subscribe("jobs", **options)
    await client.publish("jobs", b"job")
    request = {"action": "nak", "client": client.identity.client_id, "channel": "jobs", "sequence": 1, "delay": 5}
    client.nats.publish(f"{client.connect_subject}.pings", json.dumps(request).encode())
    await client.close_subscription(jobs)
    jobs = await client.subscribe("jobs", **options)
    await asyncio.sleep(4.9)
    assert jobs.sequences == []
    await asyncio.sleep(0.2)
    assert jobs.sequences == [1]


@pytest.mark.spec("B464")
@pytest.mark.parametrize("returns", [False, True])
@in_virtual_time()
async def test_message_reported_as_in_progress_is_not_reassigned_right_after_a_restart(server, clients, returns):
    """Its subscriber gets several ack waits to reconnect before another queue member receives it."""
    holder, other = await clients.connect(), await clients.connect()
    jobs, idle = await holding(holder, "g"), await other.subscribe("jobs", queue_group="g")
    await work(holder, 1)
    await server.restart("kill")
    await asyncio.sleep(8)
    assert (jobs.sequences, idle.sequences) == ([1], [])
    await (work(holder, 1) if returns else asyncio.sleep(4))
    assert (jobs.sequences, idle.sequences) == ([1], [] if returns else [1])


@pytest.mark.spec("B464")
@in_virtual_time()
async def test_a_job_in_progress_is_reassigned_at_once_if_its_subscriber_leaves(clients):
    holder, other = await clients.connect(), await clients.connect()
    jobs, idle = await holding(holder, "g", ack_wait_s=30), await other.subscribe("jobs", queue_group="g")
    assert await ask(holder, "in_progress") == OK
    await holder.close_subscription(jobs)
    await asyncio.sleep(0.2)
    assert idle.sequences == [1]


@pytest.mark.spec("B463", "B464")
@either_kind
@in_virtual_time("--dead_letters", "dead")
async def test_an_acknowledged_terminate_request_survives_a_kill(server, client, group):
    jobs = await holding(client, group)
    assert await ask(client, "term") == OK
    await server.restart("kill")
    dead = await client.subscribe("dead", start=pb.First, auto_ack=False)
    await dead.wait_count(1)
    assert "dead letter already" in (await ask(client, "term", channel="dead"))["error"]
    await asyncio.sleep(31)
    assert (jobs.sequences, dead.sequences) == ([1], [1, 1])


@pytest.mark.spec("B463")
@either_kind
@in_virtual_time()
async def test_terminate_without_a_dead_letter_channel_frees_the_window(client, group):
    jobs = await client.subscribe("jobs", queue_group=group, max_in_flight=1, auto_ack=False)
    for _ in range(2):
        await client.publish("jobs", b"job")
    assert await ask(client, "term") == OK
    await asyncio.sleep(0.1)
    assert jobs.sequences == [1, 2]


@pytest.mark.spec("B460")
@in_virtual_time()
async def test_requests_are_accepted_only_from_the_subscriber_that_holds_the_message(clients):
    holder, other = await clients.connect(), await clients.connect()
    await holding(holder, "g", ack_wait_s=30)
    assert "no matching subscriptions" in (await ask(other, "term"))["error"]
    await other.subscribe("jobs", queue_group="g")
    assert "does not hold message 1" in (await ask(other, "term"))["error"]
    await holder.subscribe("jobs")
    assert "2 matching subscriptions" in (await ask(holder, "term"))["error"]
    for group in ("", "g"):
        assert "does not hold" in (await ask(holder, "nak", 2**64 - 1, group=group))["error"]
    assert await ask(holder, "in_progress", group="g") == OK


@pytest.mark.spec("B460")
@in_virtual_time()
async def test_invalid_requests_name_the_field(client):
    for name, value in (("sequence", "1"), ("sequence", [1]), ("delay", float("nan")), ("client", None), ("group", 1)):
        assert (await ask(client, "nak", **{name: value}))["error"].startswith(f"invalid {name} {json.dumps(value)}: ")
    assert 'action "ack"' in (await ask(client, "ack"))["error"]
    assert 'field "seq"' in (await ask(client, "nak", seq=1))["error"]
    assert "no matching" in (await ask(client, "nak", channel="\ud800"))["error"]


@pytest.mark.spec("B463", "B307")
@in_virtual_time()
async def test_terminating_a_message_does_not_enable_poison_message_detection(client):
    """A message that two queue members left unacked delays new ones only if `max_deliveries` is set.

    This channel has no such limit, and a subscriber's `term` request for another message must not change that.
    """
    member = await holding(client, "g", 2, ack_wait_s=30)
    assert await ask(client, "term") == OK
    for _ in range(2):
        await member.wait_count(1)
        former, member = member, await client.subscribe("jobs", queue_group="g", auto_ack=False)
        await client.close_subscription(former)
    await client.publish("jobs", b"new")
    await member.wait_count(2)
    assert member.sequences == [3, 2]


@pytest.mark.spec("B460")
@in_virtual_time()
async def test_a_request_needs_no_reply_subject(client):
    jobs = await holding(client, "", ack_wait_s=30)
    request = {"action": "nak", "client": client.identity.client_id, "channel": "jobs", "sequence": 1}
    client.nats.publish(f"{client.connect_subject}.pings", json.dumps(request).encode())
    await asyncio.sleep(0.1)
    assert jobs.sequences == [1, 1]
