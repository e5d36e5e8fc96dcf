"""Queue groups with one active member."""

import asyncio

import pytest

from tests.conformance.steps import join, publish_numbered
from tests.conformance.virtual_time import in_virtual_time, reload
from tests.support.clients.message_requests import OK, ask


async def members(clients, count, **options):
    """Return new clients, and the member that each has in one durable queue group with an ack wait of 20 s."""
    owners = [await clients.connect() for _ in range(count)]
    return owners, [await join(owner, "jobs", durable_name="d", **{"ack_wait_s": 20} | options) for owner in owners]


async def received(workers, after_s=1):
    await asyncio.sleep(after_s)
    return [worker.sequences for worker in workers]


@pytest.mark.spec("B480")
@in_virtual_time("--single_active")
async def test_the_oldest_member_gets_every_message(clients, client):
    _, workers = await members(clients, 3, auto_ack=True, max_in_flight=2)
    await publish_numbered(client, "jobs", 10)
    assert await received(workers) == [list(range(1, 11)), [], []]


@pytest.mark.spec("B480", "B482")
@pytest.mark.parametrize("how", ["stop", "kill"])
@in_virtual_time("--single_active")
async def test_queue_member_that_took_over_as_the_single_active_one_stays_active_across_restarts(
    server, clients, client, how
):
    """The previously active member is older and healthy again, but must not take over."""
    _, workers = await members(clients, 2)
    await publish_numbered(client, "jobs", 1)
    assert await received(workers, 21) == [[1], [1]]
    workers[1].ack(1)
    for seq in (2, 3):
        await asyncio.sleep(1)
        await server.restart(how)
        await publish_numbered(client, "jobs", 1)
        await workers[1].wait_count(seq)
        workers[1].ack(seq)
    assert await received(workers, 60) == [[1], [1, 2, 3]]


@pytest.mark.spec("B481")
@pytest.mark.parametrize("count", [3, 5000])
@pytest.mark.parametrize("how", ["close", "unsubscribe"])
@in_virtual_time("--single_active")
async def test_pending_messages_go_to_the_newest_member_before_new_ones(clients, client, count, how):
    owners, workers = await members(clients, 1, max_in_flight=count)
    _, standbys = await members(clients, 2, max_in_flight=2 * count)
    await publish_numbered(client, "jobs", count + 2)
    workers[0].ack(2)
    await (owners[0].close() if how == "close" else owners[0].unsubscribe(workers[0]))
    assert await received(standbys, 5) == [[], [1, *range(3, count + 3)]]
    assert [message.redelivered for message in standbys[1].received] == [True] * (count - 1) + [False] * 2


@pytest.mark.spec("B481")
@in_virtual_time("--single_active")
async def test_a_disconnected_standby_is_skipped(clients, client):
    owners, workers = await members(clients, 3)
    await publish_numbered(client, "jobs", 1)
    await owners[2].nats.close()
    await owners[0].close()
    assert await received(workers) == [[1], [1], []]
    clients.forget()


@pytest.mark.spec("B482")
@pytest.mark.parametrize("fault", ["ignores", "freezes", "dies"])
@in_virtual_time("--single_active")
async def test_a_member_that_does_not_ack_is_replaced_after_its_ack_wait(clients, client, fault):
    owners, workers = await members(clients, 2, max_in_flight=1)
    await publish_numbered(client, "jobs", 2)
    owners[0].answers_heartbeats = fault == "ignores"
    if fault == "dies":
        await owners[0].nats.close()
    assert await received(workers, 19.9) == [[1], []]
    assert await received(workers, 0.2) == [[1], [1]]
    workers[1].ack(1)
    assert await received(workers) == [[1], [1, 2]]
    clients.forget()


@pytest.mark.spec("B482")
@in_virtual_time("--single_active")
async def test_members_become_active_in_turn_if_none_acks(clients, client):
    _, workers = await members(clients, 3)
    await publish_numbered(client, "jobs", 1)
    assert await received(workers, 21) == [[1], [], [1]]
    assert await received(workers, 40) == [[1, 1], [1], [1]]


@pytest.mark.spec("B482")
@in_virtual_time("--single_active")
async def test_a_slow_member_that_makes_progress_stays_active(clients, client):
    owners, workers = await members(clients, 2)
    await publish_numbered(client, "jobs", 6)
    for seq in (1, 2, 3):
        await asyncio.sleep(15)
        workers[0].ack(seq)
    for _ in range(3):
        await asyncio.sleep(15)
        assert await ask(owners[0], "in_progress", 4) == OK
    assert workers[1].sequences == []


@pytest.mark.spec("B482")
@in_virtual_time("--single_active")
async def test_a_restart_gives_the_active_member_time_to_reconnect(server, clients, client):
    owners, workers = await members(clients, 2, ack_wait_s=1)
    await publish_numbered(client, "jobs", 1)
    await owners[0].nats.close()
    await server.restart("kill")
    assert (await received(workers, 9))[1] == []
    assert (await received(workers, 1.5))[1] == [1]
    clients.forget()


@pytest.mark.spec("B482", "B484")
@pytest.mark.parametrize("is_frozen", [False, True])
@in_virtual_time("--single_active", "--max_deliveries", "3", "--dead_letters", "dead")
async def test_a_message_on_which_every_member_hangs_becomes_a_dead_letter(clients, client, is_frozen):
    dead = await client.subscribe("dead")
    owners, workers = await members(clients, 8, max_in_flight=1)
    await publish_numbered(client, "jobs", 2)
    for _ in range(2000):
        for owner, worker in zip(owners, workers, strict=True):
            owner.answers_heartbeats = not (is_frozen and 1 in worker.sequences)
            if 2 in worker.sequences:
                assert [letter.data for letter in dead.received] == [b"1"]
                return
        await asyncio.sleep(0.1)
    pytest.fail("message 2 was not delivered")


@pytest.mark.spec("B483")
@in_virtual_time("--single_active")
async def test_a_late_ack_of_the_replaced_member_counts(clients, client):
    _, workers = await members(clients, 2, max_in_flight=1)
    await publish_numbered(client, "jobs", 2)
    assert await received(workers, 21) == [[1], [1]]
    workers[0].ack(1)
    assert await received(workers) == [[1], [1, 2]]


@pytest.mark.spec("B483")
@in_virtual_time()
async def test_enabling_single_active_waits_for_the_other_members_pending_messages(server, clients, client):
    _, workers = await members(clients, 2)
    await publish_numbered(client, "jobs", 2)
    reload(server, single_active=True)
    await asyncio.sleep(0.1)
    await publish_numbered(client, "jobs", 2)
    assert await received(workers) == [[1], [2]]
    workers[0].ack(1)
    assert await received(workers) == [[1], [2, 3, 4]]
    reload(server, single_active=False)
    await asyncio.sleep(0.1)
    await publish_numbered(client, "jobs", 1)
    assert await received(workers) == [[1, 5], [2, 3, 4]]


@pytest.mark.spec("B484")
@in_virtual_time("--single_active")
async def test_a_nak_delay_still_blocks_later_messages_after_a_failover(clients, client):
    owners, workers = await members(clients, 2, max_in_flight=1)
    await publish_numbered(client, "jobs", 2)
    assert await ask(owners[0], "nak", 1, delay=50) == OK
    await owners[0].close()
    assert await received(workers, 49) == [[1], []]
    assert await received(workers, 2) == [[1], [1]]


@pytest.mark.spec("B481", "B455")
@in_virtual_time("--single_active", "--max_deliveries", "5")
async def test_single_active_keeps_the_order_after_a_suspected_poison_message(clients, client):
    """The server suspects message 1 of crashing workers, because two queue members left without acking it.

    It therefore sends that message alone to the last member. The remaining unacked messages take several batches to
    redeliver, and new messages must not overtake them.
    """
    count = 20
    (first,), _ = await members(clients, 1, max_in_flight=1)
    _, workers = await members(clients, 1, max_in_flight=2 * count, auto_ack=True)
    (second,), _ = await members(clients, 1, max_in_flight=count)
    for _ in range(count + 2):
        await client.publish("jobs", bytes(100_000))
    for owner in (first, second):
        await asyncio.sleep(1)
        await owner.close()
    assert await received(workers, 5) == [list(range(1, count + 3))]


@pytest.mark.spec("B481")
@pytest.mark.parametrize("is_acknowledged", [False, True])
@in_virtual_time("--single_active")
async def test_after_a_restart_new_messages_wait_until_unacked_ones_are_acked_or_redelivered(
    server, clients, client, is_acknowledged
):
    """`single_active` guarantees order, and the server cannot know whether the unacked messages arrived."""
    _, workers = await members(clients, 2)
    await publish_numbered(client, "jobs", 1)
    await asyncio.sleep(1)
    await server.restart("kill")
    await publish_numbered(client, "jobs", 1)
    assert await received(workers) == [[1], []]
    if is_acknowledged:
        workers[0].ack(1)
        assert await received(workers, 0.01) == [[1, 2], []]
    else:
        assert await received(workers, 20) == [[1, 1, 2], []]


@pytest.mark.spec("B481")
@in_virtual_time("--single_active", "--max_deliveries", "2")
async def test_a_rolling_deployment_interrupts_a_long_job_only_once(clients, client):
    owners, workers = await members(clients, 4, max_in_flight=1)
    await publish_numbered(client, "jobs", 1)
    for owner in owners:
        workers += (await members(clients, 1, max_in_flight=1))[1]
        await owner.close()
        await asyncio.sleep(2)
    assert await received(workers) == [[1], [], [], [], [1], [], [], []]
