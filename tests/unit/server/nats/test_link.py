"""Requests over a link, with a real NATS server. The tests of its callers cover the rest."""

import asyncio

import pytest

from server.nats.dial import Security
from server.nats.link import Link, NoRespondersError
from tests.support.network.nats_process import NatsProcess
from tests.unit.server.nats.harness import Recorder, ScriptedServer

DEADLINE_S = 20.0


@pytest.mark.asyncio
async def test_request_ends_with_a_reply_a_timeout_no_responders_or_an_error() -> None:
    with NatsProcess() as nats:
        connected = asyncio.Event()
        asked: asyncio.Queue[bytes] = asyncio.Queue()
        link = Link(name="test", servers=[nats.url], security=Security(), on_connected=connected.set, on_closed=None)
        await link.connect()
        try:
            with pytest.raises(NoRespondersError):
                await link.request_or_raise("subject", b"", DEADLINE_S)
            link.listen("subject", lambda _payload, reply: asked.put_nowait(reply))
            with pytest.raises(TimeoutError) as caught:
                await link.request_or_raise("subject", b"", 0.05)
            assert not isinstance(caught.value, NoRespondersError)
            link.publish(await asked.get(), b"late")

            question = asyncio.create_task(link.request_or_raise("subject", b"", DEADLINE_S))
            await asked.get()
            link.fail_requests(ValueError("no"))
            with pytest.raises(ValueError, match="no"):
                await question

            question = asyncio.create_task(link.request_or_raise("subject", b"", DEADLINE_S))
            reply = await asked.get()
            connected.clear()
            await asyncio.to_thread(nats.stop)
            await asyncio.to_thread(nats.start)
            async with asyncio.timeout(DEADLINE_S):
                await connected.wait()
                link.publish(reply, b"yes")
                assert await question == b"yes"
        finally:
            await link.close()


@pytest.mark.spec("O244")
@pytest.mark.asyncio
async def test_denied_inbox_subscriptions_are_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    """Each request has its own inbox, and a node without permission retries every second."""
    async with ScriptedServer() as server:
        recorder = Recorder(server.url)
        async with recorder as connection:
            session = await server.session(0)
            for inbox in ("_INBOX.a", "_INBOX.b"):
                connection.subscribe(inbox)
                session.send(f"-ERR 'Permissions Violation for Subscription to \"{inbox}\"'\r\n".encode())
            session.send(b"MSG c 3 0\r\n\r\n")
            await recorder.until(lambda: recorder.messages)
    assert [record.getMessage().partition(": ")[0] for record in caplog.records] == [
        "Asynchronous error on connection _NSS-test-general, subject _INBOX.a"
    ]
