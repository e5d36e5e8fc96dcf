"""Runs the code blocks of the README, the tutorial, and the pages on migration, backups and work queues.

A `text` block is the output of the block before it. Every other block must be run, or be listed in NOT_RUN.
"""

import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import trustme

from store.sql.database import Database
from store.sql.source import parse_source
from tests.support.client_builds import stan_client
from tests.support.databases import created, shared_server
from tests.support.original_cluster import PUBLISH, OriginalLog, field, operation, snapshot
from tests.support.original_store import OriginalStore, message
from tests.support.original_tables import OriginalTables
from tests.support.ports import HOST
from tests.support.server_process import REPOSITORY
from tests.support.terminal import Terminal, open_terminal

pytestmark = pytest.mark.timeout(400)

NOT_RUN = {
    "README.md": ["tools/check"],  # it runs the tests
    "docs/operate/backup.md": ["docker compose exec", "docker compose down"],  # they need Docker
}
BORG_BLOCKS = ("borg init", "borg create", "borg extract")
READY = "… Streaming Server is ready"
IMPORTED = "cluster test-cluster: 1 channel…, 3 messages, 0 clients"


class Page:
    """The code blocks of a page that have not been run yet. Each block lists its commands, then their output lines."""

    def __init__(self, name: str) -> None:
        self.text = (REPOSITORY / name).read_text(encoding="utf-8")
        self.blocks: list[list[str]] = []
        for kind, block in re.findall(r"^ *```(\w*)\n(.*?)\n *```$", self.text, re.MULTILINE | re.DOTALL):
            if kind == "text":
                self.blocks[-1].extend(block.splitlines())
            else:
                self.blocks.append([block])
        for part in NOT_RUN.get(name, ()):
            self.take(part)

    def take(self, part: str) -> list[str]:
        """Remove and return the first block whose commands contain `part`."""
        found = [block for block in self.blocks if part in block[0]]
        assert found, f"no block contains {part!r}"
        self.blocks.remove(found[0])
        return found[0]


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    with open_terminal(tmp_path) as opened:
        yield opened


def start_three_nodes(terminal: Terminal) -> None:
    terminal.run(*Page("docs/operate/cluster.md").take("for n in 1 2 3"))


def read_and_stop(terminal: Terminal, last_seq: int) -> None:
    """Check that the server delivers the channel `orders` up to `last_seq`, and stop it."""
    terminal.start("stan-sub -all orders", f'[#{last_seq}] Received: sequence:{last_seq} subject:"orders" …')
    terminal.run("kill $!; wait $!")
    terminal.stop()


def test_readme(terminal: Terminal) -> None:
    page = Page("README.md")
    (console,) = re.findall(r"<(http://\S+/console)>", page.text)
    terminal.start(*page.take("tools/serve"), f"… Web console: {console}", READY)
    terminal.start(*page.take("tools/stan sub"))
    assert page.blocks == []


def test_route_password(terminal: Terminal, tmp_path: Path) -> None:
    page = Page("docs/operate/cluster.md")
    terminal.run(*page.take("routes.conf"))
    (start,) = page.take("for n in 1 2 3")
    terminal.run(re.sub(r"-routes \S+", "-c routes.conf", start))
    terminal.start("tail -qF -n +1 cluster/node-{1,2,3}.txt", READY)
    terminal.run("head -n 1 </dev/tcp/127.0.0.1/6222", 'INFO …"auth_required":true…')
    assert (tmp_path / "routes.conf").stat().st_mode & 0o077 == 0


def test_password_and_tls(terminal: Terminal, tmp_path: Path) -> None:
    authority = trustme.CA()
    (tmp_path / "CA_DIRECTORY").mkdir()
    authority.cert_pem.write_to_path(tmp_path / "CA_DIRECTORY/ca.pem")
    certificate = authority.issue_cert("localhost")
    certificate.cert_chain_pems[0].write_to_path(tmp_path / "server.pem")
    certificate.private_key_pem.write_to_path(tmp_path / "server.key")

    page = Page("docs/operate/secure.md")
    terminal.start(*page.take("auth.conf"), READY)
    terminal.run(*page.take("stan-pub"), "Published [orders] : 'hello'")


def test_tutorial(terminal: Terminal, tmp_path: Path) -> None:
    page = Page("docs/tutorial.md")
    before = set(tmp_path.iterdir())
    (console,) = re.findall(r"http://127\.0\.0\.1:[\w/]+", page.text)
    for commands, *shown in page.blocks:
        if "until leader=" in commands:
            start_three_nodes(terminal)
        terminal.run(commands, *shown)
        if "admin status" in commands:
            program = f"from urllib.request import urlopen; print(urlopen('{console}').headers.get_content_type())"
            terminal.run(f'.venv/bin/python -c "{program}"', "text/html")
    assert set(tmp_path.iterdir()) == before


@pytest.mark.full
def test_backup(terminal: Terminal, tmp_path: Path) -> None:
    page = Page("docs/operate/backup.md")
    (tmp_path / "stan.conf").write_text("streaming { store: file, dir: data }")
    terminal.start("nats-streaming-server -c stan.conf", READY)
    terminal.run("stan-pub orders tea")
    terminal.run(*page.take("stan-admin backup"))
    terminal.run('ssh() { shift; sh -c "$*"; }')
    terminal.run(*page.take("pipefail"))
    terminal.run("set +o pipefail; test -d downloaded/store")

    terminal.run("stan-admin channels purge orders --keep 0 --server local:// --yes")
    terminal.run(*page.take("--dir rescue"), READY)
    terminal.run(*page.take("messages publish"))
    terminal.start("stan-sub -all orders", '[#1] Received: sequence:2 subject:"orders" data:"tea" …')
    terminal.run("kill $!; wait $!")
    terminal.stop()

    terminal.start(*page.take("--dir restored"), READY)
    read_and_stop(terminal, 1)

    terminal.run(*page.take("--clustered"))
    start_three_nodes(terminal)
    joined = [f'… node "node-{n}" has caught up and becomes a member' for n in (2, 3)]
    terminal.start("tail -qF -n +1 cluster/node-{1,2,3}.txt", READY, "… Recovered 1 channel(s)", *joined)
    for part in BORG_BLOCKS:  # the next test runs them
        page.take(part)
    assert page.blocks == []


@pytest.mark.spec("O1020")
@pytest.mark.skipif(not shutil.which("borg"), reason="needs borgbackup")
@pytest.mark.full
def test_nightly_backup_with_borg(terminal: Terminal, tmp_path: Path) -> None:
    (init,), (nightly,), (extract,) = map(Page("docs/operate/backup.md").take, BORG_BLOCKS)
    (tmp_path / "borg-passphrase").write_text("secret")
    terminal.start("nats-streaming-server -st FILE -dir data", READY)
    terminal.run("stan-pub orders darjeeling")
    terminal.stop()
    terminal.run(f"export BORG_BASE_DIR=$PWD; {init}")
    terminal.run(f"{nightly}; echo status $?", "status 0")
    terminal.run("borg list >archives")

    # A backup that fails neither adds an archive nor displaces the good one.
    file = tmp_path / "data/store/data.mdb"
    file.write_bytes(file.read_bytes().replace(b"darjeeling", b"DARJEELING"))
    terminal.run(f"{nightly.replace('{utcnow}', 'next')}; echo status $?", "… is damaged: …", "status 2")
    terminal.run("borg list | cmp - archives")

    terminal.run(extract)
    terminal.run("stan-admin verify last-night", "messages 1")


@pytest.mark.full
def test_work_queue(terminal: Terminal, tmp_path: Path) -> None:
    page = Page("docs/operate/work-queues.md")
    for name, part in (("stan.conf", "store_limits"), ("publish.py", "client.publish"), ("worker.py", "job.ack")):
        (tmp_path / name).write_text(*page.take(part))
    library = stan_client().environment["PYTHONPATH"]
    python = tmp_path / "bin/python"
    python.write_text(f'#!/bin/sh\nPYTHONPATH={library} exec {sys.executable} "$@"\n')
    python.chmod(0o755)
    config = tmp_path / "stan.conf"
    reload = page.take("-sl reload")
    for block, *shown in page.blocks:
        if block == "stan-admin status":  # the server looks for problems periodically
            terminal.run("until stan-admin status | grep 'laundry.* 2 messages .* offline'; do sleep 0.2; done")
        if block.startswith("jobs:"):
            config.write_text(re.sub(r"jobs:.*", block, config.read_text()))
            terminal.run(*reload, *shown)
        else:
            terminal.run(block, *shown)


@pytest.mark.full
def test_migration(terminal: Terminal, tmp_path: Path) -> None:
    page = Page("docs/operate/migrate.md")
    take_over_and_go_back(page, terminal, tmp_path)
    import_a_directory(page, terminal, tmp_path)
    import_and_export_a_cluster(page, terminal, tmp_path)
    import_a_database(page, terminal)
    assert page.blocks == []


def take_over_and_go_back(page: Page, terminal: Terminal, directory: Path) -> None:
    (directory / "your.conf").write_text("streaming { store: file, dir: data }")
    orders = OriginalStore(directory / "data").channel("orders").slice(1, seqs=range(1, 3))
    terminal.run(*page.take("--ahead"))
    orders.slice(1, seqs=range(3, 4))
    terminal.start(*page.take("-c your.conf"), READY)
    read_and_stop(terminal, 3)
    terminal.run(*page.take("export stan-file data"))
    assert message(3, "orders") in (directory / "back/orders/msgs.1.dat").read_bytes()
    terminal.run("rm -r back")
    terminal.run(*page.take("migrate undo"))
    terminal.start("nats-streaming-server -st FILE -dir saved", READY)
    read_and_stop(terminal, 3)


def import_a_directory(page: Page, terminal: Terminal, directory: Path) -> None:
    OriginalStore(directory / "old").channel("orders").slice(1, seqs=range(1, 4))
    terminal.run(*page.take("--dry-run"), IMPORTED)
    terminal.run("rm -r new")


def import_and_export_a_cluster(page: Page, terminal: Terminal, directory: Path) -> None:
    for node, last_seq in {"a": 2, "b": 3}.items():
        OriginalStore(directory / f"old-{node}", node_id=node)
        log = OriginalLog(directory / f"log-{node}").snapshot(1, snapshot([], []), node_ids="abc").entry(b"old")
        for seq in range(1, last_seq + 1):
            log.entry(operation(PUBLISH, 2, field(1, message(seq, "orders"))))
        log.write()
    terminal.run(*page.take("old-a old-b"), IMPORTED)
    terminal.run("rm -r log-a log-b; mv new new-a; mv new-log log-a")
    server = "nats-streaming-server -clustered -st FILE -cluster_node_id {0} -dir new-{0} -cluster_log_path log-{0}"
    terminal.start(server.format("a"), READY)
    terminal.start(server.format("b") + " -ns nats://127.0.0.1:4222", *2 * ["… configuration members=a, b"])
    terminal.stop()
    terminal.run(*page.take("new-a new-b"))
    for node in "abc":
        assert message(3, "orders") in (directory / f"back/{node}/store/orders/msgs.1.dat").read_bytes()


def import_a_database(page: Page, terminal: Terminal) -> None:
    """Run the page's database import, with a Unix socket in place of its URL, because of the network namespace."""
    source = created("postgres")
    with closing(Database.connect(parse_source("postgres", source))) as database:
        OriginalTables(database).channel("orders").slice(1, *(message(seq, "orders") for seq in range(1, 4)))
    commands, *shown = page.take("import stan-sql")
    local = source.replace(HOST, str(shared_server("postgres").folder))
    terminal.run(re.sub(r"postgres://[^']+", local, commands), *shown, IMPORTED)
