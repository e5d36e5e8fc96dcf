"""Invalid monitoring URLs, and ports of other services. tests/integration/admin/test_admin.py uses real endpoints."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from typer.testing import CliRunner

from server.admin.access import monitoring_client
from server.admin.access.monitoring_client import Monitor, MonitorError, split_urls
from server.admin.main import app
from tests.support.network.ports import HOST, free_port
from tests.unit.server.admin.web_server import web_server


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
        "http://a?b",
    ],
)
def test_invalid_url_is_refused_with_the_allowed_forms(url):
    with pytest.raises(MonitorError, match="cannot be used, allowed: host:port, http://host:port or https://host:port"):
        Monitor(url)


@pytest.mark.parametrize("address", ["localhost:8222", "10.0.0.1:80", "[::1]:8222", "proxy:80/nats"])
def test_scheme_defaults_to_http(address):
    assert Monitor(address).url == f"http://{address}"


def test_refused_connection_names_the_url():
    url = f"http://{HOST}:{free_port()}"
    with pytest.raises(MonitorError, match=f"^{url}: connection refused$"):
        Monitor(url).get_json("/streaming/serverz")


@pytest.mark.parametrize("url", ["http://a..b", "http://localhost/\u00e9"])
def test_host_name_that_the_libraries_reject_is_reported_like_an_unreachable_node(url):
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
        """Suppress the request log."""


def test_another_service_on_the_port_is_reported_as_not_a_streaming_server():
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


@pytest.mark.parametrize("document", ["{}", '{"status": "ok", "version": "1.2"}'])
@pytest.mark.parametrize(
    "command", ["status", "pending", "disk", "channels ls", "channels info orders", "subs ls", "clients ls"]
)
def test_commands_report_another_service_that_answers_with_json(command, document):
    with web_server(lambda _: (200, {}, document)) as address:
        result = CliRunner().invoke(app, [*command.split(), "--monitor", address], catch_exceptions=False)
    assert result.exit_code == 1
    assert "is not the monitoring port of a streaming server" in " ".join(result.output.split())


def require_password(request):
    """Admit the user of the example in RFC 7617, section 2.1."""
    return 200 if request.headers["Authorization"] == "Basic dGVzdDoxMjPCow==" else 401, {}, "{}"


@pytest.mark.spec("O1128")
def test_credentials_are_sent_to_a_proxy_and_omitted_from_messages():
    with web_server(require_password) as address:
        assert Monitor(f"http://test:123%C2%A3@{address}/stan").get_json("/x") == {}
        with pytest.raises(MonitorError, match=f"^http://{address}: the user name or password was rejected$"):
            Monitor(f"http://test:wrong@{address}").samples(("stan_serving",))
        with pytest.raises(MonitorError, match="authentication is required"):
            Monitor(address).health()


@pytest.mark.spec("O1128")
@pytest.mark.parametrize("separator", [*",/?#[ ", ",77,", "@77,", "@77/", ",x@77,"])
def test_password_with_an_unencoded_character_is_refused_without_being_printed(separator):
    with pytest.raises(MonitorError, match="percent-encoded") as caught:
        list(map(Monitor, split_urls([f"http://ops:77{separator}77@{HOST}:1"])))
    assert "77" not in str(caught.value)


@pytest.mark.spec("O1128")
def test_redirects_are_followed_and_credentials_stay_with_their_origin():
    def redirect(request):
        location = {"/here": "/x", "/there": f"http://{other}/x", "/loop": "/loop", "/ftp": "ftp:x"}.get(request.path)
        return (302, {"Location": location}, "") if location else require_password(request)

    with web_server(require_password) as other, web_server(redirect) as address:
        monitor = Monitor(f"http://test:123%C2%A3@{address}")
        assert monitor.get_json("/here") == {}
        for path, reason in {"/there": "another address", "/loop": "10 redirects", "/ftp": "neither HTTP"}.items():
            with pytest.raises(MonitorError, match=reason):
                monitor.get_json(path)


@pytest.mark.spec("O1127")
def test_pinned_client_refuses_another_server_but_accepts_a_release_that_names_none():
    with web_server(lambda request: (200, {"Stan-Server-Id": "b"} if request.path == "/new" else {}, "{}")) as address:
        monitor = Monitor(address)
        assert monitor.pinned_to("a").get_json("/old") == monitor.get_json("/new") == {}
        with pytest.raises(MonitorError, match="session affinity"):
            monitor.pinned_to("a").get_json("/new")


def framed(framing, text):
    """Return a response whose end is marked by its length, by an empty chunk, or by closing the connection."""
    if framing == "chunks":
        return 200, {"Transfer-Encoding": "chunked"}, f"{len(text):x}\r\n{text}\r\n0\r\n\r\n"
    return 200, {"Content-Length": len(text)} if framing == "length" else {}, text


@pytest.mark.parametrize("framing", ["length", "chunks", "close"])
@pytest.mark.parametrize(
    ("read", "text"),
    [
        (lambda monitor: monitor.fetch("/x")[1].endswith(" 1\n"), "x" * (2**20 - 3) + " 1\n"),
        (lambda monitor: monitor.samples(["up"]), ("#" * 1023 + "\n") * 1023 + "#" * 1018 + "\nup 1\n"),
        (lambda monitor: monitor.series("up"), "#" * (2**20 - 8) + "\nup{} 1\n"),
    ],
    ids=["document", "many lines", "long line"],
)
def test_response_is_read_up_to_the_size_limit(monkeypatch, framing, read, text):
    monkeypatch.setattr(monitoring_client, "RESPONSE_MIB_MAX", 1, raising=False)
    with web_server(lambda _: framed(framing, text)) as address:
        assert read(Monitor(address))
    with (
        web_server(lambda _: framed(framing, f"#{text}")) as address,
        pytest.raises(MonitorError, match=f"^http://{address}: the response exceeds the limit of 1 MiB"),
    ):
        read(Monitor(address))


@pytest.mark.parametrize("headers", [{"Content-Length": 9}, {"Transfer-Encoding": "chunked"}])
def test_response_that_breaks_off_is_an_error(headers):
    with web_server(lambda _: (200, headers, "9\r\n{}")) as address, pytest.raises(MonitorError, match="ncompleteRead"):
        Monitor(address).fetch("/x")
