"""A backup's search for the leader's commit index."""

import itertools
import socket
import threading
from contextlib import nullcontext
from http.server import BaseHTTPRequestHandler, HTTPServer
from types import SimpleNamespace

import pytest

from server.admin.files import commit_index
from server.admin.files.commit_index import committed_index
from server.errors import UnavailableError
from server.monitoring.routes import SERVER_HEADER
from tests.unit.server.admin.web_server import web_server


@pytest.mark.parametrize(
    ("metrics", "reason"),
    [
        ("stan_serving 0\nstan_raft_commit_index 1234\n", "not the leader"),
        ("stan_serving 1\nstan_raft_commit_index 12", "not the leader"),
        ("", "did not return the metrics"),
    ],
)
def test_commit_index_is_taken_only_from_a_complete_line_of_a_serving_leader(metrics, reason, monkeypatch):
    monkeypatch.setattr(commit_index, "LEADER_TIMEOUT_S", 0)
    with web_server(lambda _: (200, {}, metrics)) as address, pytest.raises(UnavailableError, match=reason) as caught:
        committed_index([f"http://ops:secret@{address}"])
    assert "secret" not in str(caught.value)


def test_invalid_url_beside_the_leaders_is_tolerated():
    with web_server(lambda _: (200, {}, "stan_serving 1\nstan_raft_commit_index 7\n")) as address:
        assert committed_index(["", f"http://,{address}"]) == 7


@pytest.mark.parametrize(("node_id", "is_member"), [("a", True), ("b", True), ("x", False)])
def test_followers_behind_a_load_balancer_do_not_answer_for_the_leader(node_id, is_member):
    nodes = itertools.cycle("bca")

    def respond(_):
        node = next(nodes)
        text = f'stan_build_info{{cluster_id="shop",node_id="{node}"}} 1\n'
        text += f"stan_serving {node == 'b':d}\nstan_raft_commit_index 7\n"
        if node == "b":
            text += 'stan_raft_peer_up{peer="a"} 1\nstan_raft_peer_up{peer="c"} 1\n'
        return 200, {SERVER_HEADER: node}, text

    outcome = nullcontext() if is_member else pytest.raises(UnavailableError, match="has no cluster member")
    with web_server(respond) as address, outcome:
        assert committed_index([address], SimpleNamespace(cluster_id="shop", node_id=node_id)) == 7


@pytest.mark.parametrize(
    ("labels", "reason"),
    [
        ('cluster_id="staging",node_id="a"', 'belongs to cluster "staging"'),
        ('cluster_id="shop",node_id=""', "is not clustered"),
        ("", "does not name its cluster"),
    ],
)
@pytest.mark.spec("O1220")
def test_leader_of_another_cluster_does_not_count(labels, reason):
    def leader(labels, index):
        text = f"stan_build_info{{{labels}}} 1\nstan_serving 1\nstan_raft_commit_index {index}\n"
        return web_server(lambda _: (200, {}, text))

    node = SimpleNamespace(cluster_id="shop", node_id="a")
    with leader(labels, 1) as foreign, leader('cluster_id="shop",node_id="a"', 7) as own:
        assert committed_index([foreign, own], node, is_clustered=True) == 7
        with pytest.raises(UnavailableError, match=reason):
            committed_index([foreign], node, is_clustered=True)


class LeaderPage(BaseHTTPRequestHandler):
    """Serves the metrics of a leader."""

    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"stan_serving %d\nstan_raft_commit_index 7\n" % self.is_serving())

    def is_serving(self):
        return True


@pytest.mark.spec("O643")
def test_followers_are_queried_again_while_the_old_leader_hangs():
    states = [False, False, True]

    class Successor(LeaderPage):
        def is_serving(self):
            return states.pop(0)

    with socket.create_server(("127.0.0.1", 0)) as hung, HTTPServer(("127.0.0.1", 0), Successor) as server:
        server.timeout = 60
        answering = threading.Thread(target=lambda: [server.handle_request() for _ in range(3)])
        answering.start()
        assert (
            committed_index([f"http://127.0.0.1:{port}" for port in (hung.getsockname()[1], server.server_port)]) == 7
        )
        answering.join()


def test_leader_is_queried_without_the_environments_proxy(monkeypatch):
    for name in ("http_proxy", "HTTP_PROXY"):
        monkeypatch.setenv(name, "http://127.0.0.1:9")
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    with HTTPServer(("127.0.0.1", 0), LeaderPage) as server:
        answering = threading.Thread(target=server.handle_request)
        server.timeout = 60
        answering.start()
        assert committed_index([f"http://127.0.0.1:{server.server_port}/"]) == 7
        answering.join()
