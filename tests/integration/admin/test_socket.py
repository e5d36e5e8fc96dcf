"""`stan-admin --server local://` reaches servers that have neither a monitoring port nor any `allow` option."""

import asyncio
import json
import os
import socket
import subprocess
import sys
from datetime import UTC, datetime

import pytest
import trustme
import typer

from server.admin.access import local, monitoring_client, monitors
from server.admin.main import COMMANDS, app
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.network.certificates import write_certificate
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import SIGTERM_STATUS, ServerProcess
from tests.support.servers.three_nodes import ThreeNodes, bad_lines

pytestmark = pytest.mark.linux

WITHOUT_A_SERVER = {
    *("backups", "verify", "restore", "encrypt", "compact", "tables", "manual"),
    *("migrate finish", "migrate undo", "jetstream key"),
}
"""The commands that work only on files, or print a text."""

EXAMPLES = {
    "backup": ("{scratch}/orders.backup", "messages"),
    "record-backup": ("", "has no backup to record"),
    "store-id": ("--json", '"store"'),
    "scrub": ("", "scrub started"),
    "status": ("", "leader"),
    "pending": ("", "billing"),
    "top": ("--count 1", "orders"),
    "disk": ("", "orders"),
    "channels ls": ("", "orders"),
    "channels info": ("orders", "billing"),
    "channels delete": ("orders --dry-run", "Dry run"),
    "channels purge": ("orders --dry-run", "Dry run"),
    "subs ls": ("", "billing"),
    "clients ls": ("--sort msgs", "CLIENT"),
    "clients close": ("nobody --yes", "nobody"),
    "messages ls": ("orders", "one tea"),
    "messages get": ("orders 1", "one tea"),
    "messages copy": ("orders copies --yes", "1 copied"),
    "messages publish": ("orders {scratch}/messages.json", "published: 1 message"),
    "messages skip": ("orders 1 --consumer 999 --yes", "999"),
    "dead-letters ls": ("missing", 'there is no channel "missing"'),
    "dead-letters replay": ("missing", 'there is no channel "missing"'),
    "durables ls": ("", "billing"),
    "durables rm": ("orders billing --dry-run", "Dry run"),
    "durables pause": ("orders billing --dry-run", "Dry run"),
    "durables resume": ("orders billing --dry-run", "Dry run"),
    "durables reset": ("orders billing --to first --yes", "resumes at message 1"),
    "channels move": ("orders --to eu --yes", "cluster groups"),
    "channels assign": ("orders --to eu --yes", "does not belong to a cluster group"),
    "channels discard": ("orders --in eu --yes", "does not belong to a cluster group"),
    "groups ls": ("", "has no cluster groups"),
    "groups balance": ("--dry-run", "has no cluster groups"),
    "jetstream progress": ("", "no stream"),
    "jetstream finish": ("--yes", "no stream was changed"),
    "jetstream status": ("", "no JetStream mirror or source is configured"),
    "jetstream verify": ("orders", "no JetStream mirror or source is configured"),
    "jetstream move-durable": ("orders billing --yes", "no JetStream mirror or source is configured"),
    "jetstream move-publishers": ("orders --yes", "no JetStream mirror or source is configured"),
    "cluster peers": ("", "LOG_LAG"),
    "cluster add": ("a", "was already a member"),
    "cluster remove": ("a --dry-run", "Dry run"),
    "cluster transfer": ("--yes", "is the leader"),
}
"""For each other command: its arguments, and a text of its output that only the server's answer can cause."""


def fill(url, cluster_id="test-cluster"):
    """Leave a message that the offline durable `billing` has not acknowledged."""

    async def run():
        async with await RawClient.connect(url, "shop", cluster_id=cluster_id) as client:
            await client.subscribe("orders", durable_name="billing")
        async with await RawClient.connect(url, "till", cluster_id=cluster_id) as client:
            assert not (await client.publish("orders", b"one tea")).error

    asyncio.run(run())


async def publish_more(url):
    async with await RawClient.connect(url, "till") as client:
        for _ in range(3):
            assert not (await client.publish("orders", b"more tea")).error


def at(server, line, **variables):
    return in_process(*line.split(), "--server", f"local://{server.pid}", **variables)


def tag_url(server):
    """Return the URL that selects the server's cluster. Unlike `local://`, it matches no other test's server."""
    url = f"local://{server.pid}"
    wait_until(lambda: local.find_sockets(url)[0].count(".") == 4, "the socket with the cluster's tag")
    return "local://" + local.find_sockets(url)[0].split(".")[3]


def kinds(row):
    return [problem["kind"] for problem in row["problems"]]


@pytest.mark.spec("O870", "O1193", "O1211")
def test_every_command_that_talks_to_a_server_works_through_a_follower(tmp_path):
    assert EXAMPLES.keys() == COMMANDS.keys() - WITHOUT_A_SERVER
    with ThreeNodes(cluster_id="test-cluster", is_patient=True) as cluster:
        follower, _ = cluster.followers()
        fill(cluster.url)
        wait_until(lambda: '"msgs": 1' in at(follower, "channels ls --json").out, "the follower has the message")
        wait_until(lambda: "unchecked" not in at(follower, "status --json").out, "the leader's report")
        (tmp_path / "messages.json").write_text(at(follower, "messages ls orders --json").out)
        assert "names the source" in at(follower, "messages publish orders", STAN_SERVER=f"local://{follower.pid}").err

        for name, (arguments, expected) in EXAMPLES.items():
            done = at(follower, f"{name} {arguments.format(scratch=tmp_path)}")
            assert expected in done.out + done.err, (name, done)
            assert "shows only what it knows itself" not in done.err, name
            assert "incomplete or outdated" not in done.err, name
        assert bad_lines(cluster.nodes.values()) == []

        for node in cluster.running:
            if node is not follower:
                node.kill()
        wait_until(lambda: '"no_quorum"' in at(follower, "status --json").out, "the lost quorum")
        assert at(follower, "status").status == 1
        listings = ("channels ls", "channels info orders", "subs ls", "durables ls", "clients ls", "pending", "disk")
        for name in (*listings, "top --count 1 --interval 0.1"):
            for done in (at(follower, name), at(follower, f"{name} --json")):
                assert (done.status, "may be incomplete or outdated" in done.err) == (1, True), (name, done)
                assert "orders" in done.out or name == "clients ls", (name, done)


def test_commands_without_a_server_take_no_address():
    for name in WITHOUT_A_SERVER:
        command = typer.main.get_command(app)
        for word in name.split():
            command = command.commands[word]
        assert {"--server", "--monitor"}.isdisjoint(option for one in command.params for option in one.opts), name


@pytest.mark.spec("O1193")
def test_status_of_a_standalone_server_says_that_its_watch_has_just_begun():
    async def subscribe_to_idle_channel(url):
        async with await RawClient.connect(url, "idle") as client:
            await client.subscribe("idle", durable_name="audit")

    with ServerProcess() as server:
        asyncio.run(subscribe_to_idle_channel(server.url))
        assert kinds(at(server, "status --json").document[0]) == [], "a consumer without a backlog cannot be stuck"
        fill(server.url)
        assert kinds(at(server, "status --json").document[0]) == ["unchecked"]
        assert server.stop() == SIGTERM_STATUS
        assert "[ERR]" not in server.log

    with ServerProcess(monitoring=True) as server:
        fill(server.url)
        assert kinds(at(server, "status --json").document[0]) == []


@pytest.mark.spec("O1193")
def test_first_status_reports_the_losses_since_the_start_but_not_earlier_ones(tmp_path):
    with ServerProcess(directory=tmp_path, options=("-max_msgs", "1")) as server:
        fill(server.url)
        asyncio.run(publish_more(server.url))
        done = at(server, "status --fail-on-error --json")
        assert (done.status, "lost" in kinds(json.loads(done.out)[0])) == (1, True), done
        assert server.stop() == SIGTERM_STATUS

    with ServerProcess(directory=tmp_path, options=("-max_msgs", "1")) as server:
        assert "lost" not in kinds(at(server, "status --json").document[0])


@pytest.mark.spec("O350")
@pytest.mark.parametrize("limit", [("-max_age", "1ms"), ("-max_msgs", "1")], ids=["max_age", "max_msgs"])
def test_backlog_that_a_start_removes_is_an_error(tmp_path, limit):
    with ServerProcess(directory=tmp_path) as server:
        fill(server.url)
        asyncio.run(publish_more(server.url))
        assert server.stop() == SIGTERM_STATUS

    with ServerProcess(directory=tmp_path, options=limit, monitoring=True) as server:
        wait_until(lambda: "lost" in kinds(at(server, "status --json").document[0]), "the report of the loss")
        assert at(server, "status --fail-on-error").status == 1


@pytest.mark.spec("O1102", "O1193")
def test_first_status_reports_an_expired_certificate_of_an_outgoing_connection(tmp_path):
    authority = trustme.CA()
    authority.cert_pem.write_to_path(tmp_path / "root.pem")
    own = write_certificate(authority, tmp_path, "server", HOST)
    expired = write_certificate(authority, tmp_path, "client", HOST, not_after=datetime(2020, 1, 1, tzinfo=UTC))
    (tmp_path / "stan.conf").write_text(
        f'tls {{ cert_file: "{own.cert}", key_file: "{own.key}", timeout: 30 }}\n'
        f'streaming {{ tls {{ client_cert: "{expired.cert}", client_key: "{expired.key}",'
        f' client_ca: "{tmp_path / "root.pem"}" }} }}'
    )
    with ServerProcess(options=("-c", str(tmp_path / "stan.conf"))) as server:
        assert kinds(at(server, "status --json").document[0]) == ["certificate_expiring"]


@pytest.mark.spec("O1193", "O1126")
def test_status_works_on_an_ft_standby(tmp_path):
    with NatsProcess() as nats:
        options = {"directory": tmp_path, "nats_url": nats.url, "options": ("-ft_group", "pair"), "monitoring": True}
        with ServerProcess(**options) as active, ServerProcess(**options).spawned() as standby:
            standby.wait_for_log("Starting in standby mode")
            assert at(active, "status --json").document[0]["role"] == "ft_active"
            wait_until(lambda: at(standby, "status").status == 0, "the standby has heard the active server")
            alone = at(standby, "status --fail-on-error")
            assert (alone.status, "Query the active server" in alone.out) == (1, True), alone
            both = in_process("status", "--fail-on-error", "-m", active.monitoring_url, "-m", standby.monitoring_url)
            assert both.status == 0, both
            assert at(standby, "status --json").document[0]["role"] == "ft_standby"
            assert "is an FT standby" in at(standby, "messages ls orders").err


@pytest.mark.spec("O1193")
@pytest.mark.skipif(sys.platform != "linux" or os.geteuid() != 0, reason="changing the user needs root")
def test_monitoring_socket_answers_only_root_and_the_server_user():
    program = """import contextlib, os, socket, sys
os.seteuid(int(sys.argv[2]))
peer = socket.socket(socket.AF_UNIX)
peer.connect("\\0" + sys.argv[1])
with contextlib.suppress(ConnectionError):
    peer.sendall(b"GET /streaming/serverz HTTP/1.0\\r\\n\\r\\n")
    print(peer.recv(4).decode(), end="")"""
    with ServerProcess(store="MEMORY") as server:
        ((_, name),) = local.find_monitoring_sockets(f"local://{server.pid}")
        for user, answer in (("65534", ""), ("0", "HTTP")):
            assert subprocess.check_output([sys.executable, "-c", program, name, user], text=True) == answer


@pytest.mark.spec("O1194")
def test_no_command_guesses_its_server(monkeypatch):
    down = f"http://{HOST}:{free_port()}"
    with ServerProcess(store="MEMORY") as here, ServerProcess(store="MEMORY", monitoring=True) as default:
        url = f"local://{here.pid}"

        def queried(*options, **variables):
            done = in_process("disk", "--json", *options, **variables)
            return done.status, done.out.split('"url": "')[1].partition('"')[0]

        monkeypatch.setattr(monitors, "DEFAULT_URL", default.monitoring_url)
        assert queried() == queried(STAN_SERVER="local://") == (0, default.monitoring_url)
        assert queried(STAN_SERVER="local://12345678") == (0, default.monitoring_url)  # a cluster's tag
        assert queried(STAN_SERVER=url) == (0, url)
        missing = in_process("channels", "ls", STAN_SERVER="local://0")
        assert (missing.status, "no server here accepts local://0" in missing.err) == (1, True)
        assert queried("--server", url, STAN_MONITOR=default.monitoring_url) == (0, url)

        monkeypatch.setattr(monitors, "DEFAULT_URL", down)
        assert queried(STAN_SERVER=url) == (0, url)
        assert queried() == queried(STAN_SERVER=here.url) == (1, down)
        assert queried(STAN_SERVER=url, STAN_MONITOR=down) == queried("-m", down, STAN_SERVER=url) == (1, down)
        assert f"--server {url}" in in_process("status").err

        assert queried(STAN_SERVER=tag_url(here)) == (0, url)
        assert queried(STAN_SERVER=f"local://{default.pid}") == (0, f"local://{default.pid}")

        assert "not both" in at(here, f"status --monitor {down}").err
        assert "allowed: local://" in in_process("status", "--server", here.url).err


@pytest.mark.spec("O1194")
def test_hung_server_at_the_default_address_is_not_replaced_by_a_local_one(monkeypatch):
    with ServerProcess(store="MEMORY") as here, socket.create_server((HOST, 0)) as hung:
        monkeypatch.setattr(monitors, "DEFAULT_URL", f"http://{HOST}:{hung.getsockname()[1]}")
        monkeypatch.setattr(monitoring_client, "TIMEOUT_S", 0.1)
        done = in_process("channels", "ls", STAN_SERVER=tag_url(here))
        assert (done.status, "timed out" in done.err, "--server" in done.err) == (1, True, False)


@pytest.mark.spec("O1194")
@pytest.mark.parametrize(("has_port", "status"), [(True, 1), (False, 0)])
def test_peer_with_its_own_port_does_not_stand_in_for_the_default_address(monkeypatch, has_port, status):
    monkeypatch.setattr(monitors, "DEFAULT_URL", f"http://{HOST}:{free_port()}")
    with ServerProcess(monitoring=has_port, options=("-ft_group", "pair")) as survivor:
        assert in_process("status", STAN_SERVER=tag_url(survivor)).status == status
        assert in_process("status", STAN_SERVER=f"local://{survivor.pid}").status == 0


@pytest.mark.spec("O1118")
def test_jetstream_command_in_a_pod_uses_nats_although_only_a_flag_allows_that(tmp_path, monkeypatch):
    """The socket may be that of a standby, or lead to a leader of an earlier release."""
    monkeypatch.setattr(local, "SOCKETS", tmp_path / "none")
    with ServerProcess(store="MEMORY", options=("-allow_data_requests",)) as server:
        (tmp_path / "stan.conf").write_text(f'listen: "{HOST}:{server.port}"')
        done = in_process("jetstream", "status", STAN_SERVER_CONFIG=str(tmp_path / "stan.conf"))
        assert "no JetStream mirror or source is configured" in done.out + done.err


def test_backup_does_not_accept_the_commit_index_of_another_cluster(tmp_path):
    with ServerProcess() as own, ServerProcess() as other:
        line = f"backup --dir {own.directory} {tmp_path}/orders.backup"
        done = at(other, line)
        assert (done.status, "belongs to no member" in done.err) == (1, True)
        assert at(own, f"{line} --yes").status == 0


@pytest.mark.parametrize("monitoring", [False, True])
def test_server_stops_cleanly_after_its_monitoring_socket_was_used(monitoring):
    with ServerProcess(monitoring=monitoring) as server:
        assert at(server, "status").status == 0
        assert server.stop() == SIGTERM_STATUS, server.log
