"""The commands that read monitoring endpoints, against a mock of the original server (O804)."""

import json
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from urllib.parse import parse_qsl, urlsplit

import pytest

from server.admin.access import monitoring_client
from server.admin.views import listings
from tests.support.commands.admin_process import in_process
from tests.support.network.ports import HOST

SERVERZ = {
    "cluster_id": "c", "version": "0.25.6", "go": "go1.20.11", "state": "STANDALONE", "uptime": "1m5s", "clients": 3,
    "subscriptions": 4, "channels": 2, "total_msgs": 999, "total_bytes": 9990,
}  # fmt: skip
EMPTY = {"cluster_id": "", "clients": 0, "subscriptions": 0, "channels": 0, "total_msgs": 0, "total_bytes": 0}
NODES = {
    "alone": SERVERZ,
    "leader": SERVERZ | {"state": "CLUSTERED", "role": "Leader", "node_id": "a"},
    "follower": SERVERZ | {"state": "CLUSTERED", "role": "Follower", "node_id": "b"},
    "candidate": SERVERZ | {"state": "CLUSTERED", "role": "Candidate", "node_id": "c"},
    "old": SERVERZ | {"state": "CLUSTERED", "version": "0.12.2"},
    "active": SERVERZ | {"state": "FT_ACTIVE"},
    "standby": SERVERZ | EMPTY | {"state": "FT_STANDBY"},
    "starting": SERVERZ | EMPTY,
    "failed": SERVERZ | {"state": "FAILED"},
}


def subscription(client_id, last_sent, pending=0, **more):
    fields = {"client_id": client_id, "inbox": f"i.{client_id}", "ack_inbox": f"a.{client_id}", "is_offline": False}
    return fields | {"last_sent": last_sent, "pending_count": pending, "is_stalled": False} | more


SUBSCRIPTIONS = [
    subscription("joined", 0, queue_name="level"),
    subscription("worker", 999, queue_name="level"),
    subscription("x", 700, 1, queue_name="slow"),
    subscription("y", 900, 2, queue_name="slow"),
    subscription("left", 990, 4, queue_name="d:parked", is_offline=True),
    subscription("billing", 500, durable_name="invoices", is_offline=True),
]
ORDERS = {"name": "orders", "msgs": 999, "bytes": 9990, "first_seq": 1, "last_seq": 999}
IDLE = {"name": "idle", "msgs": 0, "bytes": 0, "first_seq": 0, "last_seq": 0}


class Original(BaseHTTPRequestHandler):
    """Serves each of `NODES` below its name. Like releases before 0.21.0, it reports no `subs_count`."""

    def do_GET(self):
        url = urlsplit(self.path)
        _, node, path = url.path.split("/", 2)
        document = self._document(node, path, dict(parse_qsl(url.query))) if node in NODES else None
        status, text = (200, json.dumps(document)) if document else (404, "404 page not found\n")
        if path == "healthz" and node != "old":  # as with an external NATS server
            status, text = 503, '{"status": "error", "error": "failed to be ready for connections after 1ms: server"}'
        self.send_response(status)
        self.end_headers()
        self.wfile.write(text.encode())

    def _document(self, node, path, query):
        self.server.requests += 1
        shift = self.server.requests % len(SUBSCRIPTIONS)  # the original's order changes between requests
        orders = ORDERS | {"subscriptions": SUBSCRIPTIONS[shift:] + SUBSCRIPTIONS[:shift]}
        if path == "streaming/serverz":
            return NODES[node]
        if "channel" in query:
            return orders
        lists = {"channels": [IDLE, orders], "clients": [{"id": "worker", "hb_inbox": "hb"}]}
        field = path.removeprefix("streaming/").removesuffix("z")
        if field not in lists:
            return None
        entries = lists[field] if NODES[node]["cluster_id"] else []
        return {"total": len(entries), field: entries[int(query["offset"]) :][: int(query["limit"])]}

    def log_message(self, *arguments):
        pass


@pytest.fixture(scope="module")
def port():
    with HTTPServer((HOST, 0), Original) as server:
        server.requests = 0
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        yield server.server_port
        server.shutdown()
        thread.join()


@pytest.fixture
def run(port, monkeypatch):
    """Runs a command against the named nodes."""
    monkeypatch.setattr(monitoring_client, "PAGE_ENTRIES", 1)
    monkeypatch.setattr(monitoring_client, "TIMEOUT_S", 60)
    monkeypatch.setattr(listings, "STRAGGLER_S", 60)
    return lambda words, *names: in_process(*words.split(), "-m", ",".join(f"{HOST}:{port}/{one}" for one in names))


def rows(done):
    assert done.status == 0, done
    return [line.split() for line in done.out.splitlines()[1:]]


@pytest.mark.spec("O804")
def test_status_of_nats_streaming_server_nodes_shows_their_roles_and_what_was_not_checked(run):
    """Values that nats-streaming-server does not report, such as the Raft term, are null."""
    names = ("alone", "leader", "follower", "old", "active", "standby")
    found = run("status --json", *names).document
    assert [one["role"] for one in found] == [
        "standalone",
        "leader",
        "follower",
        "clustered",
        "ft_active",
        "ft_standby",
    ]
    assert [one["messages"] for one in found] == [999] * 5 + [None]
    assert {one[field] for one in found for field in ("term", "lag", "load", "feature_level", "commit")} == {None}
    notes = [problem["text"] for one in found for problem in one["problems"]]
    assert ["disk space" in line for line in notes] == [True] * 6
    assert ["has a leader" in line for line in notes] == [False, False, True, True, False, False]
    assert run("status", "leader", "follower").out.splitlines()[3].startswith('unknown: node "a": not checked')


@pytest.mark.spec("O804")
def test_unhealthy_nodes_and_ports_without_streaming_endpoints_fail_the_status(run):
    done = run("status --json", "candidate", "starting", "failed", "nats")
    found = json.loads(done.out)
    assert (done.status, [one["health"] for one in found]) == (
        1,
        ["no leader", "not ready", "not ready", "unreachable"],
    )
    assert [one["problems"][0]["kind"] for one in found] == ["no_quorum", "not_ready", "not_ready", "node_down"]
    assert found[3]["error"].endswith("is not the monitoring port of a streaming server")


@pytest.mark.spec("O804")
def test_queue_group_on_nats_streaming_server_is_listed_at_the_position_of_its_furthest_member(run):
    """A queue member that was sent nothing does not increase the lag that is shown for its queue group."""
    assert rows(run("pending", "old", "candidate")) == [
        ["orders", "invoices", "billing", "500", "0", "499", "-", "-", "-", "offline"],
        ["orders", "slow", "2", "members", "900", "3", "99", "-", "-", "-"],
        ["orders", "d:parked", "left", "990", "4", "9", "-", "-", "-", "offline"],
    ]
    view = run("top --count 1 --interval 0.1 --json", "alone").document
    assert [one["lag"] for one in view["subscriptions"]] == [499, 99, 9]
    assert [one["out_per_s"] for one in view["channels"]] == [0, 0]


@pytest.mark.spec("O804")
def test_listings_page_consistently_and_derive_missing_counts(run):
    pages = [one for at in (0, 2, 4) for one in run(f"subs ls --offset {at} --limit 2 --json", "alone").document]
    assert pages == run("channels info orders --json", "alone").document["subscriptions"]
    lags = {one["client_id"]: one["lag"] for one in pages}
    assert lags == {"billing": 499, "left": 9, "joined": 0, "worker": 0, "x": 99, "y": 99}
    assert [(row[0], row[-1]) for row in rows(run("channels ls", "old"))] == [("idle", "0"), ("orders", "6")]
    assert rows(run("clients ls", "standby", "active")) == [["worker", "-", "hb", *["-"] * 5]]


@pytest.mark.spec("O944")
def test_clients_cannot_be_sorted_by_rates_that_the_server_does_not_measure(run):
    done = run("clients ls --sort msgs", "alone")
    assert (done.status, done.out, "it is the original server" in done.err) == (1, "", True)


@pytest.mark.spec("O804")
@pytest.mark.parametrize("words", ["pending", "clients ls", "channels info orders"])
def test_standby_is_not_listed_as_empty(run, words):
    done = run(words, "standby")
    assert (done.status, done.out, "is an FT standby" in done.err) == (1, "", True)
