"""The choice of a local socket, and who may use it."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from server.admin.access import local, retries
from server.admin.access.connection import ClusterAddress
from server.admin.access.data_requests import LocalDataLink
from server.errors import ServerError
from server.nats.link import NoRespondersError
from server.node.access.local_requests import has_access
from server.protocol.data_requests import ReadLeader


@pytest.mark.spec("O870")
def test_local_url_is_refused_unless_it_matches_exactly_one_server(tmp_path, monkeypatch):
    """The kernel lists a Unix socket again for each connection, which must not count as several servers."""
    monkeypatch.setattr(local, "SOCKETS", tmp_path / "unix")
    with pytest.raises(ServerError, match="no server here accepts local://"):
        local.find_sockets("local://")
    local.SOCKETS.write_text("01 5 @stan-admin.7.A\n03 6 @stan-admin.7.A\n01 8 /run/other\n")
    assert local.find_sockets("local://") == ["stan-admin.7.A"]
    local.SOCKETS.write_text("01 5 @stan-admin.7.A\n01 6 @stan-admin.71.B\n")
    assert local.find_sockets("local://7") == ["stan-admin.7.A"]
    for url in ("local://", "local://1"):
        with pytest.raises(ServerError, match="local://7, local://71"):
            local.find_sockets(url)


@pytest.mark.spec("O870")
def test_local_url_may_match_several_nodes_of_the_same_cluster(tmp_path, monkeypatch):
    """`local://` finds servers by their Unix sockets, and any node of one cluster will do.

    The URL is ambiguous if it also matches a node of another cluster, a node whose socket names no cluster, or two
    nodes with the same ID.
    """
    monkeypatch.setattr(local, "SOCKETS", tmp_path / "unix")
    nodes = ["stan-admin.7.A.eu.a", "stan-admin.8.B.eu.b"]

    def find(url, *others):
        names = [*nodes, "stan-admin.7.A", "stan-admin.8.B", *others]
        local.SOCKETS.write_text("".join(f"01 5 @{name}\n" for name in names))
        return local.find_sockets(url)

    assert find("local://") == find("local://eu", "stan-admin.9.C.us.c", "stan-admin.10.D") == nodes
    assert find("local://8") == nodes[1:]
    for url, other in (("local://", "9.C.us.c"), ("local://", "9.C"), ("local://eu", "9.C.eu.a")):
        with pytest.raises(ServerError, match="local://7, local://8, local://9"):
            find(url, f"stan-admin.{other}")


@pytest.mark.spec("O870")
@pytest.mark.parametrize(
    ("name", "url", "problem"),
    [
        ("other", "local://", "no server here accepts local://: start the server, or run this command on its"),
        ("stan-admin.7.A", "local://8", "no server here accepts local://8, available: local://7"),
        ("stan-monitor.7.A", "local://8", "no server here accepts local://8, available: local://7"),
        ("stan-monitor.7.A", "local://", "the server at local:// is an FT standby, or is still starting"),
    ],
)
def test_missing_socket_error_names_the_likely_cause(tmp_path, monkeypatch, name, url, problem):
    monkeypatch.setattr(local, "SOCKETS", tmp_path / "unix")
    local.SOCKETS.write_text(f"01 5 @{name}\n")
    with pytest.raises(ServerError) as caught:
        local.find_sockets(url)
    assert str(caught.value).startswith(problem)
    assert "release" not in str(caught.value)


@pytest.mark.spec("O1193")
def test_monitoring_selects_the_servers_that_data_commands_select_or_else_a_standby(tmp_path, monkeypatch):
    monkeypatch.setattr(local, "SOCKETS", tmp_path / "unix")

    def listen(*names):
        local.SOCKETS.write_text("".join(f"01 5 @stan-{name}\n" for name in names))

    listen("admin.7.A.eu.a", "monitor.7.A", "admin.8.B.eu.b", "monitor.9.C")
    assert local.find_monitoring_sockets("local://") == [("local://7", "stan-monitor.7.A"), ("local://8", None)]
    assert local.find_monitoring_sockets("local://9") == [("local://9", "stan-monitor.9.C")]
    assert local.server_options() == "--server local://"

    for names in (("monitor.7.A", "monitor.9.C"), ("admin.7.A.eu.a", "admin.9.C.us.c")):
        listen(*names)
        with pytest.raises(ServerError, match="select one by process ID: local://7, local://9"):
            local.find_monitoring_sockets("local://")
        assert local.server_options() == "--server local://7 or --server local://9"

    listen()
    assert local.server_options() == ""


@pytest.mark.spec("O870")
@pytest.mark.parametrize(("pid", "uid", "expected"), [(5, 0, True), (5, 10, True), (5, 11, False), (0, 0, False)])
def test_only_root_and_the_server_user_have_access(pid, uid, expected):
    assert has_access(pid, uid, 10) == expected


@pytest.mark.spec("O871")
def test_error_names_no_old_release_if_no_leader_answers(monkeypatch):
    monkeypatch.setattr(local, "find_sockets", lambda _url: ["stan-admin.7.A"])
    monkeypatch.setattr(local, "exchange", AsyncMock(side_effect=NoRespondersError))
    monkeypatch.setattr(retries, "REQUEST_TIMEOUT_S", 0.01)
    with pytest.raises(ServerError) as caught:
        asyncio.run(LocalDataLink(ClusterAddress("local://7")).request(ReadLeader(channel=None)))
    assert str(caught.value) == (
        "no leader responds: the cluster has no quorum, or the local server is cut off or has stopped."
        " Check `stan-admin status --server local://7`"
    )
