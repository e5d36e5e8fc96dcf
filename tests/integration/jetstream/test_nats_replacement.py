"""Replaces nodes with plain nats-server processes that run with the output of `--print_nats_config`."""

import asyncio
import json
import os
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
import trustme

from server.config.models.encryption import KEY_VARIABLE
from tests.support.clients.jetstream import TIMEOUT_S, Application, payloads, stream_of
from tests.support.commands.admin_process import in_process
from tests.support.monitoring.pages import fetch
from tests.support.network.certificates import write_authority, write_certificate
from tests.support.network.nats_process import READY_TEXT, nats_server_binary
from tests.support.network.ports import HOST, free_port
from tests.support.servers.embedded_streams import MIRROR, assert_complete, configured, contents, fill
from tests.support.servers.processes import LoggedProcess, wait_until
from tests.support.servers.server_process import INTERPRETER, REPOSITORY, ServerProcess
from tests.support.servers.sql_servers import sql_options
from tests.support.servers.three_nodes import NODE_IDS, ClusterNode
from tests.support.servers.warm_python import run
from tests.support.stores import databases

PASSWORD = "$a \"b\" 'c' \\d #e {f}, größe世\t1k"


def words_of(server: ServerProcess, *more: str) -> list[str]:
    return [*server.arguments(), *server.options, *more, "--print_nats_config"]


def printing(server: ServerProcess, *more: str) -> subprocess.CompletedProcess[str]:
    return run("server", words_of(server, *more), environment=server.environment)


def printed(server: ServerProcess) -> str:
    done = printing(server)
    assert done.returncode == 0, done.stderr
    return done.stdout


@contextmanager
def plain_nats(file: Path, text: str, **variables: str) -> Iterator[None]:
    """Run nats-server with nothing but this configuration."""
    file.write_text(text, "utf-8")
    nats = LoggedProcess("nats")
    nats.execute([nats_server_binary(), "-c", str(file)], environment={**os.environ, **variables})
    try:
        nats.wait_for_log(READY_TEXT)
        yield
    finally:
        nats.stop()


def admits(port: int, tls: ssl.SSLContext | None = None, **login: str) -> bool:
    with ExitStack() as stack:
        connection = stack.enter_context(socket.create_connection((HOST, port), TIMEOUT_S))
        info = json.loads(stack.enter_context(connection.makefile()).readline().removeprefix("INFO "))
        assert info.get("tls_required", False) == (tls is not None)
        if tls is not None:
            connection = stack.enter_context(tls.wrap_socket(connection, server_hostname=HOST))
        connection.sendall(f"CONNECT {json.dumps({'verbose': False, **login})}\r\nPING\r\n".encode())
        return stack.enter_context(connection.makefile()).readline().startswith("PONG")


@pytest.mark.spec("O768")
def test_cluster_is_replaced_one_node_at_a_time(tmp_path: Path) -> None:
    (tmp_path / "stan.conf").write_text(MIRROR)
    routes = [f"nats://route:p%40ss@{HOST}:{free_port()}" for _ in NODE_IDS]
    shared = ("-c", str(tmp_path / "stan.conf"), "-cluster_peers", ",".join(NODE_IDS), "-routes", ",".join(routes))
    nodes = [
        ClusterNode(name, None, tmp_path / name, cluster_id="test-cluster", options=(*shared, "-cluster", route))
        for name, route in zip(NODE_IDS, routes, strict=True)
    ]

    def is_healthy(node: ClusterNode) -> bool:
        return fetch(f"{node.monitoring_url}/healthz").status == 200

    with ExitStack() as stack:
        for node in nodes:
            node.monitoring_port = free_port()
            stack.callback(node.kill)
            node.spawn()
        wait_until(lambda: all(node.is_ready() for node in nodes), "readiness", timeout_s=TIMEOUT_S)
        app = Application(nodes[0].url)
        app.publish("orders", "1", "2", "3")
        asyncio.run(stream_of(app.url, "orders", 3))

        def current_replicas() -> int:
            return sum(one["current"] for one in app.api("STREAM.INFO.orders")["cluster"].get("replicas", ()))

        wait_until(lambda: current_replicas() == 2, "the stream's replicas", timeout_s=TIMEOUT_S)

        renamed = printing(nodes[0], "--server_name", "other")
        assert (renamed.returncode, renamed.stdout) == (1, "")
        assert 'a server named "other" would delete' in renamed.stderr

        for node in nodes:
            text = printed(node)
            node.stop()
            stack.enter_context(plain_nats(node.home / "nats.conf", text))
            wait_until(lambda node=node: is_healthy(node), "a healthy JetStream", timeout_s=TIMEOUT_S)
        for node in nodes:
            assert asyncio.run(stream_of(node.url, "orders", 3)) == [(1, b"1"), (2, b"2"), (3, b"3")]
        app.write("orders", "4")
        wait_until(lambda: current_replicas() == 2, "the stream's replicas", timeout_s=TIMEOUT_S)


@pytest.mark.spec("O768")
def test_password_and_tls_flags_still_apply(tmp_path: Path) -> None:
    authority = trustme.CA()
    authority_file = write_authority(authority, tmp_path / "ca.crt")
    files = write_certificate(authority, tmp_path, "server", HOST)
    tls = ssl.create_default_context(cafile=authority_file)
    flags = ("--tlscert", files.cert, "--tlskey", files.key, "-tls_client_cacert", authority_file)
    with configured(tmp_path, MIRROR, "--user", "shop", "--pass", PASSWORD, *flags) as server:
        pass

    # The file is UTF-8 whatever the encoding of stdout is.
    environment = {**os.environ, "PYTHONIOENCODING": "ascii"}
    command = [*INTERPRETER, *words_of(server)]
    text = subprocess.check_output(command, env=environment, cwd=REPOSITORY, timeout=TIMEOUT_S).decode()
    with plain_nats(tmp_path / "nats.conf", text):
        assert admits(server.port, tls, **{"user": "shop", "pass": PASSWORD})
        assert not admits(server.port, tls, **{"user": "shop", "pass": "wrong"})
        assert not admits(server.port, tls)


@pytest.mark.spec("O768")
def test_accounts_and_limits_of_the_file_still_apply(tmp_path: Path) -> None:
    settings = """
        max_payload: 65MB
        jetstream { max_file_store: 200MB }
        accounts {
          SHOP { jetstream: enabled, users: [{user: shop, password: $SHOP_PASSWORD}] }
          OTHER { users: [{user: other, password: two}] }
        }
        no_auth_user: shop
    """
    with configured(tmp_path, MIRROR + settings, SHOP_PASSWORD="one") as server:
        fill(server.url)
    with plain_nats(tmp_path / "nats.conf", printed(server)):
        assert_complete(server.url)
        assert admits(server.port, **{"user": "shop", "pass": "one"})
        assert admits(server.port, **{"user": "other", "pass": "two"})
        assert not admits(server.port, **{"user": "other", "pass": "one"})
        assert json.loads(fetch(f"{server.monitoring_url}/jsz").text)["config"]["max_storage"] == 200 * 2**20


@pytest.mark.spec("O768")
def test_encrypted_streams_are_served_with_the_key_from_the_environment(tmp_path: Path) -> None:
    with configured(tmp_path, MIRROR, "--encrypt", **{KEY_VARIABLE: "one"}) as server:
        fill(server.url)
        while_running = printed(server)

    before = (contents(tmp_path), sorted(tmp_path.rglob("*")))
    text = printed(server)
    assert (contents(tmp_path), sorted(tmp_path.rglob("*"))) == before
    assert text == while_running

    key = in_process("jetstream", "key", str(tmp_path / "data" / "jetstream"), **{KEY_VARIABLE: "one"}).out.strip()
    assert key not in text
    with plain_nats(tmp_path / "nats.conf", text, JS_KEY=key):
        assert_complete(server.url)


@pytest.mark.parametrize("has_store_dir", [True, pytest.param(False, marks=pytest.mark.full)])
@pytest.mark.spec("O768")
def test_streams_of_a_server_with_an_sql_store_are_found(tmp_path: Path, has_store_dir: bool) -> None:
    options = sql_options("postgres", databases.created("postgres"))
    options += ("--store_dir" if has_store_dir else "--dir", str(tmp_path / "streams"))
    with configured(tmp_path, MIRROR, *options, store="SQL") as server:
        app = Application(server.url)
        app.publish("orders", "1", "2")
        asyncio.run(stream_of(app.url, "orders", 2))
    with plain_nats(tmp_path / "nats.conf", printed(server)):
        assert payloads(app, "orders") == "1 2"


@pytest.mark.parametrize(
    ("more", "error"),
    [((), "found no JetStream directory"), (("-ns", f"nats://{HOST}:1"), "no embedded NATS server to replace")],
)
@pytest.mark.spec("O768")
def test_nothing_is_printed_or_created_without_streams_to_serve(tmp_path: Path, more: tuple[str], error: str) -> None:
    done = printing(configured(tmp_path, MIRROR), *more)
    assert (done.returncode, done.stdout) == (1, "")
    assert error in done.stderr
    assert not (tmp_path / "data").exists()


@pytest.mark.spec("O768")
def test_streams_that_the_options_omit_cause_a_warning(tmp_path: Path) -> None:
    with configured(tmp_path, MIRROR) as server:
        fill(server.url)
    assert printing(server).stderr == ""
    assert "--print_nats_config" in (tmp_path / "data" / "jetstream" / "stan-streams.conf").read_text()
    assert "has no streams" in printing(server, "--store_dir", str(tmp_path / "data")).stderr
    assert "omits the streams" in printing(configured(tmp_path, "")).stderr


@pytest.mark.linux
@pytest.mark.spec("O768")
def test_full_disk_is_an_error() -> None:
    with Path("/dev/full").open("wb") as full:
        command = [*INTERPRETER, "--print_nats_config"]
        done = subprocess.run(command, stdout=full, stderr=subprocess.PIPE, cwd=REPOSITORY, text=True, check=False)
    assert done.returncode == 1
    assert done.stderr.lower() == "cannot write the configuration: no space left on device\n"
