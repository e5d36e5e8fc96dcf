"""Covers server/admin/monitoring_client.py: URLs, and ports on which another service responds.

Requests to real endpoints are tested in tests/integration/test_admin.py.
"""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from server.admin.monitoring_client import Monitor, MonitorError
from tests.support.ports import HOST, free_port


@pytest.mark.parametrize(
    "url",
    [
        "",
        "localhost",
        "8222",
        "http:/a",
        "a:b",
        "ftp://a",
        "http://",
        "http://a:b",
        "http://a:99999",
        "http://u:p@a",
        "http://a?b",
    ],
)
def test_what_is_no_url_of_a_port(url):
    """The text says what is."""
    with pytest.raises(MonitorError, match="cannot be used, allowed: host:port, http://host:port or https://host:port"):
        Monitor(url)


@pytest.mark.parametrize("address", ["localhost:8222", "10.0.0.1:80", "[::1]:8222", "proxy:80/nats"])
def test_the_scheme_may_be_missing(address):
    """Then it is http."""
    assert Monitor(address).url == f"http://{address}"


def test_nobody_there():
    """The text names the URL."""
    url = f"http://{HOST}:{free_port()}"
    with pytest.raises(MonitorError, match=f"^{url}: connection refused$"):
        Monitor(url).get_json("/streaming/serverz")


@pytest.mark.parametrize("url", ["http://a..b", "http://localhost/\u00e9"])
def test_what_cannot_be_asked_for(url):
    """Names that only the libraries reject are reported like an unreachable node."""
    with pytest.raises(MonitorError, match=f"^{url}: "):
        Monitor(url).get_json("/streaming/serverz")


class Other(BaseHTTPRequestHandler):
    """An unrelated web server."""

    def do_GET(self):
        status = 404 if "missing" in self.path else 200
        self.send_response(status)
        self.end_headers()
        self.wfile.write(b"<html>hello</html>")

    def log_message(self, *arguments):
        """Say nothing."""


def test_something_else_there():
    """The service is reported as not being a streaming server, whatever it returns."""
    with HTTPServer((HOST, 0), Other) as server:
        thread = threading.Thread(target=server.serve_forever)
        thread.start()
        try:
            monitor = Monitor(f"http://{HOST}:{server.server_port}/")
            with pytest.raises(MonitorError, match="is not the monitoring port of a streaming server"):
                monitor.get_json("/streaming/serverz")
            with pytest.raises(MonitorError, match="/missing: <html>"):
                monitor.get_json("/missing", subs=1)
            assert monitor.samples(("stan_raft_term",)) == {}
        finally:
            server.shutdown()
            thread.join()
