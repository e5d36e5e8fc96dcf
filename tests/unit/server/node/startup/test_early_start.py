"""What starts before the rest of the server."""

import pytest

from server.config.models.model import Options
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, is_served
from tests.support.servers.opened_server import opened


@pytest.mark.spec("O300")
@pytest.mark.asyncio
async def test_monitoring_listens_on_the_http_host_rather_than_the_client_host() -> None:
    with NatsProcess() as nats:
        options = Options(host="192.0.2.1", http_host=HOST, http_port=-1, nats_urls=(nats.url,))
        async with opened(options) as (early, _):
            port = early.listeners.monitoring
            assert port.url.startswith(f"http://{HOST}:")
            assert is_served(port.number)
