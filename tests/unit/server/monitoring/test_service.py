"""The assembled monitoring service."""

import ssl
from unittest.mock import Mock

import pytest

from server.config.models.model import Options
from server.monitoring.http.listener import MonitoringPort
from server.monitoring.service import Monitoring
from tests.support.monitoring.source import MonitoringSource
from tests.support.network.ports import HOST
from tests.unit.server.monitoring.http_harness import fetch, open_port
from tests.unit.server.monitoring.page_harness import busy


@pytest.mark.spec("O300", "O301", "O304")
@pytest.mark.asyncio
async def test_streaming_endpoints_metrics_and_health_share_one_port() -> None:
    options = Options(host=HOST, http_port=-1, nats_urls=("nats://h:1",))
    monitoring = Monitoring(options, MonitoringSource(busy().state, options), None)
    opened, accepting = await open_port()
    monitoring.start()
    monitoring.serve(opened, accepting)
    try:
        port = int(opened.url.rpartition(":")[2])
        assert opened.url == f"http://{HOST}:{port}"
        assert opened.startup_log_line == f"Starting http monitor on {HOST}:{port}"
        statuses = {
            path: (await fetch(port, path)).status
            for path in ("/streaming/serverz", "/metrics", "/healthz", "/varz", "/streaming/x")
        }
    finally:
        await monitoring.stop()
    assert statuses == {"/streaming/serverz": 200, "/metrics": 200, "/healthz": 200, "/varz": 200, "/streaming/x": 404}


@pytest.mark.spec("O1060")
@pytest.mark.parametrize(
    ("host", "url"),
    [
        ("", "http://127.0.0.1:8222"),
        ("0.0.0.0", "http://127.0.0.1:8222"),
        ("::", "https://localhost:8222"),
        ("::1", "http://[::1]:8222"),
        ("stan.example", "https://stan.example:8222"),
    ],
)
def test_local_url_replaces_only_a_wildcard_host(host: str, url: str) -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER) if url.startswith("https") else None
    assert MonitoringPort(host, Mock(getsockname=lambda: (host, 8222)), context).local_url == url
