"""A server shows the time of its last backup in its status, its metrics and the console."""

import json
import time
from datetime import UTC, datetime

import pytest

from server.storage.directory.last_backup import LAST_BACKUP_FILE
from tests.support.commands.admin_process import in_process, stan_admin
from tests.support.monitoring import browser
from tests.support.monitoring.console_page import OVERFLOWING, PATH
from tests.support.monitoring.pages import fetch
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes

METRIC = "stan_last_backup_timestamp_seconds"
FIRST_ATTEMPT = "stan_first_backup_attempt_timestamp_seconds"

AGE = (
    "[...totals.children].find((one) => !one.hidden && one.firstChild.innerText === 'Backup age')?.lastChild.innerText"
)
"""A JavaScript expression for the age that the console shows."""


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


def status(server):
    return admin("status", "--monitor", server.monitoring_url).out


@pytest.mark.slow
def test_backup_and_restore_record_the_time_of_the_backup(tmp_path):
    with ServerProcess(monitoring=True) as server:
        assert "BACKUP_AGE" not in status(server)
        metrics = fetch(f"{server.monitoring_url}/metrics").text
        assert (METRIC in metrics, "stan_backup_recorded{" in metrics) == (False, True)
        assert in_process("backup", "--dir", str(server.directory), "--into", str(tmp_path / "missing")).status == 1
        wait_until(lambda: server.metric(FIRST_ATTEMPT), "the first attempt", server)
        time_s = back_up(server, tmp_path / "backup")
        wait_until(lambda: not server.metric(FIRST_ATTEMPT), "the end of the attempts", server)
        assert "BACKUP_AGE" in status(server)
        assert server.metric("stan_backup_recorded") == 1

        shift_record(server.directory, 7200)
        wait_until(lambda: "future" in status(server), "the wrong time", server)

    admin("restore", tmp_path / "backup", "--dir", tmp_path / "restored")
    with ServerProcess(directory=tmp_path / "restored", monitoring=True) as server:
        wait_until(lambda: server.metric(METRIC) == time_s, "the metric", server)


@pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed")
@pytest.mark.asyncio
async def test_console_and_status_show_the_age_of_a_backup_of_another_node(tmp_path):
    with ThreeNodes(is_patient=True, monitoring=True) as cluster:
        backed_up, other = cluster.followers()
        async with browser.Browser() as chromium:
            page = await chromium.open(other.monitoring_url + PATH)
            await page.until("document.getElementById('status').innerText === 'Live'")
            assert await page.run(f"{AGE} ?? 'hidden'") == "hidden"

            back_up(backed_up, tmp_path / "backup")
            shift_record(backed_up.directory, -50 * 3600)
            await page.until(f"{AGE} === '2.1 d'")
            await page.resize(360)
            assert await page.run(OVERFLOWING) == []
            ages = {row.split()[0]: row.split()[-1] for row in status(other).splitlines()[1:4]}
            assert (ages[backed_up.node_id], ages[other.node_id]) == ("50h", "-")
            (own,) = admin("status", "--json", "--monitor", backed_up.monitoring_url).document
            assert own["last_backup"] == backed_up.metric(METRIC)

            shift_record(backed_up.directory, 7200)
            await page.until(f"{AGE} === 'future'")
            assert page.complaints == []
