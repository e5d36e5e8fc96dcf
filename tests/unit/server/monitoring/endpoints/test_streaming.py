"""Paths, headers, JSONP and errors of the endpoints under `/streaming`."""

import json
from dataclasses import replace
from html.parser import HTMLParser
from urllib.parse import quote, urljoin

import pytest

from server.monitoring.node_status import ServerState
from server.monitoring.response import EndpointResponse
from store.machine.state import State
from tests.unit.server.monitoring.page_harness import busy, page, pages, refused, source_of, text_of

TEXT = "text/plain; charset=utf-8"
JSON_PAGES = ("serverz", "storez", "clientsz", "channelsz", "clientsz?client=shop", "channelsz?channel=orders")


def answered(path, query="", state=None) -> EndpointResponse:
    """Return the response to a request."""
    answer = pages(source_of(state or busy().state)).respond(path, query)
    assert answer is not None
    return answer


@pytest.mark.spec("O303")
@pytest.mark.parametrize(
    "path", ["/", "", "/varz", "/streamingz", "/Streaming", "/streamin", "streaming", "/x/streaming", "//streaming"]
)
def test_paths_outside_streaming_are_left_to_the_nats_server(path):
    assert pages(source_of(State())).respond(path, "") is None


@pytest.mark.spec("O305")
@pytest.mark.parametrize(
    "name",
    [
        "",
        "x",
        "Serverz",
        "serverz/",
        "serverz/x",
        "/serverz",
        "../varz",
        "serverz ",
        "isFTActive/",
        "isftactive",
        "SERVER",
    ],
)
def test_unknown_paths_under_streaming_get_404(name):
    for query in ("", "callback=f()", "x" * 9000):
        assert refused(source_of(State()), name, query) == (404, TEXT, "404 page not found\n")


@pytest.mark.spec("O306")
@pytest.mark.parametrize("name", JSON_PAGES)
def test_json_responses_have_their_content_type_and_a_cors_header(name):
    path, _, query = name.partition("?")
    answer = answered(f"/streaming/{path}", query)
    assert (answer.status, answer.content_type) == (200, "application/json")
    assert answer.headers == (("Access-Control-Allow-Origin", "*"),)
    text = "".join(answer.body)
    assert text.endswith("\n}")
    assert json.dumps(json.loads(text), indent=2) == text


@pytest.mark.spec("O307")
@pytest.mark.parametrize("name", JSON_PAGES)
def test_jsonp_wraps_the_document_and_has_no_cors_header(name):
    path, _, query = name.partition("?")
    answer = answered(f"/streaming/{path}", f"{query}&callback=my.f")
    assert (answer.status, answer.content_type, answer.headers) == (200, "application/javascript", ())
    assert "".join(answer.body) == f"my.f({text_of(source_of(busy().state), path, query)})"


@pytest.mark.spec("O307")
@pytest.mark.parametrize("name", JSON_PAGES)
def test_invalid_callbacks_are_refused_without_being_echoed(name):
    path, _, query = name.partition("?")
    status, content_type, body = refused(source_of(busy().state), path, f"{query}&callback=alert(1)")
    assert (status, content_type) == (400, TEXT)
    assert body == "invalid parameter callback: must be 1 to 64 letters, digits or characters from _ . $ [ ]\n"


@pytest.mark.spec("O307")
def test_empty_callback_is_ignored():
    assert answered("/streaming/serverz", "callback=").content_type == "application/json"


@pytest.mark.spec("O311")
def test_long_queries_get_414():
    status, content_type, body = refused(source_of(State()), "channelsz", "channel=" + "x" * 9000)
    assert (status, content_type) == (414, TEXT)
    assert body == "the query is too long (maximum 8192 bytes)\n"


@pytest.mark.spec("O308")
@pytest.mark.parametrize(("path", "kind"), [("clientsz?client=", "Client"), ("channelsz?channel=", "Channel")])
@pytest.mark.parametrize(
    ("name", "shown"),
    [
        ("x", "x"),
        ("foo.bar baz", "foo.bar baz"),
        ("caf\u00e9<b>", "caf\u00e9<b>"),
        ("a\r\nb\x00\x1b[1m\u202e", "a\ufffd\ufffdb\ufffd\ufffd[1m\ufffd"),
        ("y" * 256, "y" * 256),
        ("y" * 257, "y" * 256 + "..."),
    ],
)
def test_unknown_channel_or_client_gets_a_plain_text_404(path, kind, name, shown):
    page_path, _, query = path.partition("?")
    answer = answered(f"/streaming/{page_path}", query + quote(name))
    assert (answer.status, answer.content_type) == (404, TEXT)
    assert "".join(answer.body) == f"{kind} {shown} not found\n"
    assert answer.headers == (("X-Content-Type-Options", "nosniff"),)


@pytest.mark.spec("O310")
@pytest.mark.parametrize(("path", "kind"), [("clientsz?client=x", "Client"), ("channelsz?channel=x", "Channel")])
@pytest.mark.parametrize("state", [None, busy().state])
def test_unknown_name_gets_503_instead_of_404_during_recovery(path, kind, state):
    page_path, _, query = path.partition("?")
    source = source_of(state)
    source.rest = replace(source.rest, is_caught_up=False)
    assert refused(source, page_path, query) == (
        503,
        TEXT,
        f"{kind} x not known yet: the state is being recovered\n",
    )


@pytest.mark.spec("O310")
@pytest.mark.parametrize("name", ["serverz", "storez", "clientsz", "channelsz"])
def test_endpoints_respond_before_recovery(name):
    assert page(source_of(None), name)["cluster_id"] == "orders"


@pytest.mark.spec("O328", "O332")
def test_parameters_of_other_endpoints_are_ignored():
    assert page(source_of(busy().state), "channelsz", "client=shop")["total"] == 4
    assert page(source_of(busy().state), "clientsz", "channel=orders")["total"] == 2


@pytest.mark.spec("O316")
@pytest.mark.parametrize("state", ServerState)
def test_is_ft_active_returns_200_only_on_the_active_server(state):
    source = source_of(State())
    source.process = replace(source.process, state=state)
    answer = pages(source).respond("/streaming/isFTActive", "x=1")
    assert (answer.status, list(answer.body)) == (200 if state == "FT_ACTIVE" else 204, [])


def test_ft_standby_reports_no_cluster_id():
    source = source_of(State())
    source.process = replace(source.process, state=ServerState.FT_STANDBY)
    document = page(source, "serverz")
    assert (document["state"], document["cluster_id"]) == ("FT_STANDBY", "")


class Links(HTMLParser):
    """Collects the links and element IDs of an HTML page."""

    def __init__(self):
        super().__init__()
        self.links, self.ids = [], []

    def handle_starttag(self, tag, attrs):
        self.links += [value for key, value in attrs if tag == "a" and key == "href"]
        self.ids += [value for key, value in attrs if key == "id"]


@pytest.mark.spec("O315")
def test_index_links_to_the_endpoints_even_behind_a_path_prefix():
    answer = answered("/streaming")
    assert (answer.status, answer.content_type) == (200, "text/html; charset=utf-8")
    found = Links()
    found.feed("".join(answer.body))
    *documents, helping, console = found.links
    assert urljoin("http://host/streaming", console) == "http://host/streaming/console"
    assert helping.removeprefix("#") in found.ids
    for base in ("http://host/streaming", "http://host/a/b/streaming"):
        assert [urljoin(base, link) for link in documents] == [
            f"{base}/{name}" for name in ("serverz", "storez", "clientsz", "channelsz")
        ]
