"""Runs the code blocks of the README and the manual, above all those that delete or replace data.

A `text` block is the output of the block before it. A test of a whole page runs every other block that NOT_RUN omits.
"""

import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
import trustme

from store.sql.database import Database
from store.sql.source import parse_source
from tests.support.commands.terminal import Terminal, open_terminal
from tests.support.manual import Page, alone
from tests.support.network.ports import HOST
from tests.support.original.cluster import PUBLISH, OriginalLog, field, operation, snapshot
from tests.support.original.store import OriginalStore, message
from tests.support.original.tables import OriginalTables
from tests.support.servers.guide_cluster import (
    NODES,
    create_machines,
    with_address,
    with_tls,
    with_user,
    write_configuration,
)
from tests.support.servers.releases import NEWEST
from tests.support.servers.server_process import REPOSITORY
from tests.support.stores.databases import created, shared_server

pytestmark = pytest.mark.timeout(400)

UPLOAD_BLOCKS = ("pipefail", "gunzip")
BORG_BLOCKS = ("borg init", "borg create", "borg extract")
READY = "… Streaming Server is ready"
IMPORTED = "cluster test-cluster: 1 channel…, 3 messages, 0 clients"
NEVER_ACKNOWLEDGES = """
import asyncio
from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import RawClient

async def main():
    async with await RawClient.connect("nats://127.0.0.1:4222", "billing") as client:
        dead = await client.subscribe("dead.orders")
        await client.subscribe("orders", start=pb.First, ack_wait_s=1, auto_ack=False)
        await dead.next()

asyncio.run(main())
"""


@pytest.fixture
def terminal(tmp_path: Path) -> Iterator[Terminal]:
    with open_terminal(tmp_path) as opened:
        yield opened


def start_three_nodes(terminal: Terminal) -> None:
    terminal.run(*Page("docs/tutorial.md").take("for n in 1 2 3"))


def interrupt(terminal: Terminal) -> None:
    """Stop the command that was started last, as the reader does with Ctrl-C."""
    terminal.run("kill $!; wait $!")


def read_and_stop(terminal: Terminal, last_seq: int) -> None:
    """Check that the server delivers the channel `orders` up to `last_seq`, and stop it."""
    terminal.start("stan-sub -all orders", f'[#{last_seq}] Received: sequence:{last_seq} subject:"orders" …')
    terminal.run("kill $!; wait $!")
    terminal.stop()


def run_alone(terminal: Terminal, page: str, part: str, *expected: str) -> None:
    """Run the first block of a page in docs/operate whose commands contain `part`."""
    commands, *_ = Page(f"docs/operate/{page}").take(part)
    terminal.run(alone(commands), *expected)


def below(root: Path, commands: str) -> str:
    """Move the system directories that the commands name to `root`."""
    return re.sub(r"(?<=[ =])/(?=(etc|opt|var)/)", f"{root}/", commands)


def test_readme(terminal: Terminal) -> None:
    page = Page("README.md")
    (console,) = re.findall(r"<(http://\S+/console)>", page.text)
    terminal.start(*page.take("tools/serve"), f"… Web console: {console}", READY)
    terminal.start(*page.take("tools/stan sub"))

    terminal.run(*page.take("--server local://"), "local://… standalone …", "CHANNEL SUBSCRIPTION …")
    assert page.blocks == []


def start_node(terminal: Terminal, node: str) -> None:
    """Start a node of the guide's cluster. The nodes share this machine, so commands need its file `pid`."""
    (start,) = Page("docs/operate/cluster.md").take("NODE_ID=node-1")
    terminal.run(f"(cd {node} && exec env {start.replace('node-1', node)}) &\necho $! >{node}/pid")


def wait_for_node(terminal: Terminal, node: str) -> None:
    probe, _ = Page("docs/operate/cluster.md").take("healthz")
    terminal.run(f"{with_address(node, probe)}; echo")


def start_nodes(terminal: Terminal, directory: Path, config: str) -> None:
    write_configuration(directory, config)
    for node in NODES:
        start_node(terminal, node)
    for node in NODES:
        wait_for_node(terminal, node)


def reload_nodes(terminal: Terminal, directory: Path, config: str) -> None:
    write_configuration(directory, config)
    (reload,) = Page("docs/operate/cluster.md").take("-sl reload")
    for node in NODES:
        terminal.run(f"{reload}={node}/pid")


@pytest.mark.spec("O152")
def test_cluster_of_the_guide(terminal: Terminal, tmp_path: Path) -> None:
    page = Page("docs/operate/cluster.md")
    config = create_machines(terminal, tmp_path)
    assert [(tmp_path / name).stat().st_mode & 0o077 for name in ("secret", "stan.conf")] == [0, 0]
    terminal.run("NODE_ID=node-1 nats-streaming-server -c stan.conf -t 2>check.txt")
    assert (tmp_path / "check.txt").read_text() == "nats-streaming-server: configuration is valid\n"

    start_nodes(terminal, tmp_path, config)
    terminal.run(*page.take("stan-admin status"))
    for port in (4222, 6222):
        terminal.run(f"head -n 1 </dev/tcp/node-1/{port}", 'INFO …"auth_required":true…')

    reload_nodes(terminal, tmp_path, with_user(config))
    terminal.run(*page.take("stan-pub"))

    requests = r'CONNECT {"user":"alice","pass":"secret"}\r\nSUB _STAN.raft.> 1\r\nPUB _STAN.data.x 0\r\n\r\n'
    refusals = ["… Subscription Violation …_STAN.raft.>…", "… Publish Violation …_STAN.data.x…"]
    terminal.run(f"exec 3<>/dev/tcp/node-1/4222; printf '{requests}' >&3", *refusals)


@pytest.mark.full
def test_secure_cluster_of_the_guide(terminal: Terminal, tmp_path: Path) -> None:
    """TLS is added to the running cluster, which serves clients after each step."""

    def publish_through(node: str) -> None:
        command = f"STAN_PASSWORD=secret stan-pub -s tls://{node}:4222 -c orders -cd {node} -u alice orders hello"
        terminal.run(command, "Published [orders] : 'hello'")

    config = with_user(create_machines(terminal, tmp_path))
    start_nodes(terminal, tmp_path, config)
    reload_nodes(terminal, tmp_path, with_tls(config))
    for node in NODES:
        publish_through(node)
        terminal.run(f"pid=$(cat {node}/pid); kill $pid; wait $pid")
        start_node(terminal, node)
        wait_for_node(terminal, node)
        publish_through(node)

    terminal.run("head -n 1 </dev/tcp/node-1/4222", 'INFO …"connect_urls":["node-…')
    terminal.run("echo PING >/dev/tcp/node-1/6222", "… TLS route handshake error: …")


def test_password_and_tls(terminal: Terminal, tmp_path: Path) -> None:
    authority = trustme.CA()
    (tmp_path / "CA_DIRECTORY").mkdir()
    authority.cert_pem.write_to_path(tmp_path / "CA_DIRECTORY/ca.pem")
    certificate = authority.issue_cert("localhost")
    certificate.cert_chain_pems[0].write_to_path(tmp_path / "server.pem")
    certificate.private_key_pem.write_to_path(tmp_path / "server.key")

    page = Page("docs/operate/secure.md")
    terminal.start(*page.take("auth.conf"), READY)
    terminal.run(*page.take("stan-pub"))
    terminal.stop()

    terminal.start(*page.take("--encrypt"), READY)
    assert (tmp_path / "key").stat().st_mode & 0o077 == 0


def test_tutorial(terminal: Terminal, tmp_path: Path) -> None:
    page = Page("docs/tutorial.md")
    before = set(tmp_path.iterdir())
    serve = page.take("tools/serve")
    terminal.start(*serve)
    for part in ("one tea", "three cakes"):
        terminal.start(*page.take(part))
        interrupt(terminal)

    member = page.take("-qgroup")
    for name in ("ann", "bob"):
        terminal.start(*member)
        terminal.run(f"{name}=$!")
    terminal.run(*page.take("a pie"))
    terminal.run("kill $ann $bob; wait $ann $bob")

    terminal.run(*page.take("kill -9"))
    terminal.run("wait")
    terminal.start(*serve)
    terminal.start(*page.take("-seq 4"))
    interrupt(terminal)

    terminal.run(*page.take("admin status"))
    (console,) = re.findall(r"<(http://\S+/console)>", page.text)
    program = f"from urllib.request import urlopen; print(urlopen('{console}').headers.get_content_type())"
    terminal.run(f'.venv/bin/python -c "{program}"', "text/html")
    terminal.stop()

    terminal.run(*page.take("for n in 1 2 3"))
    terminal.start(*page.take("tools/stan sub"))
    terminal.run(*page.take("still here"))
    interrupt(terminal)
    terminal.run(*page.take("rm -r"))
    terminal.run('test -z "$(jobs -pr)"')
    assert page.blocks == []
    assert set(tmp_path.iterdir()) == before


@pytest.mark.full
def test_backup(terminal: Terminal, tmp_path: Path) -> None:
    page = Page("docs/operate/backup.md", "docs/reference/backups.md")
    (tmp_path / "stan.conf").write_text("streaming { store: file, dir: data }")
    terminal.start("nats-streaming-server -c stan.conf", READY)
    terminal.run("stan-pub orders tea")
    terminal.run(*page.take("stan-admin backup"))

    terminal.run("stan-admin channels purge orders --keep 0 --server local:// --yes")
    (rescue,), (copy,) = page.take("--dir rescue"), page.take("messages publish")
    terminal.run(rescue.replace("CLUSTER_ID", "test-cluster"), READY)
    terminal.run(alone(copy.replace("CLUSTER_ID", "test-cluster")))
    terminal.start("stan-sub -all orders", '[#1] Received: sequence:2 subject:"orders" data:"tea" …')
    terminal.run("kill $!; wait $!")
    terminal.stop()

    restore, *shown = page.take("--dir restored")
    terminal.start(restore.replace("&&", "&& exec"), *shown, READY)  # so that stopping the job stops the server
    read_and_stop(terminal, 1)

    terminal.run("mkdir -p tutorial/node-1; cp orders.backup tutorial/node-1; cd tutorial/node-1")
    terminal.run(*page.take("--clustered"))
    terminal.run("cd ../..")
    start_three_nodes(terminal)
    joined = [f'… node "node-{n}" has caught up and becomes a member' for n in (2, 3)]
    terminal.start("tail -qF -n +1 tutorial/node-{1,2,3}.txt", READY, "… Recovered 1 channel(s)", *joined)
    for part in ("--into /var/backups", *UPLOAD_BLOCKS, *BORG_BLOCKS):  # the next tests run them
        page.take(part)
    assert page.blocks == []


@pytest.mark.full
def test_upload_outlives_a_loss(terminal: Terminal, tmp_path: Path) -> None:
    (upload,), (download,) = map(Page("docs/reference/backups.md").take, UPLOAD_BLOCKS)
    terminal.run('ssh() { shift; sh -c "$*"; }')
    terminal.start("nats-streaming-server -st FILE -dir data", READY)
    terminal.run("stan-pub orders tea")
    terminal.run(f"({upload}) && test -f data/last-backup.json")
    (good,) = tmp_path.glob("*.gz")
    terminal.stop()

    terminal.run(f"rm -r data; ({upload}) || echo status $?", "status 1")
    terminal.start("nats-streaming-server -st FILE -dir data", READY)
    terminal.run(f"({upload})")
    assert len(list(tmp_path.glob("*.gz"))) == 2
    terminal.run(download.replace("orders-STORE.backup.gz", good.name), "messages 1")


@pytest.mark.full
def test_nightly_backup_with_cron_outlives_a_loss(terminal: Terminal, tmp_path: Path) -> None:
    (line,) = Page("docs/operate/backup.md").take("--into /var/backups")
    nightly = below(tmp_path, line).split(maxsplit=5)[5]
    assert "%" not in nightly  # cron would end the command there
    data = "var/lib/nats-streaming-server/data"
    terminal.run("mkdir -p var/backups/stan opt/nats-streaming-server; ln -s $PWD/bin opt/nats-streaming-server")
    terminal.start(f"nats-streaming-server -st FILE -dir {data}", READY)
    terminal.run("stan-pub orders tea")
    terminal.run(alone(nightly))
    (good,) = (tmp_path / "var/backups/stan").iterdir()
    terminal.stop()

    terminal.run(f"rm -r {data}; {nightly} || echo status $?", "status 1")
    terminal.start(f"nats-streaming-server -st FILE -dir {data}", READY)
    # The names of the files have whole seconds.
    terminal.run(f"for night in 1 2 3 4 5 6 7 8; do sleep 1; {nightly}; done")
    assert len(list(good.parent.iterdir())) == 7 + 1
    terminal.run(f"stan-admin verify {good}", "messages 1")


@pytest.mark.spec("O1020")
@pytest.mark.skipif(not shutil.which("borg"), reason="needs borgbackup")
@pytest.mark.full
def test_nightly_backup_with_borg(terminal: Terminal, tmp_path: Path) -> None:
    (init,), (nightly,), (extract,) = map(Page("docs/reference/backups.md").take, BORG_BLOCKS)
    (tmp_path / "borg-passphrase").write_text("secret")
    terminal.start("nats-streaming-server -st FILE -dir data", READY)
    terminal.run("stan-pub orders darjeeling; export BORG_BASE_DIR=$PWD")
    terminal.run(alone(init))
    terminal.run(alone(nightly))
    terminal.run("test -f data/last-backup.json")
    listing = "BORG_PASSPHRASE=secret borg list borg-orders"
    terminal.run(f"{listing} >archives")

    # A backup that fails neither adds an archive nor displaces the good one.
    with (tmp_path / "data/store/data.mdb").open("r+b") as file:
        for found in re.finditer(b"darjeeling", file.read()):
            file.seek(found.start())
            file.write(b"DARJEELING")
    terminal.run(f"{alone(nightly.replace('{utcnow}', 'next'))} || echo status $?", "… is damaged: …", "status 2")
    terminal.run(f"{listing} | cmp - archives")
    terminal.stop()

    # Borg keeps one archive of each day, and the oldest, so the lost store needs two to show a removal.
    (archive,) = re.findall(r"(?m)^orders-\S+", (tmp_path / "archives").read_text())
    terminal.run(
        f"BORG_PASSPHRASE=secret borg create --timestamp 2020-01-01T00:00:00 borg-orders::{archive}.0 archives"
    )
    terminal.run("rm -r data")
    terminal.start("nats-streaming-server -st FILE -dir data", READY)
    terminal.run(alone(nightly))
    terminal.run(alone(extract.replace("orders-STORE-TIME", archive)))
    terminal.run("stan-admin verify last-night", "messages 1")


def start_last_release(terminal: Terminal, directory: Path, config: str) -> None:
    """Start the last release, as the command `old-server`, and give the new commands their suffix."""
    archive = subprocess.run(["git", "archive", "-o", directory / "old.tar", NEWEST], cwd=REPOSITORY, check=False)
    if archive.returncode:
        pytest.skip(f"the Git history lacks {NEWEST}")
    terminal.run("mkdir old; tar -xf old.tar -C old")
    server = directory / "bin/old-server"
    server.write_text(f'#!/bin/sh\nPYTHONPATH={directory}/old exec {sys.executable} -P -m server "$@"\n')
    server.chmod(0o755)
    for name in ("nats-streaming-server", "stan-admin"):
        (directory / f"bin/{name}-X.Y.Z").symlink_to(name)
    terminal.start(f"old-server -c {config} -P stan.pid", READY)


def go_back_to_the_backup(terminal: Terminal, state: str, config: Path, last_seq: int) -> None:
    """Check that the old release continues after `last_seq`, and that the newer directory keeps a later message."""
    terminal.run("stan-pub orders later")
    terminal.stop()
    (restore,) = Page("docs/reference/upgrades.md").take("data.restored")
    terminal.run(f"(cd {state} && {alone(restore)})")
    terminal.run(f"stan-admin verify {state}/data.newer", f"messages {last_seq + 1}")
    terminal.start(f"old-server -c {config}", READY)
    terminal.run("stan-pub orders again")
    again = f'[#{last_seq + 1}] Received: sequence:{last_seq + 1} subject:"orders" data:"again" …'
    terminal.start("stan-sub -all orders", again)


@pytest.mark.full
def test_upgrade_of_a_taken_over_directory_with_pipx_and_its_restore(terminal: Terminal, tmp_path: Path) -> None:
    prepare, *shown = Page("docs/operate/upgrade.md").take("pipx install")
    config = tmp_path / "stan.conf"
    config.write_text("streaming { store: file, dir: data }")
    OriginalStore(tmp_path / "data").channel("orders").slice(1, seqs=range(1, 3))
    start_last_release(terminal, tmp_path, "stan.conf")

    terminal.run("pipx() { true; }; stan-pub orders tea")
    terminal.run(prepare, *shown)
    terminal.stop()
    terminal.start("nats-streaming-server-X.Y.Z -c stan.conf", READY)

    # A second attempt does not replace the backup from before the upgrade.
    terminal.run(f"{prepare} || echo status $?", "status 1")
    go_back_to_the_backup(terminal, ".", config, 3)


SYSTEMCTL = """systemctl() {
  [ "$1" = restart ] || return 0
  kill "$(cat stan.pid)"; wait
  $(sed -n 's/^ExecStart=//p' etc/systemd/system/nats-streaming-server.service.d/release.conf) &
}"""
EXEC_RELOAD = (
    "MAINPID=$! sh -c \"$(sed -n 's/^ExecReload=//p' etc/systemd/system/nats-streaming-server.service.d/release.conf)\""
)
VENV = """mkdir -p opt/python3.15/bin
printf '#!/bin/sh\\n%s\\n' 'mkdir -p "$3"; cp -R bin "$3"; ln -s /bin/true "$3/bin/pip"' > opt/python3.15/bin/python3.15
chmod +x opt/python3.15/bin/python3.15"""
"""Stand-ins for systemd, and for an installation, which needs a package index."""


@pytest.mark.full
def test_upgrade_with_systemd_and_its_restore(terminal: Terminal, tmp_path: Path) -> None:
    (upgrade,) = Page("docs/operate/upgrade.md").take("systemctl")
    state = "var/lib/nats-streaming-server"
    config = tmp_path / "etc/nats-streaming-server.conf"
    config.parent.mkdir()
    config.write_text(f"streaming {{ store: file, dir: {state}/data }}")
    start_last_release(terminal, tmp_path, str(config))
    terminal.run(f"{SYSTEMCTL}\n{VENV}\nstan-pub orders tea")
    terminal.run(below(tmp_path, upgrade), READY)
    terminal.run(EXEC_RELOAD, "… Reloaded: nothing has changed")
    go_back_to_the_backup(terminal, state, config, 1)


def leave_a_durable(terminal: Terminal, channel: str, name: str) -> None:
    """Leave an offline durable on a channel that has messages."""
    terminal.start(f"stan-sub -id billing -durable {name} -all {channel}", "[#1] Received: …")
    terminal.run("kill $!; wait $!")


def publish(terminal: Terminal, channel: str, count: int) -> None:
    terminal.run(f"stan-bench -np 1 -ns 0 -n {count} {channel}")


@pytest.mark.full
def test_data_commands(terminal: Terminal) -> None:
    terminal.start("nats-streaming-server -st FILE -dir data -m 8222", READY)
    terminal.run("stan-pub orders tea; stan-pub tmp.1 tea")
    terminal.run(*Page("docs/operate/admin.md").take("channels ls"))
    leave_a_durable(terminal, "orders", "invoices")
    leave_a_durable(terminal, "orders", "recently-used")
    publish(terminal, "orders", 5000)

    run_alone(terminal, "replay.md", "durables reset", "…reset: … resumes at message 1…")
    run_alone(terminal, "admin.md", "durables reset", "…reset: … resumes at message 4711…")
    run_alone(terminal, "admin.md", "durables pause", "…paused: …", "…resumed: …")
    run_alone(terminal, "admin.md", "durables rm")
    run_alone(terminal, "repair.md", "channels purge")
    publish(terminal, "orders", 5)
    run_alone(terminal, "admin.md", "channels delete")
    terminal.stop()

    run_alone(terminal, "../reference/storage.md", "--compress")
    terminal.run("stan-admin compact --dir data --decompress")
    (_, erase) = (block for block, *_ in Page("docs/reference/storage.md").blocks if "stan-admin compact" in block)
    terminal.run(alone(erase))
    terminal.run("stan-admin verify data", "channels 1", "messages 1,000", "subscriptions 1")


@pytest.mark.full
def test_replay_of_dead_letters(terminal: Terminal, tmp_path: Path) -> None:
    limits = 'store_limits { max_deliveries: 1, dead_letters: "dead.{channel}" }'
    (tmp_path / "stan.conf").write_text(f"streaming {{ {limits} }}")
    terminal.start("nats-streaming-server -c stan.conf", READY)
    terminal.run("stan-pub orders tea")
    (tmp_path / "fail.py").write_text(NEVER_ACKNOWLEDGES)
    terminal.run(f"PYTHONPATH={REPOSITORY} .venv/bin/python fail.py")
    run_alone(terminal, "dead-letters.md", "dead-letters replay")
    terminal.start("stan-sub -all orders", '[#2] Received: sequence:2 subject:"orders" data:"tea" …')


@pytest.mark.full
def test_move_of_a_durable_to_jetstream(terminal: Terminal, tmp_path: Path) -> None:
    (mirror,) = Page("docs/operate/jetstream/README.md").take("mirror:")
    (tmp_path / "stan.conf").write_text(f"streaming {{ {mirror} }}")
    terminal.start("nats-streaming-server -c stan.conf -st FILE -dir data", READY)
    publish(terminal, "orders.eu", 1)
    leave_a_durable(terminal, "orders.eu", "billing")
    terminal.run("until stan-admin jetstream verify orders.eu --server local://; do sleep 0.2; done")
    terminal.run("stan-admin jetstream status --server local://", "orders.eu to orders-eu 0")
    moved = '…consumer "billing" of stream "orders-eu" resumes at message …'
    run_alone(terminal, "jetstream/applications.md", "move-durable", moved)


@pytest.mark.full
def test_encryption_of_a_database(terminal: Terminal, tmp_path: Path) -> None:
    """A Unix socket replaces the page's connection string, because of the network namespace."""
    source = created("postgres").replace(HOST, str(shared_server("postgres").folder))
    server = f"nats-streaming-server -st SQL --sql_driver postgres --sql_source {shlex.quote(source)}"
    (tmp_path / "key").write_text("secret")
    terminal.start(server, READY)
    terminal.run("stan-pub orders tea")
    terminal.stop()
    page = Page("docs/operate/sql.md")
    (commands,) = page.take("stan-admin encrypt")
    terminal.run(alone(re.sub(r'"host=db[^"]+"', shlex.quote(source), commands)))
    (tmp_path / "sql.conf").write_text(f'streaming {{ sql {{ source: "{source}" }} }}')
    terminal.start(*page.take("sql.conf --encrypt"), READY)
    read_and_stop(terminal, 1)


GROUP = """streaming {{
  partitioning: true, store: file, dir: {0}/store, ns: "nats://127.0.0.1:4222"
  store_limits {{ channels {{ "{1}": {{}} }} }}
  cluster {{ group: {0}, node_id: {0}, bootstrap: true, log_path: {0}/log }}
}}"""


@pytest.mark.full
def test_move_of_a_channel_and_restores_of_both_cluster_groups(terminal: Terminal, tmp_path: Path) -> None:
    def start(group: str) -> None:
        terminal.start(f"nats-streaming-server -c {group}.conf -P {group}.pid", READY)

    def restore(group: str) -> None:
        terminal.run(f"pid=$(cat {group}.pid); kill $pid; wait $pid; rm -r {group}")
        terminal.run(f"stan-admin restore {group}.backup --dir {group}/store --clustered --log-path {group}/log")
        start(group)

    terminal.start("nats-streaming-server -cid only-for-nats", READY)
    for group, channels in {"eu": "eu.>", "us": "orders.>"}.items():
        (tmp_path / f"{group}.conf").write_text(GROUP.format(group, channels))
        start(group)
    publish(terminal, "orders.eu", 1)
    terminal.run("for group in eu us; do stan-admin backup --dir $group/store $group.backup; done")

    def run(part: str, *expected: str) -> None:
        """Run a block on a node of "eu". The two cluster groups share this machine, so it needs a process ID."""
        commands, *_ = Page("docs/operate/groups/README.md").take(part)
        terminal.run(alone(commands.replace("local://", "local://$(cat eu.pid)", 1)), *expected)

    run("channels move")
    run("groups balance", "…GROUP LEADER MACHINE NODES LOAD CHANS MOVES CHANNEL LIST…")
    restore("eu")
    run("channels assign", '…Channel "orders.eu" now belongs to group "eu". …')
    restore("us")
    run("channels discard")


@pytest.mark.full
def test_work_queue(terminal: Terminal, tmp_path: Path) -> None:
    page = Page("docs/operate/work-queues.md")
    config = tmp_path / "stan.conf"
    config.write_text(*page.take("store_limits"))
    terminal.start("nats-streaming-server -c stan.conf", READY)
    publishing, *published = page.take("stan-pub")
    terminal.run(f"! {alone(publishing)}", *published)  # the last job is refused
    worker, *received = page.take("stan-sub")
    terminal.start(worker, *received)
    terminal.run("kill $!; wait $!")

    terminal.run(f"! {alone(publishing)}", *published)
    # The server looks for problems periodically.
    terminal.run("until stan-admin status | grep 'laundry.* 2 messages .* offline'; do sleep 0.2; done")
    terminal.run(*page.take("stan-admin status"))

    # Rename the service by the page's steps, which include those of adding and removing one.
    config.write_text(config.read_text().replace("laundry:workers", "cleaning:workers"))
    terminal.run(alone(*page.take("-sl reload")), "… Reloaded: limits")
    backlog = ['[#1] Received: sequence:3 subject:"jobs" …', '[#2] Received: sequence:4 subject:"jobs" …']
    terminal.start(worker.replace("laundry", "cleaning"), *backlog)
    terminal.run(alone(*page.take("durables rm")))
    terminal.run("until stan-pub jobs iron; do sleep 0.2; done", '[#3] Received: sequence:5 subject:"jobs" …')
    assert page.blocks == []


@pytest.mark.full
def test_migration_guide(terminal: Terminal, tmp_path: Path) -> None:
    page = Page("docs/operate/migrate.md")
    (tmp_path / "your.conf").write_text("streaming { store: file, dir: data }")
    orders = OriginalStore(tmp_path / "data").channel("orders").slice(1, seqs=range(1, 4))
    orders.subscription(1, "billing", "_INBOX.billing", durable="invoices", last_sent=2, is_closed=True).sent(1, 2)

    terminal.run(*page.take("-c your.conf -t"))
    terminal.run(*page.take("cp -a"))
    terminal.run(*page.take("--ahead"))
    orders.slice(1, seqs=range(4, 5))
    start = page.take("-c your.conf")
    terminal.start(*start)
    terminal.run(*page.take("before.txt"))  # this server answers in place of the original
    terminal.run(*page.take("stan-admin subs ls"))
    finish, deleted = page.take("migrate finish")
    terminal.run(alone(finish), f"… [y/N]: {deleted}")
    read_and_stop(terminal, 4)

    terminal.run(*page.take("export stan-file data"))
    assert message(4, "orders") in (tmp_path / "back/orders/msgs.1.dat").read_bytes()

    # Undoing needs an unfinished switch, so switch again, from the copy.
    terminal.run("rm -r data; mv data-backup data")
    terminal.start(start[0], READY)
    terminal.stop()
    terminal.run(*page.take("migrate undo"))
    terminal.start("nats-streaming-server -st FILE -dir saved", READY)
    read_and_stop(terminal, 3)
    assert page.blocks == []


@pytest.mark.full
def test_migration_details(terminal: Terminal, tmp_path: Path) -> None:
    page = Page("docs/reference/migration.md")
    import_a_directory(page, terminal, tmp_path)
    import_and_export_a_cluster(page, terminal, tmp_path)
    import_a_database(page, terminal)
    assert page.blocks == []


def import_a_directory(page: Page, terminal: Terminal, directory: Path) -> None:
    OriginalStore(directory / "old").channel("orders").slice(1, seqs=range(1, 4))
    terminal.run(*page.take("old --dir new"))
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
