"""All connections of a node to NATS."""

import asyncio
from types import SimpleNamespace

import pytest

from server.config.models.model import Options
from server.node.nats_access import NatsAccess
from server.node.shutdown import Shutdown


@pytest.mark.spec("O244", "O304")
@pytest.mark.asyncio
async def test_a_refusal_on_any_nats_connection_is_reported() -> None:
    options = Options(nats_urls=("nats://127.0.0.1:4222",))
    nats = NatsAccess(options, Shutdown(asyncio.get_running_loop(), Options()))
    assert nats.refusal == ""
    links = [SimpleNamespace(refusal="") for _ in range(3)]
    nats.connections += links  # type: ignore[arg-type]
    for link in links:
        link.refusal = "no"
        assert nats.refusal == "no"
        link.refusal = ""
    assert nats.refusal == ""
