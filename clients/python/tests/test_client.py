"""Tests the client against the real server at STAN_URL.

The first tests reimplement the documented examples of asyncio-nats-streaming. The server's
tests/python_client/test_python_client.py runs this file on several Python versions.
"""

import asyncio
import socket
import sys
import time
import traceback
import uuid

import nats
import pytest
from sessions import CLUSTER, TIMEOUT_S, URL, run

import stan
from stan.aio.client import Client as STAN  # noqa: N814  as documents have it
from stan.aio.errors import ErrConnectReqTimeout, ErrTimeoutError


async def collect(sc, channel, number, **options):
    """Subscribe, return the first `number` messages, and close the subscription."""
    messages = []
    done = asyncio.get_running_loop().create_future()

    async def cb(message):
        messages.append(message)
        if len(messages) == number:
            done.set_result(None)

    sub = await sc.subscribe(channel, cb=cb, **options)
    await done
    await sub.close()
    return messages[:number]


def test_basic_usage():
    async def main(sc, channel):
        for text in (b"hello", b"world"):
            ack = await sc.publish(channel, text)
            assert ack.error == ""
        messages = await collect(sc, channel, 2, start_at="first")
        assert [(one.seq, one.sequence, one.data, one.redelivered) for one in messages] == [
            (1, 1, b"hello", False),
            (2, 2, b"world", False),
        ]
        assert abs(messages[0].timestamp / 1e9 - time.time()) < 60
        assert messages[0].proto.subject == messages[0].subject == channel

    run(main)


def test_start_options():
    async def main(sc, channel):
        for number in range(1, 6):
            await sc.publish(channel, b"%d" % number)
        for options, first in (
            ({"start_at": "last_received"}, 5),
            ({"deliver_all_available": True}, 1),
            ({"start_at": "sequence", "sequence": 3}, 3),
            ({"start_at": "time", "time": time.time() - 120}, 1),
        ):
            (message,) = await collect(sc, channel, 1, **options)
            assert message.seq == first
        with pytest.raises(ValueError, match="start_at='oldest', allowed: new_only"):
            await sc.subscribe(channel, start_at="oldest")

    run(main)


def test_durable_resumes_at_its_position():
    async def main(sc, channel):
        for number in range(1, 5):
            await sc.publish(channel, b"%d" % number)
        first = await collect(sc, channel, 2, durable_name="bar", start_at="first", max_inflight=1)
        rest = await collect(sc, channel, 1, durable_name="bar")
        assert [one.seq for one in first] == [1, 2]
        assert rest[0].seq in (2, 3)  # the ack of the second message may have arrived after the close

    run(main)


def test_queue_group():
    async def main(sc, channel):
        got = []
        done = asyncio.get_running_loop().create_future()

        async def cb(message):
            got.append((message.sub, message.seq))
            if len(got) == 20:
                done.set_result(None)

        members = [await sc.subscribe(channel, queue="workers", cb=cb) for _ in range(2)]
        for _ in range(20):
            await sc.publish(channel, b"x")
        await done
        assert sorted(seq for _, seq in got) == list(range(1, 21))
        assert {sub for sub, _ in got} == set(members)

    run(main)


def test_asynchronous_publishing_is_bounded():
    async def main(sc, channel):
        acked = []

        async def cb(ack):
            acked.append(ack)

        for _ in range(100):
            await sc.publish(channel, b"x", ack_handler=cb)
        while len(acked) < 100:
            await asyncio.sleep(0.01)
        assert {one.error for one in acked} == {""}
        assert len({one.guid for one in acked}) == 100
        assert len(await collect(sc, channel, 100, start_at="first")) == 100

    run(main, max_pub_acks_inflight=3)


def test_manual_acks_and_redelivery():
    async def main(sc, channel):
        await sc.publish(channel, b"x")
        first, again = await collect(sc, channel, 2, start_at="first", manual_acks=True, ack_wait=1)
        assert (first.seq, first.redelivered, again.seq, again.redelivered) == (1, False, 1, True)

    run(main)


def test_callback_exception_is_reported_and_the_message_is_redelivered():

    async def main(sc, channel):
        errors = []
        done = asyncio.Event()  # after a stall, several redeliveries arrive at once

        async def cb(message):
            if message.redelivered:
                done.set()
            else:
                raise RuntimeError("no")

        async def error_cb(error):
            errors.append(str(error))

        await sc.publish(channel, b"x")
        await sc.subscribe(channel, cb=cb, error_cb=error_cb, start_at="first", ack_wait=1)
        await done.wait()
        assert errors == ["no"]

    run(main)


def test_iteration_acks_each_message_when_the_next_is_requested():
    """With `max_inflight=1`, the `async for` loop receives a message only after it has acked the previous one."""

    async def main(sc, channel):
        for _ in range(3):
            await sc.publish(channel, b"x")
        async with await sc.subscribe(channel, durable_name="d", start_at="first", max_inflight=1) as subscription:
            seen = []
            async for message in subscription:
                seen.append(message.seq)
                if len(seen) == 3:
                    await subscription.close()
        assert seen == [1, 2, 3]
        with_callback = await sc.subscribe(channel, cb=sc.ack)
        with pytest.raises(stan.StanError, match="callback"):
            with_callback.__aiter__()

    run(main)


def test_concurrent_iterators_share_messages_and_ack_only_their_own():

    async def main(sc, channel):
        subscription = await sc.subscribe(channel, durable_name="d", start_at="first")
        slow, quick = subscription.__aiter__(), subscription.__aiter__()
        waiting = [asyncio.ensure_future(one.__anext__()) for one in (slow, quick)]
        await asyncio.sleep(0)
        for _ in range(3):
            await sc.publish(channel, b"x")
        assert [(await one).seq for one in waiting] == [1, 2]
        assert (await quick.__anext__()).seq == 3
        await subscription.close()
        assert [one.seq for one in await collect(sc, channel, 2, durable_name="d")] == [1, 3]

    run(main)


def test_subscription_callback_that_never_awaits_does_not_starve_other_tasks():

    async def main(sc, channel):
        turns = 0
        seen = []
        done = asyncio.get_running_loop().create_future()

        async def cb(message):
            time.sleep(0.02)
            seen.append(turns)
            if message.seq == 10:
                done.set_result(None)

        for _ in range(10):
            await sc.publish(channel, b"x")
        await sc.subscribe(channel, cb=cb, start_at="first")
        while not done.done():
            turns += 1
            await asyncio.sleep(0)
        assert len(set(seen)) == 10

    run(main)


@pytest.mark.skipif(sys.version_info < (3, 11), reason="cannot tell who was cancelled")
def test_subscription_survives_a_callback_that_awaits_a_cancelled_future():

    async def main(sc, channel):
        errors = []
        done = asyncio.get_running_loop().create_future()

        async def cb(message):
            if message.seq == 2:
                done.set_result(None)
                return
            other = asyncio.get_running_loop().create_future()
            other.cancel()
            await other

        async def error_cb(error):
            errors.append(error)

        for _ in range(2):
            await sc.publish(channel, b"x")
        await sc.subscribe(channel, cb=cb, error_cb=error_cb, start_at="first")
        await done
        assert len(errors) == 1

    run(main)


def test_cancelled_connect_frees_the_client_id_at_once():

    class Cancelled(STAN):
        async def ask(self, subject, request):
            await super().ask(subject, request)
            raise asyncio.CancelledError

    async def main(sc, channel):
        with pytest.raises(asyncio.CancelledError):
            await Cancelled().connect(CLUSTER, channel, nats=sc.nats, connect_timeout=TIMEOUT_S)
        again = STAN()
        await again.connect(CLUSTER, channel, nats=sc.nats, connect_timeout=TIMEOUT_S)
        await again.close()

    run(main)


def test_cancelled_subscribe_frees_the_durable_at_once():

    async def main(sc, channel):
        asked = asyncio.Event()
        ask = sc.ask

        async def noted(subject, request):
            asked.set()
            return await ask(subject, request)

        sc.ask = noted
        subscribing = asyncio.ensure_future(sc.subscribe(channel, durable_name="d"))
        await asked.wait()
        subscribing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await subscribing
        assert sc.subscriptions == {}
        await sc.subscribe(channel, durable_name="d")

    run(main)


def test_error_in_the_with_block_is_not_masked_by_an_error_from_close():

    async def main(sc, channel):
        async def fail():
            async with STAN() as other:
                await other.connect(CLUSTER, channel, nats=sc.nats, connect_timeout=TIMEOUT_S)
                other._close_subject = "nobody"
                raise RuntimeError("no")

        with pytest.raises(RuntimeError, match="no"):
            await fail()

    run(main)


def test_subscription_can_be_ended_from_its_callback():
    async def main(sc, channel):
        steps = []
        done = asyncio.get_running_loop().create_future()

        async def cb(_message):
            await sub.unsubscribe()
            steps.append("unsubscribed")
            done.set_result(None)

        await sc.publish(channel, b"x")
        sub = await sc.subscribe(channel, cb=cb, start_at="first")
        await done
        assert steps == ["unsubscribed"]

    run(main)


@pytest.mark.parametrize("end", ["close", "unsubscribe", "close the client", "leave the block"])
def test_closing_lets_a_running_subscription_callback_finish_and_delivers_no_more(end):

    async def main():
        channel, started, proceed, finished = uuid.uuid4().hex, asyncio.Event(), asyncio.Event(), []

        async def cb(message):
            started.set()
            await proceed.wait()
            finished.append(message.sequence)

        async with stan.connect(CLUSTER, channel, URL, connect_timeout=TIMEOUT_S) as sc:
            for _ in range(2):
                await sc.publish(channel, b"x")
            sub = await sc.subscribe(channel, cb=cb, start_at="first")
            await started.wait()
            if end != "leave the block":
                await {"close": sub.close, "unsubscribe": sub.unsubscribe, "close the client": sc.close}[end]()
        proceed.set()
        await asyncio.wait([sub._task], timeout=TIMEOUT_S)
        assert (finished, sub._task.done()) == ([1], True)

    asyncio.run(main())


def test_refused_requests_raise_errors():
    async def main(sc, channel):
        inboxes = set(sc.nats._subs)
        with pytest.raises(stan.StanError, match=r"^stan: invalid subject$"):
            await sc.subscribe("a b")
        assert (sc.subscriptions, set(sc.nats._subs)) == ({}, inboxes)
        assert (await sc.publish("a.*", b"x")).error == "stan: invalid publish request"
        for subject in ("", "a..b", "a b", "a\r\nPING"):
            with pytest.raises(stan.StanError, match=r"^stan: invalid subject"):
                await sc.publish(subject, b"x")
        with pytest.raises(stan.StanError, match=r"^stan: invalid clientID"):
            await STAN().connect(CLUSTER, "a.b", nats=sc.nats, connect_timeout=TIMEOUT_S)
        with pytest.raises(ErrConnectReqTimeout, match=r"^stan: failed connecting to 'nobody'$"):
            await STAN().connect("nobody", "x", nats=sc.nats, connect_timeout=1)

    run(main)


def test_unanswered_publish_reports_an_error_and_frees_its_slot():

    async def main(sc, channel):
        await sc.publish(channel, b"x")
        sc._pub_prefix = "nobody"
        sc._templates.clear()
        with pytest.raises(ErrTimeoutError, match=r"^stan: publish ack timeout$"):
            await sc.publish(channel, b"x", ack_wait=0.1)
        told = asyncio.get_running_loop().create_future()

        async def cb(ack):
            told.set_result(ack.error)

        await sc.publish(channel, b"x", ack_handler=cb, ack_wait=0.1)
        assert await told == "stan: publish ack timeout"

    run(main, max_pub_acks_inflight=1)


def test_lost_connection_notifies_callers_that_await_a_reply_or_message():

    async def main(sc, channel):
        lost = asyncio.get_running_loop().create_future()

        async def cb(error):
            await asyncio.sleep(0.01)
            lost.set_result(str(error))

        other = STAN()
        await other.connect(
            CLUSTER,
            f"{channel}-2",
            nats=sc.nats,
            connect_timeout=TIMEOUT_S,
            ping_interval=1,
            ping_max_out=TIMEOUT_S,
            conn_lost_cb=cb,
        )
        subscription = await other.subscribe(channel)
        waiting = asyncio.ensure_future(subscription.__aiter__().__anext__())
        # A client that another one with the same ID has replaced learns of it at its next ping.
        await sc.ask(sc._close_subject, stan.aio.client.protocol.CloseRequest(clientID=other.client_id))
        assert "client" in await lost
        with pytest.raises(stan.StanError):
            await waiting
        with pytest.raises(stan.StanError):
            await other.publish(channel, b"x")
        await other.close()

    run(main)


def test_client_falls_back_to_the_parser_of_nats_py_if_its_internals_have_changed(monkeypatch):
    monkeypatch.setattr("stan.aio.lane.NEEDED", ("what it does not have",))
    test_basic_usage()
    test_asynchronous_publishing_is_bounded()
    test_iteration_acks_each_message_when_the_next_is_requested()


def test_connect_makes_its_own_connection():
    async def main():
        async with stan.connect(CLUSTER, uuid.uuid4().hex, URL, connect_timeout=TIMEOUT_S) as client:
            connection = client.nats
            assert (await client.publish("any", b"x")).error == ""
        assert connection.is_closed

    asyncio.run(main())


def test_connect_error_has_no_credentials():
    async def main(place):
        for url in (f"nats://me:secret@{place}", f"secret@{place}", f"nats://me:secret/@x@{place}"):
            with pytest.raises(ConnectionError, match=rf"^no NATS server at (nats://)?{place}$") as caught:
                async with stan.connect(CLUSTER, "x", url):
                    pass
            assert "secret" not in "".join(traceback.format_exception(caught.type, caught.value, None))

    with pytest.MonkeyPatch.context() as patch, socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        patch.setattr(stan, "CONNECT_S", 0.1)
        asyncio.run(main(f"127.0.0.1:{unused.getsockname()[1]}"))


def test_connect_opens_its_own_nats_connection_if_none_is_passed(monkeypatch):
    """The client connects to the default URL.

    It closes the NATS connection in `close()`, and also when the streaming server refuses the connect request.
    """
    monkeypatch.setattr("stan.aio.connection.DEFAULT_URL", URL)

    async def main():
        sc = STAN()
        await sc.connect(CLUSTER, uuid.uuid4().hex, connect_timeout=TIMEOUT_S)
        assert (await sc.publish("any", b"x")).error == ""
        await sc.close()
        assert sc.nats.is_closed
        with pytest.raises(stan.StanError, match="invalid clientID"):
            await sc.connect(CLUSTER, "a.b", connect_timeout=TIMEOUT_S)
        assert sc.nats.is_closed

    asyncio.run(main())


def test_outage_is_still_a_no_responders_error():
    async def main(sc, channel):
        sc._close_subject = "nobody"
        with pytest.raises(nats.errors.NoRespondersError) as caught:
            await sc.close()
        assert isinstance(caught.value, asyncio.TimeoutError)

    run(main)


def test_ack_handler_can_publish_at_the_in_flight_limit_without_a_deadlock():

    async def main(sc, channel):
        acks = []

        async def last(ack):
            acks.append(ack)

        async def first(_ack):
            await asyncio.gather(*(sc.publish(channel, b"x", ack_handler=last) for _ in range(3)))
            await sc.publish(channel, b"x")

        for _ in range(3):
            await sc.publish(channel, b"x", ack_handler=first)
        while len(acks) < 9:
            await asyncio.sleep(0.01)
        assert {ack.error for ack in acks} == {""}

    run(main, max_pub_acks_inflight=1)


def test_closing_the_client_waits_for_a_subscription_close_that_is_in_progress():

    async def main(sc, channel):
        ask, steps = sc.ask, []

        async def noted(subject, request):
            steps.append("request")
            reply = await ask(subject, request)
            steps.append("reply")
            return reply

        subscription = await sc.subscribe(channel)
        sc.ask = noted
        closing = asyncio.ensure_future(subscription.close())
        async for _ in subscription:
            pass
        await sc.close()
        await closing
        assert steps == ["request", "reply"] * 2

    run(main)
