"""Follows the manual from the original's data to plain nats-server, while a shop's services keep working.

The cluster is the guide's, with TLS. The publishers `shop` and `store` write to `orders.eu` and `orders.us`.
`billing` and `invoicing` read the former, and `invoicing` writes to `bills`, which `ledger` reads. The queue group
`shipping` reads all orders, including those that `branches` writes to 57 more channels.

A shorter test moves one service of each kind on a single server, with as few commands as possible.
"""

import itertools
import json
import re
import sys
from collections import Counter, defaultdict
from pathlib import Path

import pytest

from tests.support.clients.builds import CLIENTS, stan_client
from tests.support.clients.jetstream import Application, configure, jetstream_in
from tests.support.clients.moved_queues import run
from tests.support.clients.services import Publisher, Service
from tests.support.commands.terminal import TIMEOUT_S, Terminal, open_terminal
from tests.support.manual import Page, alone
from tests.support.original.cluster import (
    CONNECT,
    DISCONNECT,
    PUBLISH,
    SUBSCRIBE,
    OriginalLog,
    field,
    operation,
    snapshot,
)
from tests.support.original.store import OriginalStore, message, protobuf
from tests.support.servers.guide_cluster import (
    NODES,
    create_machines,
    with_address,
    with_tls,
    with_user,
    write_configuration,
)
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess

pytestmark = [pytest.mark.full, pytest.mark.timeout(1200)]

ORIGINAL_ORDERS = ("tea", "milk", "cake")
BRANCHES = tuple(f"orders.branch{number}" for number in range(57))
SERVICES = {
    "shop": "--writes orders.eu",
    "store": "--writes orders.us",
    "branches": f"--writes {' '.join(BRANCHES)}",
    "billing": "--reads orders.eu",
    "invoicing": "--reads orders.eu --writes bills",
    "shipping": f"--reads orders.eu orders.us {' '.join(BRANCHES)} --group workers",
    "ledger": "--reads bills",
}
READERS = {"orders.eu": ("billing", "invoicing", "shipping"), "orders.us": ("shipping",), "bills": ("ledger",)}
READERS |= dict.fromkeys(BRANCHES, ("shipping",))

PROGRESS = "stan-admin jetstream progress --server local://"
WAIT_FOR_STREAMS = "until stan-admin jetstream status --server local:// >status.txt; do sleep 0.2; done"

STEP = 20
"""The number of new messages per channel that each check of the traffic waits for. A branch needs only one."""


def write_original_data(directory: Path) -> None:
    """Write a node's files as the original leaves them: some orders, and a durable that has received none."""
    orders = [message(seq, "orders.eu", text.encode()) for seq, text in enumerate(ORIGINAL_ORDERS, 1)]
    OriginalStore(directory / "data", "orders", node_id=directory.name).channel("orders.eu").slice(1, *orders)

    start_at_first = 4
    request = protobuf("billing", "orders.eu", "", "inbox", 1024, 5, "billing", 0, 0, start_at_first)
    log = OriginalLog(directory / "log", "orders").snapshot(1, snapshot([], []), node_ids=NODES).entry(b"old")
    log.entry(operation(PUBLISH, 2, b"".join(field(1, order) for order in orders)))
    log.entry(operation(CONNECT, 7, protobuf(protobuf("billing", "heartbeats", 1, b"connection", 5, 3))))
    log.entry(operation(SUBSCRIBE, 3, protobuf(request, "_INBOX.acks", 1)))
    log.entry(operation(DISCONNECT, 8, protobuf("billing")))
    log.write()


class Machines:
    """The three machines. Each has a directory and a loopback address, and a shell variable with its server's PID."""

    def __init__(self, terminal: Terminal, directory: Path) -> None:
        self._terminal = terminal
        self.directory = directory
        cluster = Page("docs/operate/cluster.md")
        (self._start,) = cluster.take("NODE_ID=node-1")
        self._wait_ready, _ = cluster.take("healthz")

        terminal.run("PATH=$PATH:$PWD/.venv/bin")  # for nats-server
        for node in NODES:
            write_original_data(directory / node)
        self._config = with_tls(with_user(create_machines(terminal, directory)))
        self._configure("")

    def run(self, node: str, commands: str) -> None:
        self._terminal.run(f"(cd {node} && {self._adapted(node, commands)}); test $? = 0; echo")

    def start(self, node: str, command: str = "") -> None:
        """Start a server, by default the streaming server."""
        command = self._adapted(node, command or self._start)
        self._terminal.run(f"(cd {node} && exec env {command}) &\n{self._variable(node)}=$!")

    def stop(self, node: str) -> None:
        self._terminal.run(f"kill ${self._variable(node)}; wait ${self._variable(node)}")

    def leader(self) -> str:
        for node in NODES:
            self.run(node, "curl -fs http://127.0.0.1:8222/streaming/serverz >serverz.json")
        roles = {json.loads((self.directory / node / "serverz.json").read_text())["role"]: node for node in NODES}
        return roles["Leader"]

    def local_url(self, node: str) -> str:
        return f"local://${self._variable(node)}"

    def crash(self, node: str) -> None:
        self._terminal.run(f"kill -9 ${self._variable(node)}; wait ${self._variable(node)}")

    def wait_ready(self) -> None:
        for node in NODES:
            self.run(node, self._wait_ready)

    def restart_with(self, section: str) -> None:
        """Put `section` into the `streaming` section, and restart one node at a time."""
        self._configure(section)
        for node in NODES:
            self.stop(node)
            self.start(node)
            self.wait_ready()

    def _configure(self, section: str) -> None:
        write_configuration(self.directory, self._config.replace("streaming {", f"streaming {{\n{section}"))

    def _adapted(self, node: str, commands: str) -> str:
        return with_address(node, commands).replace("node-1", node)

    def _variable(self, node: str) -> str:
        return node.replace("-", "_")


class Shop:
    """Starts and stops the services, and reads what they have done."""

    def __init__(self, terminal: Terminal, directory: Path) -> None:
        self._terminal = terminal
        self.directory = directory
        self.python = f"PYTHONPATH={stan_client().environment['PYTHONPATH']} {sys.executable}"
        self._reported = 0.0
        self._offsets = dict.fromkeys(SERVICES, 0)
        self._events: dict[tuple[str, str, str], list[tuple[float, str]]] = defaultdict(list)
        for name in SERVICES:
            (directory / f"{name}.log").touch()

    def start(self, version: str, *names: str) -> None:
        for name in names:
            program = f"{self.python} {CLIENTS / 'shop_service.py'}"
            self._terminal.run(f"{program} {version} {name} {SERVICES[name]} &\n{name}=$!")

    def stop(self, *names: str) -> None:
        for name in names:
            self._terminal.run(f"kill ${name}; wait ${name}; test $? = 0")

    def events(self, name: str, event: str, channel: str) -> list[tuple[float, str]]:
        """Return the time and data of each message of `channel` that the service has logged with `event`."""
        with (self.directory / f"{name}.log").open("rb") as log:
            log.seek(self._offsets[name])
            *lines, _unfinished = log.read().split(b"\n")
        for line in lines:
            self._offsets[name] += len(line) + 1
            time, kind, subject, data = line.decode().split()
            self._events[name, kind, subject].append((float(time), data))
        return self._events[name, event, channel]

    def processed(self, name: str, channel: str) -> Counter[str]:
        return Counter(data for _, data in self.events(name, "processed", channel))

    def acked(self, channel: str) -> set[str]:
        published = {data for name in SERVICES for _, data in self.events(name, "acked", channel)}
        return published | set(ORIGINAL_ORDERS if channel == "orders.eu" else ())

    def wait_published(self, channel: str) -> None:
        self._wait_acked(channel, len(self.acked(channel)) + STEP)

    def _wait_acked(self, channel: str, goal: int) -> None:
        wait_until(lambda: len(self.acked(channel)) >= goal, f"publishes to {channel}", timeout_s=TIMEOUT_S)

    def wait_processed(self, channel: str) -> None:
        """Wait until every reader has processed all the messages that have been acknowledged so far."""
        acked = self.acked(channel)
        for name in READERS[channel]:
            wait_until(
                lambda name=name: acked <= set(self.processed(name, channel)),
                f"{name} processes all of {channel}",
                timeout_s=TIMEOUT_S,
            )

    def check_traffic(self) -> None:
        """Check that new messages flow through every service, and that none has skipped an earlier one."""
        counts = {channel: len(self.acked(channel)) for channel in READERS}
        for channel, count in counts.items():
            self._wait_acked(channel, count + (1 if channel in BRANCHES else STEP))
        for channel in READERS:
            self.wait_processed(channel)

    def report_pauses(self, step: str) -> None:
        """Print each publisher's longest pause since the previous report, for `pytest -s`."""
        for name, channel in (("shop", "orders.eu"), ("store", "orders.us")):
            times = [time for time, _ in self.events(name, "acked", channel)]
            pauses = [later - time for time, later in itertools.pairwise(times) if later > self._reported]
            print(f"{step}: {name} paused for at most {max(pauses):.1f} s")
        self._reported = times[-1]


def move_subscribers(terminal: Terminal, shop: Shop, page: Page) -> None:
    """Move `shipping` for good. Move `billing`, and take it back."""
    shop.stop("shipping")
    terminal.run(alone(*page.take("shipping")), *(2 + len(BRANCHES)) * ['…consumer "shipping-workers"…'])
    shop.start("jetstream", "shipping")

    shop.stop("billing")
    move, moved = page.take("billing --dry-run")
    terminal.run(alone(move), "…" + moved.replace("message 2", "message …"))
    shop.start("jetstream", "billing")
    shop.check_traffic()

    shop.stop("billing")
    done = shop.processed("billing", "orders.eu")
    shop.wait_published("orders.eu")
    back, resumes = page.take("--back")
    terminal.run(f"{alone(back)} | tee back.txt", "…" + re.sub(r"\d+", "…", resumes) + "…")
    (reset,) = re.findall(r"`(stan-admin durables reset .*?)`", (shop.directory / "back.txt").read_text())
    terminal.run(f"{reset} --yes")
    shop.start("stan", "billing")
    shop.check_traffic()
    repeated = (shop.processed("billing", "orders.eu") - done).keys() & done.keys()
    assert len(repeated) < STEP, "the old subscriber repeats the work of the new one"


def move_publishers(terminal: Terminal, shop: Shop, page: Page) -> None:
    """Switch both sides of `invoicing`. Two subscribers stay behind, and then follow, each with a backlog."""
    shop.stop("shop", "invoicing")
    terminal.run("stan-admin jetstream move-durable orders.eu invoicing --yes --server local://")
    move, *moved = page.take("move-publishers")
    terminal.run(alone(move), *(f"…{line}" for line in moved))
    shop.start("jetstream", "shop", "invoicing")
    shop.check_traffic()
    shop.report_pauses("first switch")

    terminal.run(f"! {PROGRESS}", "bills ledger …move-durable bills ledger…", "…move-publishers 'orders.*'…58 channels")
    shop.stop("billing", "ledger")
    shop.wait_published("bills")
    terminal.run("stan-admin jetstream move-durable orders.eu billing --yes --server local://")
    terminal.run("stan-admin jetstream move-durable bills ledger --yes --server local://")
    shop.start("jetstream", "billing", "ledger")
    shop.check_traffic()


def move_publishers_through_a_crash(terminal: Terminal, machines: Machines, shop: Shop) -> None:
    """Switch the other 58 channels while their old publishers run, and kill the leader at the first refused publish."""
    leader = machines.leader()
    # The nodes share one machine here. Through the killed one, the command would only wait for its timeouts.
    survivor = next(node for node in NODES if node != leader)
    move = f"stan-admin jetstream move-publishers 'orders.*' --yes --server {machines.local_url(survivor)}"
    terminal.run(f"{move} >interrupted.txt 2>&1 &\nmove=$!")
    terminal.run("until grep -q ' refused ' store.log branches.log; do sleep 0.01; done")
    machines.crash(leader)
    terminal.run("wait $move")
    print("the interrupted command:", *(machines.directory / "interrupted.txt").read_text().splitlines()[-2:])

    # The node's NATS server has died too, so some streams elect a leader.
    machines.start(leader)
    machines.wait_ready()
    terminal.run(WAIT_FOR_STREAMS)
    terminal.run(move)
    shop.stop("store", "branches")
    shop.start("jetstream", "store", "branches")
    shop.check_traffic()
    shop.report_pauses("switch with a crash")


def finish(terminal: Terminal, machines: Machines, shop: Shop, page: Page) -> None:
    """Replace the nodes with nats-server, go back, replace them again, and delete the channels' data."""
    progress, *_unfinished_output = page.take("jetstream progress")
    terminal.run(alone(progress))
    hand_over, *_output = page.take("jetstream finish")
    terminal.run(alone(f"{hand_over.strip()} --max-bytes 10MB"))
    (print_config,), (serve,) = page.take("--print_nats_config"), page.take("nats-server -c")
    (wait_healthy,) = page.take("healthz")

    def replace(node: str) -> None:
        machines.stop(node)
        machines.start(node, serve)
        machines.run(node, wait_healthy)

    for node in NODES:
        machines.run(node, print_config)
        assert (machines.directory / node / "nats.conf").stat().st_mode & 0o077 == 0
        replace(node)
        shop.check_traffic()
        terminal.run(f"head -n 1 </dev/tcp/{node}/4222", 'INFO …"auth_required":true…"tls_required":true…')

    # The way back from the last step.
    for node in NODES:
        machines.stop(node)
        machines.start(node)
        machines.run(node, wait_healthy)
    machines.wait_ready()
    terminal.run(WAIT_FOR_STREAMS)
    terminal.run(PROGRESS)

    # The streams survive the deletion. All nodes restart together, so that none can refill another.
    (delete,) = page.take("-delete")
    for node in NODES:
        replace(node)
    for node in NODES:
        machines.run(node, delete)
    assert not list(machines.directory.glob("node-*/**/data.mdb"))
    for node in NODES:
        machines.stop(node)
    for node in NODES:
        machines.start(node, serve)
    shop.check_traffic()


def test_from_the_original_to_plain_nats(tmp_path: Path) -> None:
    page = Page("docs/operate/jetstream/applications.md")
    page.take("permissions")  # test_permissions.py runs it
    with open_terminal(tmp_path) as terminal:
        machines, shop = Machines(terminal, tmp_path), Shop(terminal, tmp_path)
        for node in NODES:
            machines.start(node)
        machines.wait_ready()
        terminal.run("stan-admin durables ls --server local://", "orders.eu …billing…")
        shop.start("stan", *SERVICES)
        shop.check_traffic()

        machines.restart_with(*Page("docs/operate/jetstream/README.md").take("mirror:"))
        terminal.run(WAIT_FOR_STREAMS)
        shop.check_traffic()
        shop.report_pauses("mirrors")
        move_subscribers(terminal, shop, page)
        move_publishers(terminal, shop, page)
        move_publishers_through_a_crash(terminal, machines, shop)
        finish(terminal, machines, shop, page)

        shop.stop("shop", "store", "branches")
        for channel in READERS:
            shop.wait_processed(channel)
        assert shop.acked("orders.eu") <= set(shop.processed("ledger", "bills"))
    assert page.blocks == []


def test_each_kind_of_service_moves_with_one_command(tmp_path: Path) -> None:
    """Each service has a backlog when it moves, and would repeat the whole stream if it had to create its consumer."""
    limits = "store_limits { max_bytes: 1MB, channels { jobs { remove_acked: true, refuse_when_full: true } } }"
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: [">"]', streaming=limits)
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=options) as server:
        app, orders = Application(nats.url), ("orders.eu", "orders.us")
        publisher, channels = Publisher(app), (*orders, "jobs")
        billing, audit = Service(publisher, "billing", orders), Service(publisher, "audit", orders, "auditors")
        shipping, worker = Service(publisher, "shipping", orders, "all"), Service(publisher, "worker", ["jobs"], "pool")
        services = (billing, audit, shipping, worker)
        publisher.publish(channels)
        for service in services:
            service.run_on_stan()
        publisher.publish(channels)

        def run_new_services() -> None:
            billing.run_on_jetstream("billing")
            audit.run_on_jetstream("auditors", is_push=True)
            shipping.run_on_jetstream("dispatch")
            worker.run_on_jetstream("worker-pool")
            assert [service for service in services if not service.has_processed_each_once()] == []

        # The change of mind.
        run(app, "move-durable orders.* billing")
        run(app, "move-durable orders.* billing --back")
        billing.run_on_stan()
        publisher.publish(channels)

        run(app, "move-durable orders.* billing")
        run(app, "move-durable orders.* audit --consumer auditors --deliver-subject push.{channel}.{consumer}")
        run(app, "move-durable orders.* shipping --consumer dispatch")
        run(app, "move-durable jobs worker")
        run_new_services()
        run(app, "move-publishers >")
        publisher.publish(channels)
        assert "3 handed over" in run(app, "finish")
        server.stop()
        for channel in channels:
            app.write(channel, "last")
            publisher.published[channel].append("last")
        run_new_services()
