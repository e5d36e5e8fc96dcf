"""Tests that a migration continues while a NATS server of the JetStream cluster is down."""

import json
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.clients.jetstream import TIMEOUT_S, Application, configure
from tests.support.clients.moved_queues import create_durables, run
from tests.support.clients.publisher_moves import mirror, move
from tests.support.network.nats_process import HOST, NatsProcess, free_port
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess


def nats_cluster(tmp_path: Path) -> dict[str, NatsProcess]:
    ports = {f"n{index}": free_port() for index in range(3)}
    routes = json.dumps([f"nats://{HOST}:{port}" for port in ports.values()])
    return {
        name: NatsProcess(
            options=("-js", "-sd", str(tmp_path / name), "-n", name),
            configuration=f'cluster {{ name: test, listen: "{HOST}:{port}", routes: {routes} }}',
        )
        for name, port in ports.items()
    }


@pytest.mark.full
def test_reader_that_a_source_has_left_on_a_dead_server_blocks_no_command(tmp_path: Path) -> None:
    """JetStream lists a consumer with one replica for as long as its server is down, but cannot describe it."""
    nodes = nats_cluster(tmp_path)
    with ExitStack() as stack:
        for node in nodes.values():
            stack.enter_context(node)
        options = configure(tmp_path / "stan.conf", [], jetstream='mirror: ["orders"], replicas: 3')
        urls = ",".join(node.url for node in nodes.values())
        server = stack.enter_context(ServerProcess(directory=tmp_path / "data", nats_url=urls, options=options))
        app = Application(nodes["n0"].url)
        create_durables(app, "orders", "billing")
        mirror(app, "orders")
        move(app, "orders")
        (reader,) = app.api("CONSUMER.LIST.orders")["consumers"]

        server.kill()  # it would otherwise delete its reader
        nodes.pop(reader["cluster"]["leader"]).kill()
        server.start()
        app = Application(nodes.popitem()[1].url)

        def is_moved() -> bool:  # JetStream may have to elect leaders first
            return app.admin("jetstream", "move-durable", "orders", "billing", "--yes").status == 0

        wait_until(is_moved, "the move", timeout_s=TIMEOUT_S)
        assert reader["name"] in app.api("CONSUMER.NAMES.orders")["consumers"]
        assert "orders" in run(app, "finish --allow-idle billing")


@pytest.mark.full
@pytest.mark.spec("O740")
def test_one_command_moves_all_durables_while_a_server_is_down(tmp_path: Path) -> None:
    """JetStream chooses the dead server to lead about a third of the new consumers, which then need an election."""
    nodes = nats_cluster(tmp_path)
    with ExitStack() as stack:
        for node in nodes.values():
            stack.enter_context(node)
        options = configure(tmp_path / "stan.conf", [], jetstream='mirror: ["orders"], replicas: 3')
        stack.enter_context(ServerProcess(directory=tmp_path / "data", nats_url=nodes["n0"].url, options=options))
        app = Application(nodes["n0"].url)
        create_durables(app, "orders", *(f"service{number}" for number in range(15)))
        mirror(app, "orders")

        nodes["n2"].kill()

        def has_recovered() -> bool:
            return app.admin("jetstream", "move-durable", "orders", "--all", "--dry-run").status == 0

        wait_until(has_recovered, "JetStream's leaders", timeout_s=TIMEOUT_S)
        assert "15 moved" in run(app, "move-durable orders --all")
