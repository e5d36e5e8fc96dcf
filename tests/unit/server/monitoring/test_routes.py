"""Routing a request to this server's endpoints or to the embedded NATS server."""

import pytest

from server.monitoring.routes import Responder, Route, asks_leader, normalize_base_path, parameters, route


@pytest.mark.spec("O303", "O305")
@pytest.mark.parametrize(
    ("target", "expected"),
    [
        ("/streaming", Route(Responder.STREAMING, "/streaming", "")),
        ("/streaming/serverz", Route(Responder.STREAMING, "/streaming/serverz", "")),
        ("/streaming/", Route(Responder.STREAMING, "/streaming/", "")),
        (
            "/streaming/channelsz?channel=a%26b&subs=1",
            Route(Responder.STREAMING, "/streaming/channelsz", "channel=a%26b&subs=1"),
        ),
        ("/%73treaming/serverz", Route(Responder.STREAMING, "/streaming/serverz", "")),
        ("/streaming/console?x", Route(Responder.CONSOLE, "/streaming/console", "x")),
        ("/streaming/events", Route(Responder.EVENTS, "/streaming/events", "")),
        ("/streaming/console/", Route(Responder.REDIRECT, "../console", "")),
        ("/metrics?x", Route(Responder.METRICS, "/metrics", "x")),
        ("/healthz?kind=live", Route(Responder.HEALTH, "/healthz", "kind=live")),
        ("/healthz?kind=", Route(Responder.HEALTH, "/healthz", "kind=")),
        ("/healthz", Route(Responder.CHILD, "/healthz", "")),
        ("/healthz?js-enabled-only=true", Route(Responder.CHILD, "/healthz", "js-enabled-only=true")),
        ("/", Route(Responder.CHILD, "/", "")),
        ("/varz", Route(Responder.CHILD, "/varz", "")),
        ("/streamingx", Route(Responder.CHILD, "/streamingx", "")),
        ("/metrics/", Route(Responder.CHILD, "/metrics/", "")),
        ("/connz?sort=x%2Fy&a=?b", Route(Responder.CHILD, "/connz", "sort=x%2Fy&a=?b")),
        ("/a%2Fb/c", Route(Responder.CHILD, "/a%2Fb/c", "")),
        ("ws://host/varz", Route(Responder.CHILD, "/varz", "")),
        ("http://elsewhere.example/varz?a", Route(Responder.CHILD, "/varz", "a")),
        ("HTTPS://[::1]:80/streaming", Route(Responder.STREAMING, "/streaming", "")),
        ("/\u00fc?\udcff", Route(Responder.CHILD, "/%C3%BC", "%FF")),
        ("/a#b", Route(Responder.CHILD, "/a#b", "")),
    ],
)
def test_own_endpoints_are_served_and_other_paths_go_to_the_child(target: str, expected: Route) -> None:
    assert route(target, base_path="", has_child=True) == expected


@pytest.mark.spec("O313")
@pytest.mark.parametrize("has_child", [False, True])
@pytest.mark.parametrize(
    ("target", "path", "query"),
    [
        ("//streaming/channelsz?subs=1", "/streaming/channelsz", "subs=1"),
        ("/streaming//serverz", "/streaming/serverz", ""),
        ("///varz", "/varz", ""),
        ("/./metrics", "/metrics", ""),
        ("/../a/../healthz", "/healthz", ""),
        ("/streaming/serverz/..", "/streaming", ""),
        ("/streaming//", "/streaming/", ""),
        ("/%2e/%2Fvarz", "/varz", ""),
        ("//", "/", ""),
        ("http://host?a", "/", "a"),
        ("//elsewhere.example/x", "/elsewhere.example/x", ""),
        ("//\\elsewhere.example", "/%5Celsewhere.example", ""),
        ("//a%0D%0A%3F%25%FF:b", "/a%0D%0A%3F%25%FF:b", ""),
    ],
)
def test_redirect_location_is_canonical_and_cannot_be_injected(
    target: str, path: str, query: str, has_child: bool
) -> None:
    assert route(target, base_path="", has_child=has_child) == Route(Responder.REDIRECT, path, query)


@pytest.mark.parametrize("target", ["", "*", "varz", "host:80", "?/x"])
def test_target_that_is_not_a_path_has_no_route(target: str) -> None:
    assert route(target, base_path="", has_child=True) is None


@pytest.mark.spec("O304")
@pytest.mark.parametrize(
    ("target", "place"),
    [
        ("/streaming", Responder.STREAMING),
        ("/metrics", Responder.METRICS),
        ("/healthz", Responder.HEALTH),
        ("/healthz?kind=ready", Responder.HEALTH),
        ("/varz", Responder.EXTERNAL),
        ("/", Responder.EXTERNAL),
    ],
)
def test_healthz_is_served_locally_without_a_child(target: str, place: Responder) -> None:
    found = route(target, base_path="", has_child=False)
    assert found is not None
    assert found.responder == place


@pytest.mark.spec("O303", "O305")
@pytest.mark.parametrize(
    ("target", "expected"),
    [
        ("/nats/varz?a=1", Route(Responder.CHILD, "/nats/varz", "a=1")),
        ("/nats/healthz", Route(Responder.CHILD, "/nats/healthz", "")),
        ("/varz", Route(Responder.CHILD, "/varz", "")),
        ("/healthz", Route(Responder.CHILD, "/healthz", "")),
        ("/healthz?kind=live", Route(Responder.HEALTH, "/healthz", "kind=live")),
        ("/nats/healthz?kind=live", Route(Responder.HEALTH, "/nats/healthz", "kind=live")),
        ("/streaming/serverz", Route(Responder.STREAMING, "/streaming/serverz", "")),
        ("/nats/streaming/serverz", Route(Responder.CHILD, "/nats/streaming/serverz", "")),
        ("/metrics", Route(Responder.METRICS, "/metrics", "")),
    ],
)
def test_base_path_applies_only_to_the_nats_endpoints(target: str, expected: Route) -> None:
    assert route(target, base_path="/nats", has_child=True) == expected


@pytest.mark.spec("O303")
@pytest.mark.parametrize(
    ("given", "expected"), [("", ""), ("/", ""), ("nats", "/nats"), ("/nats/", "/nats"), ("//a//b", "/a/b")]
)
def test_base_path_slashes_are_normalized(given: str, expected: str) -> None:
    assert normalize_base_path(given) == expected


def test_parameters_are_decoded_and_the_first_value_wins() -> None:
    assert parameters("a=1&a=2&b=%20x&c&=d") == {"a": "1", "b": " x", "c": "", "": "d"}


@pytest.mark.spec("O360")
@pytest.mark.parametrize(
    ("target", "is_forwarded"),
    [
        ("/streaming/channelsz?leader=1", True),
        ("/streaming/channelsz", False),
        ("/streaming/channelsz?leader=1&callback=f", False),
        ("/streaming/console/messages?leader=1", False),
        ("/streaming/console/search?leader=1", False),
        ("/streaming/serverz?leader=1", False),
        ("/metrics?leader=1", False),
    ],
)
def test_statistics_are_forwarded_on_request_and_payloads_never(target, is_forwarded):
    assert asks_leader(route(target, base_path="", has_child=False)) == is_forwarded
