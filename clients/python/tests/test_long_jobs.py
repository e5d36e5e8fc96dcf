"""Tests `in_progress`, `nak`, `term` and `keep_alive` against the real server at STAN_URL."""

import asyncio
import json
from contextlib import suppress

import pytest
from sessions import run

from stan import StanError


async def subscribed(sc, channel, count=1, **options):
    await asyncio.gather(*(sc.publish(channel, b"job") for _ in range(count)))
    return await sc.subscribe(channel, start_at="first", **{"ack_wait": 600, **options})


def test_requests_affect_only_their_subscription():
    async def main(sc, channel):
        one, other = await subscribed(sc, channel, keep_alive=True), await subscribed(sc, channel, 0)
        await (await one.next()).nak(0.02)
        again = await one.next()
        await again.term()
        with pytest.raises(StanError, match="in_progress refused: this subscriber does not hold message 1"):
            await again.in_progress()
        await (await other.next()).in_progress()
        await one.close()
        with pytest.raises(StanError, match="the subscription has ended"):
            await again.nak()

    run(main)


@pytest.mark.parametrize("has_callback", [False, True])
@pytest.mark.parametrize("delay", [600, -1])
def test_no_automatic_ack_follows_a_nak_even_if_it_fails(has_callback, delay):
    async def main(sc, channel):
        handled = asyncio.Queue()

        async def handle(message):
            with suppress(StanError):
                await message.nak(delay)
            handled.put_nowait(message)

        messages = await subscribed(sc, channel, 2, cb=handle if has_callback else None)
        if not has_callback:
            async for message in messages:
                await handle(message)
                if message.sequence == 2:
                    break
        first, _ = await handled.get(), await handled.get()
        await first.in_progress()  # raises if the message is acknowledged

    run(main)


def test_a_server_without_the_requests_is_reported():
    async def main(sc, channel):
        message = await (await subscribed(sc, channel)).next()
        sc.ping_subject = channel
        with pytest.raises(asyncio.TimeoutError, match=r"no reply to term: .* does not support"):
            await message.term()

        async def answer_as_ping(request):
            await request.respond(b"\n\x07unknown")

        await sc.nats.subscribe(channel, cb=answer_as_ping)
        with pytest.raises(StanError, match="does not support nak"):
            await message.nak()

    run(main)


def test_keep_alive_extends_the_buffer_and_ignores_redeliveries():
    async def main(sc, channel):
        requests = await sc.nats.subscribe(sc.ping_subject)
        messages = await subscribed(sc, channel, 300, keep_alive=True, ack_wait=1)
        first, extended = await messages.next(), set()
        await sc.nats.publish(messages.inbox, first.proto.SerializeToString())
        while len(extended) < 300:
            data = (await requests.next_msg(None)).data
            if channel.encode() in data:
                assert len(json.loads(data)["sequence"]) <= 256
                extended.update(json.loads(data)["sequence"])
        assert messages.pending_queue_size == 299

    run(main)


def test_keep_alive_ends_with_the_handler():
    async def main(sc, channel):
        failed = asyncio.Queue()

        async def fail(message):
            raise ValueError(message.redelivered)

        await subscribed(sc, channel, cb=fail, error_cb=failed.put, keep_alive=True, ack_wait=1)
        messages = await subscribed(sc, channel, 0, keep_alive=True, ack_wait=1)
        for is_again in (False, True):
            async for message in messages:
                assert message.redelivered == is_again
                break
            assert (await failed.get()).args == (is_again,)

    run(main)
