"""Follows the manual from the original's data to plain nats-server, while a shop's services keep working.

The cluster is that of docs/operate/secure.md. The publishers `shop` and `store` write to `orders.eu` and `orders.us`.
`billing` and `invoicing` read the former, and `invoicing` writes to `bills`, which `ledger` reads. The queue group
`shipping` reads all orders.
"""

import itertools
import re
import sys
from collections import Counter
from pathlib import Path

import pytest
import trustme

from tests.support.clients.builds import CLIENTS, stan_client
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
from tests.support.servers.processes import wait_until

pytestmark = [pytest.mark.full, pytest.mark.timeout(1200)]

NODES = ("node-1", "node-2", "node-3")
ORIGINAL_ORDERS = ("tea", "milk", "cake")
SERVICES = {
    "shop": "--writes orders.eu",
    "store": "--writes orders.us",
    "billing": "--reads orders.eu",
    "invoicing": "--reads orders.eu --writes bills",
    "shipping": "--reads orders.eu orders.us --group workers",
    "ledger": "--reads bills",
}
READERS = {"orders.eu": ("billing", "invoicing", "shipping"), "orders.us": ("shipping",), "bills": ("ledger",)}

STEP = 20
"""The number of new messages per channel that each check of the traffic waits for."""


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
        secure, cluster = Page("docs/operate/secure.md"), Page("docs/operate/cluster.md")
        (self._config,) = secure.take("secret_file")
        (self._start,) = cluster.take("NODE_ID=node-1")
        self._wait_ready, _ = cluster.take("healthz")

        (directory / "hosts").write_text("".join(f"{self._address(node)} {node}\n" for node in NODES))
        terminal.run("mount --bind hosts /etc/hosts")
        terminal.run("PATH=$PATH:$PWD/.venv/bin")  # for nats-server
        terminal.run(*secure.take(">secret"))
        authority = trustme.CA()
        for node in NODES:
            write_original_data(directory / node)
            terminal.run(f"cp secret {node}")
            authority.cert_pem.write_to_path(directory / node / "ca.pem")
            certificate = authority.issue_cert(node)
            certificate.cert_chain_pems[0].write_to_path(directory / node / "node.pem")
            certificate.private_key_pem.write_to_path(directory / node / "node.key")
        self._configure("")

    def run(self, node: str, commands: str) -> None:
        self._terminal.run(f"(cd {node} && {self._adapted(node, commands)}); test $? = 0; echo")

    def start(self, node: str, command: str = "") -> None:
        """Start a server, by default the streaming server."""
        command = self._adapted(node, command or self._start)
        self._terminal.run(f"(cd {node} && exec env {command}) &\n{self._variable(node)}=$!")

    def stop(self, node: str) -> None:
        self._terminal.run(f"kill ${self._variable(node)}; wait ${self._variable(node)}")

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
        config = self._config.replace("streaming {", f"streaming {{\n{section}")
        for node in NODES:
            (self.directory / node / "stan.conf").write_text(self._with_address(node, config))

    def _adapted(self, node: str, commands: str) -> str:
        return self._with_address(node, commands).replace("node-1", node)

    def _with_address(self, node: str, text: str) -> str:
        return re.sub(r"0\.0\.0\.0|127\.0\.0\.1", self._address(node), text)

    def _address(self, node: str) -> str:
        return node.replace("node-", "127.0.0.")

    def _variable(self, node: str) -> str:
        return node.replace("-", "_")


class Shop:
    """Starts and stops the services, and reads what they have done."""

    def __init__(self, terminal: Terminal, directory: Path) -> None:
        self._terminal = terminal
        self.directory = directory
        self.python = f"PYTHONPATH={stan_client().environment['PYTHONPATH']} {sys.executable}"
        self._reported = 0.0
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
        """Return the time and data of each message of `channel` that the service has `processed` or had `acked`."""
        *lines, _unfinished = (self.directory / f"{name}.log").read_text().split("\n")
        rows = map(str.split, lines)
        return [(float(time), data) for time, *kind, data in rows if kind == [event, channel]]

    def processed(self, name: str, channel: str) -> Counter[str]:
        return Counter(data for _, data in self.events(name, "processed", channel))

    def acked(self, channel: str) -> set[str]:
        published = {data for name in SERVICES for _, data in self.events(name, "acked", channel)}
        return published | set(ORIGINAL_ORDERS if channel == "orders.eu" else ())

    def wait_published(self, channel: str) -> None:
        goal = len(self.acked(channel)) + STEP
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
        for channel in READERS:
            self.wait_published(channel)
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
    terminal.run(alone(*page.take("shipping")), *2 * ['…consumer "shipping-workers" of stream …'])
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
    terminal.run(f"{alone(back)} | tee back.txt", "…" + re.sub(r"\d+", "…", resumes))
    (reset,) = re.findall(r"`(stan-admin durables reset .*?)`", (shop.directory / "back.txt").read_text())
    terminal.run(f"{reset} --yes")
    shop.start("stan", "billing")
    shop.check_traffic()
    repeated = (shop.processed("billing", "orders.eu") - done).keys() & done.keys()
    assert len(repeated) < STEP, "the old subscriber repeats the work of the new one"


def move_publishers(terminal: Terminal, machines: Machines, shop: Shop, page: Page) -> None:
    """Switch the channels in two waves, and move the remaining subscribers between them."""
    # The first wave includes both sides of `invoicing`. Two subscribers stay behind, and `store` keeps publishing.
    shop.stop("shop", "invoicing")
    terminal.run("stan-admin jetstream move-durable orders.eu invoicing --yes --server local://")
    (verify,), (sources,) = page.take("jetstream verify"), page.take("source:")
    terminal.run(alone(verify), *2 * ["…are equal from sequence 1 …"])
    machines.restart_with(sources)
    shop.start("jetstream", "shop", "invoicing")
    shop.check_traffic()
    shop.report_pauses("first wave")

    # They follow their publishers, each with a backlog.
    shop.stop("billing", "ledger")
    shop.wait_published("bills")
    terminal.run("stan-admin jetstream move-durable orders.eu billing --replace --yes --server local://")
    terminal.run("stan-admin jetstream move-durable bills ledger --yes --server local://")
    shop.start("jetstream", "billing", "ledger")
    shop.check_traffic()

    shop.stop("store")
    terminal.run("stan-admin jetstream verify orders.us --server local://")
    machines.restart_with(sources.replace('"bills=bills"', '"bills=bills", "orders.us=orders-us"'))
    shop.start("jetstream", "store")
    shop.check_traffic()
    shop.report_pauses("second wave")


def finish(terminal: Terminal, machines: Machines, shop: Shop, page: Page) -> None:
    """Replace the nodes with nats-server, go back, replace them again, and delete the channels' data."""
    terminal.run(alone(*page.take("clients ls")), *(f"{channel} from …" for channel in READERS))
    terminal.run("stan-admin clients ls --server local:// --json", "[]")
    terminal.run("stan-admin durables ls --server local:// | grep -c ' moved *$'", "5")
    (print_config,), (serve,) = page.take("--print_nats_config"), page.take("nats-server -c")
    (wait_healthy,) = page.take("healthz")

    def replace(node: str) -> None:
        machines.stop(node)
        machines.start(node, serve)
        machines.run(node, wait_healthy)
        shop.check_traffic()

    for node in NODES:
        machines.run(node, print_config)
        assert (machines.directory / node / "nats.conf").stat().st_mode & 0o077 == 0
        replace(node)
        terminal.run(f"head -n 1 </dev/tcp/{node}/4222", 'INFO …"auth_required":true…"tls_required":true…')

    # The way back from the last step.
    for node in NODES:
        machines.stop(node)
        machines.start(node)
        machines.run(node, wait_healthy)
        shop.check_traffic()
    machines.wait_ready()
    terminal.run("until stan-admin jetstream status --server local://; do sleep 0.2; done")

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
    with open_terminal(tmp_path) as terminal:
        machines, shop = Machines(terminal, tmp_path), Shop(terminal, tmp_path)
        for node in NODES:
            machines.start(node)
        machines.wait_ready()
        terminal.run("stan-admin durables ls --server local://", "orders.eu …billing…")
        shop.start("stan", *SERVICES)
        shop.check_traffic()

        machines.restart_with(*Page("docs/operate/jetstream/README.md").take("mirror:"))
        terminal.run("until stan-admin jetstream status --server local://; do sleep 0.2; done")
        shop.check_traffic()
        shop.report_pauses("mirrors")
        move_subscribers(terminal, shop, page)
        move_publishers(terminal, machines, shop, page)
        finish(terminal, machines, shop, page)

        shop.stop("shop", "store")
        for channel in READERS:
            shop.wait_processed(channel)
        assert shop.acked("orders.eu") <= set(shop.processed("ledger", "bills"))
    assert page.blocks == []
