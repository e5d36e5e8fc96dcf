"""JetStream API requests, with a real NATS server. See also tests/integration/jetstream/test_jetstream.py."""

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from server.extensions.jetstream.client import api
from server.extensions.jetstream.client.api import JetStream, JetStreamError, error_from_reply
from server.nats.dial import Security
from server.nats.link import Link
from tests.support.clocks.moved_loop import MovedLoop
from tests.support.network.nats_process import NatsProcess

pytestmark = pytest.mark.slow  # a pause of a process can exceed the timeouts for connecting and for a request


@pytest.mark.asyncio
async def test_request_made_before_the_connect_is_sent_once_connected() -> None:
    with NatsProcess() as nats:
        link = Link(name="test", servers=[nats.url], security=Security(), on_closed=None)

        def answer(_payload: bytes, reply: bytes) -> None:
            link.publish(reply, b'{"type": "info"}')

        link.listen("$JS.API.INFO", answer)
        question = asyncio.create_task(JetStream(link).request("INFO"))
        await asyncio.sleep(0)
        try:
            await link.connect()
            assert await question == {"type": "info"}
        finally:
            await link.close()


@pytest.mark.spec("O624")
@pytest.mark.asyncio
async def test_request_timeout_error_suggests_that_jetstream_is_disabled(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A disabled JetStream normally causes a no-responders error, but a timeout if a client subscribes to `>`."""
    monkeypatch.setattr(api, "REQUEST_TIMEOUT_S", 0.05)
    with NatsProcess() as nats:
        link = Link(name="test", servers=[nats.url], security=Security(), on_closed=None)
        link.listen(">", lambda _payload, _reply: None)
        await link.connect()
        try:
            with pytest.raises(JetStreamError, match="it may be disabled"):
                await JetStream(link).request("INFO")
        finally:
            await link.close()


@pytest.mark.spec("O740")
def test_only_the_creation_of_a_consumer_waits_for_an_election() -> None:
    async def reply_after_an_election(_subject: str, _payload: bytes, timeout_s: float) -> bytes:
        await asyncio.wait_for(asyncio.sleep(9), timeout_s)
        return b"{}"

    link: Any = SimpleNamespace(connected=AsyncMock(), request_or_raise=reply_after_an_election)
    assert MovedLoop().run_task(JetStream(link).request("CONSUMER.CREATE.s.c", action="create")) == {}
    with pytest.raises(JetStreamError, match="within 5 s"):
        MovedLoop().run_task(JetStream(link).request("CONSUMER.INFO.s.c"))


@pytest.mark.parametrize(
    ("code", "cause"),
    [(10008, "jetstream_unavailable"), (10023, "jetstream_full"), (10047, "jetstream_full"), (10059, None)],
)
def test_cause_follows_from_the_code_and_survives_an_explanation(code, cause):
    error = error_from_reply({"err_code": code, "description": "reworded"})
    explained = JetStreamError("cannot create the stream")
    explained.__context__ = error
    assert error.cause == explained.cause == cause
