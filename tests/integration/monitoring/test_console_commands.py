"""Opens a follower's console over HTTPS, and runs the commands that it displays in a shell."""

import asyncio
import shlex
import subprocess
import sys

import pytest
import trustme

from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import environment
from tests.support.monitoring import browser
from tests.support.monitoring.browser import Browser
from tests.support.monitoring.console_page import PATH, banner, rows
from tests.support.network.certificates import write_certificate
from tests.support.network.ports import HOST, free_port
from tests.support.servers.server_process import REPOSITORY, ServerProcess
from tests.support.servers.three_nodes import CLUSTER_ID, PATIENT, ThreeNodes

pytestmark = [
    pytest.mark.skipif(browser.PROGRAM is None, reason="Chromium is not installed"),
    pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the local socket"),
    pytest.mark.asyncio,
]

CHANNEL = "-it's$HOME"

CONFIGURATION = f"""streaming {{
  {PATIENT}
  console_payloads: true
  store_limits {{ channels {{ "failing": {{ max_deliveries: 1, dead_letters: "dead" }} }} }}
}}"""

COMMANDS = "[...document.querySelectorAll('#{} .command')].filter((one) => one.innerText.includes('{}'))"


@pytest.fixture
def cluster(tmp_path):
    """Run a cluster without data requests over NATS, whose nodes have only an HTTPS port, at their `origin`."""
    files = write_certificate(trustme.CA(), tmp_path, "server", HOST)
    (tmp_path / "stan.conf").write_text(CONFIGURATION)
    nodes = ThreeNodes(options=("-sc", str(tmp_path / "stan.conf"), "--tlscert", files.cert, "--tlskey", files.key))
    for node in nodes.nodes.values():
        port = free_port()
        node.options += ("-ms", str(port))
        node.origin = f"https://{HOST}:{port}"
    with nodes:
        for node in nodes.nodes.values():
            node.wait_for_log("configuration members=")
        yield nodes


async def paste(page, section, name):
    """Copy the displayed command `name` with its button, run it in a shell, and return the output."""
    commands = COMMANDS.format(section, name)
    await page.until(f"{commands}.length")
    text = await page.run(f"{commands}[0].querySelector('button').click(), `${{getSelection()}}`")
    assert "--server=local://" in text

    # Without a terminal, --yes replaces the operator's answer to the question.
    function = f'stan-admin() {{ {shlex.quote(sys.executable)} -m server.admin "$1" "$2" --yes "${{@:3}}"; }}'
    shell = ("bash", "-c", f"{function}\n{text}")
    done = await asyncio.to_thread(
        subprocess.run, shell, cwd=REPOSITORY, env=environment(), capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 0, done
    return done.stdout


@pytest.mark.spec("O855", "O870")
@pytest.mark.full
async def test_commands_from_a_followers_https_console_reach_its_cluster(cluster):
    """Another server on the machine has the same cluster ID, so the commands must name more than that."""
    follower, _ = cluster.followers()
    with ServerProcess(store="MEMORY", cluster_id=CLUSTER_ID):
        async with Browser() as chromium, await RawClient.connect(cluster.url, "shop", cluster_id=CLUSTER_ID) as client:
            stuck = await client.subscribe(
                CHANNEL, durable_name="billing", auto_ack=False, max_in_flight=1, ack_wait_s=600
            )
            failing = await client.subscribe("failing", durable_name="mail", auto_ack=False, ack_wait_s=1)
            for channel in (CHANNEL, CHANNEL, "failing"):
                assert (await client.publish(channel, b"order")).error == ""

            page = await chromium.open("about:blank")
            await page.call("Security.setIgnoreCertificateErrors", ignore=True)
            page = await chromium.open(follower.origin + PATH)
            await page.until("document.getElementById('status').innerText.startsWith('Live')")
            others = [node.origin + PATH for node in cluster.nodes.values() if node is not follower]
            await page.until("[...nodes.querySelectorAll('tbody a[href]')].map((one) => one.href)", others.__eq__)

            await banner(page, ('"mail"', "dead-lettered"), ('channel "dead"', "1 dead letter is waiting"))
            await paste(page, "problems", "dead-letters replay")
            await failing.wait_until(lambda: 2 in failing.sequences)

            await rows(page, "consumers", 2)
            row = "[...consumers.querySelectorAll('tbody tr')].find((one) => one.innerText.includes('billing'))"
            await page.run(f"{row}.querySelector('a, button').click()")
            assert (await paste(page, "messages", "messages skip")).startswith("skipped message 1 ")
            await stuck.wait_until(lambda: 2 in stuck.sequences)

            assert page.complaints == []
            assert all(url.startswith(follower.origin) for url in page.requests)
