"""A server shows the time of its last backup in its status, its metrics and the console."""

import json
import time
from datetime import UTC, datetime

import pytest

from server.storage.directory.last_backup import CLUSTER_BACKUP_FILE, LAST_BACKUP_FILE, read_cluster_backup
from server.storage.directory.location import read_record
from tests.support.commands.admin_process import in_process, stan_admin
from tests.support.monitoring import browser
from tests.support.monitoring.console_page import OVERFLOWING, PATH
from tests.support.monitoring.pages import fetch
from tests.support.network.ports import wait_served
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes

METRIC = "stan_last_backup_timestamp_seconds"
FIRST_ATTEMPT = "stan_first_backup_attempt_timestamp_seconds"

BOX = "[...totals.children].find((one) => !one.hidden && one.firstChild.innerText === 'Backup age')"
BACKUP = f"[...({BOX}?.querySelectorAll('dd:not(.time)') ?? [])].map((one) => one.innerText).filter(Boolean)"
"""A JavaScript expression for the age and the node that the console shows."""


def admin(*words):
    done = in_process(*map(str, words))
    assert done.status == 0, done
    return done


def back_up(server, file):
    """Back up `server`, wait until it knows, and return the backup's time."""
    done = stan_admin("backup", "--dir", str(server.directory), str(file), "--json")  # it runs an event loop
    assert done.status == 0, done
    created = done.document["created"]
    time_s = int(datetime.fromisoformat(created).timestamp())
    wait_until(lambda: server.metric(METRIC) == time_s, "the metric", server)
    return time_s


def shift_record(directory, seconds):
    record = json.loads((directory / LAST_BACKUP_FILE).read_text())
    record["created"] = datetime.fromtimestamp(time.time() + seconds, UTC).isoformat()
    (directory / LAST_BACKUP_FILE).write_text(json.dumps(record))


def wait_until_remembered(server, node_id, time_s):
    """Wait until `server` has written that backup to the file from which its next start reads it."""
    journal = read_record(server.directory).journal_directory

    def is_stored():
        record = read_cluster_backup(journal)
        return record is not None and record[1:] == (node_id, time_s)

    wait_until(is_stored, "the record", server)


def status(server):
    return admin("status", "--monitor", server.monitoring_url).out


def row_of(server):
    (row,) = in_process("status", "--json", "--monitor", server.monitoring_url).document
    return row


@pytest.mark.slow
def test_backup_and_restore_record_the_time_of_the_backup(tmp_path):
    with ServerProcess(monitoring=True) as server:
        assert "BACKUP_AGE" not in status(server)
        assert row_of(server)["newest_backup"] == 0
        metrics = fetch(f"{server.monitoring_url}/metrics").text
        assert (METRIC in metrics, "stan_backup_recorded{" in metrics) == (False, True)
        assert in_process("backup", "--dir", str(server.directory), "--into", str(tmp_path / "missing")).status == 1
        wait_until(lambda: server.metric(FIRST_ATTEMPT), "the first attempt", server)
        time_s = back_up(server, tmp_path / "backup")
        wait_until(lambda: not server.metric(FIRST_ATTEMPT), "the end of the attempts", server)
        assert "BACKUP_AGE" in status(server)
        assert row_of(server)["newest_backup"] == time_s
        assert server.metric("stan_backup_recorded") == 1

        shift_record(server.directory, 7200)
        wait_until(lambda: "future" in status(server), "the wrong time", server)

    admin("restore", tmp_path / "backup", "--dir", tmp_path / "restored")
    with ServerProcess(directory=tmp_path / "restored", monitoring=True) as server:
        wait_until(lambda: server.metric(METRIC) == time_s, "the metric", server)


@pytest.mark.spec("O1455-O1457")
@pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed")
@pytest.mark.asyncio
@pytest.mark.full
async def test_console_and_status_show_the_newest_backup_of_the_cluster(tmp_path):
    with ThreeNodes(is_patient=True, monitoring=True) as cluster:
        leader, (backed_up, other) = cluster.wait_leader(), cluster.followers()
        node = f"node {backed_up.node_id}"
        async with browser.Browser() as chromium:
            page = await chromium.open(other.monitoring_url + PATH)
            await page.until(BACKUP, ["never"].__eq__)
            assert "Newest backup" not in status(other)

            older_s = back_up(backed_up, tmp_path / "backup")
            shift_record(backed_up.directory, 7200)
            await page.until(BACKUP, ["future", node].__eq__)
            assert f'Newest backup: node "{backed_up.node_id}", dated in the future' in status(other)

            shift_record(backed_up.directory, -50 * 3600)
            await page.until(BACKUP, ["2.1 d", node].__eq__)
            await page.resize(360)
            assert await page.run(OVERFLOWING) == []
            ages = {row.split()[0]: row.split()[-1] for row in status(other).splitlines()[1:4]}
            assert (ages[backed_up.node_id], ages[other.node_id]) == ("50h", "-")
            time_s = backed_up.metric(METRIC)
            assert row_of(backed_up)["last_backup"] == time_s
            started = f"{datetime.fromtimestamp(time_s, UTC):%Y-%m-%dT%H:%M:%SZ}"
            assert f"{started[:10]} {started[11:19]} UTC" in await page.run(f"{BOX}.innerText")
            assert page.complaints == []

            # A node that still has the unshifted time in its file would later pass that on as the newer one.
            wait_until_remembered(leader, backed_up.node_id, time_s)
            wait_until_remembered(other, backed_up.node_id, time_s)

            # After a power failure, one node starts alone, and has nobody to learn from.
            for one in (backed_up, leader, other):
                one.kill()
            other.spawn()
            wait_served(other.monitoring_port, served=True, timeout_s=60)
            page = await chromium.open(other.monitoring_url + PATH)
            await page.until(BACKUP, ["2.1 d", node].__eq__)
            text = in_process("status", "--monitor", other.monitoring_url).out
            assert f'Newest backup: node "{backed_up.node_id}", 50h ago, at {started}' in text
            assert other.metric("stan_backup_recorded") == 0

        # The node is replaced, but its backup still exists.
        backed_up.wipe()
        leader.spawn()
        backed_up.spawn()
        cluster.wait_ready()
        cluster.wait_until(lambda: row_of(backed_up)["newest_backup"] == time_s, "the backup")
        assert row_of(backed_up)["last_backup"] is None

        # A later backup has data that a restore of the first one discards, even if its record is left behind.
        journal = read_record(other.directory).journal_directory
        back_up(leader, tmp_path / "later")
        shift_record(leader.directory, 600)
        cluster.wait_until(lambda: read_cluster_backup(journal)[2] > older_s + 500, "the later backup")
        left_behind = (journal / CLUSTER_BACKUP_FILE).read_bytes()
        for one in (backed_up, leader, other):
            one.kill()
            one.wipe()
        identity = ("--clustered", "--node-id", other.node_id, "--log-path", other.log_path)
        admin("restore", tmp_path / "backup", "--dir", other.directory, *identity)
        (journal / CLUSTER_BACKUP_FILE).write_bytes(left_behind)
        other.start()
        cluster.wait_until(lambda: read_cluster_backup(journal)[1:] == (other.node_id, older_s), "the restore")
        assert row_of(other)["newest_backup"] == older_s
