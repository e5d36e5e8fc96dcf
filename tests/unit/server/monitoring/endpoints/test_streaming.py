"""Covers server/monitoring/endpoints/streaming.py."""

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
    """What is answered."""
    answer = pages(source_of(state or busy().state)).respond(path, query)
    assert answer is not None
    return answer


@pytest.mark.parametrize(
    "path", ["/", "", "/varz", "/streamingz", "/Streaming", "/streamin", "streaming", "/x/streaming", "//streaming"]
)
def test_other_paths_are_not_ours(path):
    """O303: they are the NATS server's."""
    assert pages(source_of(State())).respond(path, "") is None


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
def test_unknown_paths_below_are_not_found(name):
    """O305: exact paths only, and whatever is asked for."""
    for query in ("", "callback=f()", "x" * 9000):
        assert refused(source_of(State()), name, query) == (404, TEXT, "404 page not found\n")


@pytest.mark.parametrize("name", JSON_PAGES)
def test_json_pages(name):
    """O306: their type, and that pages of others may read them."""
    path, _, query = name.partition("?")
    answer = answered(f"/streaming/{path}", query)
    assert (answer.status, answer.content_type) == (200, "application/json")
    assert answer.headers == (("Access-Control-Allow-Origin", "*"),)
    text = "".join(answer.body)
    assert text.endswith("\n}")
    assert json.dumps(json.loads(text), indent=2) == text


@pytest.mark.parametrize("name", JSON_PAGES)
def test_callbacks(name):
    """O307: the same document as the argument of the function; no CORS header."""
    path, _, query = name.partition("?")
    answer = answered(f"/streaming/{path}", f"{query}&callback=my.f")
    assert (answer.status, answer.content_type, answer.headers) == (200, "application/javascript", ())
    assert "".join(answer.body) == f"my.f({text_of(source_of(busy().state), path, query)})"


@pytest.mark.parametrize("name", JSON_PAGES)
def test_bad_callbacks_are_refused(name):
    """O307: on every page, with a line that does not repeat the script."""
    path, _, query = name.partition("?")
    status, content_type, body = refused(source_of(busy().state), path, f"{query}&callback=alert(1)")
    assert (status, content_type) == (400, TEXT)
    assert body == "invalid parameter callback: must be 1 to 64 letters, digits or characters from _ . $ [ ]\n"


def test_an_empty_callback_is_none():
    """O307: as in the original."""
    assert answered("/streaming/serverz", "callback=").content_type == "application/json"


def test_long_queries_are_refused():
    """O311: 414, and never 500."""
    status, content_type, body = refused(source_of(State()), "channelsz", "channel=" + "x" * 9000)
    assert (status, content_type) == (414, TEXT)
    assert body == "the query is too long (maximum 8192 bytes)\n"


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
def test_missing_names(path, kind, name, shown):
    """O308: 404 and one line, whatever the name; no browser takes it for HTML."""
    page_path, _, query = path.partition("?")
    answer = answered(f"/streaming/{page_path}", query + quote(name))
    assert (answer.status, answer.content_type) == (404, TEXT)
    assert "".join(answer.body) == f"{kind} {shown} not found\n"
    assert answer.headers == (("X-Content-Type-Options", "nosniff"),)


@pytest.mark.parametrize(("path", "kind"), [("clientsz?client=x", "Client"), ("channelsz?channel=x", "Channel")])
@pytest.mark.parametrize("state", [None, busy().state])
def test_before_recovery_nobody_is_missing(path, kind, state):
    """O310: it cannot be known yet, so it is not said: neither without a state, nor while the journal has more."""
    page_path, _, query = path.partition("?")
    source = source_of(state)
    source.rest = replace(source.rest, is_caught_up=False)
    assert refused(source, page_path, query) == (
        503,
        TEXT,
        f"{kind} x not known yet: the state is being recovered\n",
    )


@pytest.mark.parametrize("name", ["serverz", "storez", "clientsz", "channelsz"])
def test_before_recovery_pages_are_there(name):
    """O310: with what is known."""
    assert page(source_of(None), name)["cluster_id"] == "orders"


def test_a_client_parameter_means_nothing_for_channels():
    """O328, O332: each page has its own."""
    assert page(source_of(busy().state), "channelsz", "client=shop")["total"] == 4
    assert page(source_of(busy().state), "clientsz", "channel=orders")["total"] == 2


@pytest.mark.parametrize("state", ServerState)
def test_active_server_of_a_group(state):
    """O316: 200, and 204 from every other one; no body."""
    source = source_of(State())
    source.process = replace(source.process, state=state)
    answer = pages(source).respond("/streaming/isFTActive", "x=1")
    assert (answer.status, list(answer.body)) == (200 if state == "FT_ACTIVE" else 204, [])


def test_standby_does_not_know_whose_the_store_is():
    """The page `serverz`: no cluster id before the store was read."""
    source = source_of(State())
    source.process = replace(source.process, state=ServerState.FT_STANDBY)
    document = page(source, "serverz")
    assert (document["state"], document["cluster_id"]) == ("FT_STANDBY", "")


class Links(HTMLParser):
    """Collects links, and the ids they may point to."""

    def __init__(self):
        super().__init__()
        self.links, self.ids = [], []

    def handle_starttag(self, tag, attrs):
        self.links += [value for key, value in attrs if tag == "a" and key == "href"]
        self.ids += [value for key, value in attrs if key == "id"]


def test_the_first_page_leads_to_the_others():
    """O315: the index links to server, store, clients, channels and help, also behind a proxy with a path prefix."""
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
