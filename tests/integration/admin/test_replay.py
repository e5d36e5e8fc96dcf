"""`stan-admin` publishes listed messages to a real server, and replays messages to connected clients."""

import asyncio
import re
import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest

from server.protocol import responses
from server.protocol import stan_pb2 as pb
from tests.support.clients.raw_client import ClientIdentity, RawClient
from tests.support.commands.admin_process import TIMEOUT_S, environment, stan_admin
from tests.support.servers.warm_python import WarmProcess
from tests.support.servers.work_queues import BOUNDED, admin, served, wait_stored

pytestmark = pytest.mark.asyncio


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    queues = f"jobs {{ {BOUNDED}, max_msgs: 2 }}, small {{ {BOUNDED}, max_bytes: 1000 }}"
    with served(tmp_path_factory.mktemp("replay"), queues) as running:
        yield running


@contextmanager
def publishing(server, channel, text, *options):
    """Run `messages publish` on a pipe that stays open after `text`."""
    words = ("messages", "publish", channel, "--server", server.url, *options)
    process = WarmProcess("server.admin", words, environment=environment(), stdin=subprocess.PIPE)
    with process.stdin, process.stdout:
        try:
            print(text, file=process.stdin, flush=True)
            yield process
        finally:
            process.kill()


@pytest.mark.spec("O997")
async def test_copy_waits_for_a_full_queue_and_resumes_after_a_signal(server, tmp_path):
    messages = [(b"", ""), (bytes(range(256)), "answer"), ("é\n".encode(), ""), *((b"%d" % n, "") for n in range(5))]
    async with await RawClient.connect(server.url, "me") as client:
        for data, reply in messages:
            await client.publish("source", data, reply=reply)
        listing = (await admin(server.url, "messages", "ls", "source", "--json")).out
        with publishing(server, "jobs", listing) as process:
            assert "is full at line 4" in await asyncio.to_thread(process.stdout.readline)
            process.terminate()
            assert await asyncio.to_thread(process.wait, TIMEOUT_S) == 128 + signal.SIGTERM
            assert process.stdout.read().endswith("To continue, repeat the command with --resume-after 3:2\n")
        worker = await client.subscribe("jobs", durable_name="d", start=pb.First)
        (path := tmp_path / "messages.json").write_text(listing, encoding="utf-8")
        words = ("messages", "publish", "jobs", str(path), "--resume-after", "3:2", "--server", server.url)
        assert (await asyncio.to_thread(stan_admin, *words)).out == 'published: 6 messages to channel "jobs"\n'
        assert [(one.data, one.reply) for one in await worker.take(8)] == messages


@pytest.mark.spec("O1425", "O1426", "O1427")
async def test_window_names_the_line_that_a_full_queue_refused_and_resumes_without_duplicates(server, tmp_path):
    payloads = [b"a" * 600, b"b" * 600, b"c"]
    (path := tmp_path / "lines.txt").write_bytes(b"\r\n".join(payloads) + b"\r\n")
    words = ("messages", "publish", "small", str(path), "--lines", "--server", server.url)
    stopped = await asyncio.to_thread(stan_admin, *words, "--in-flight", "10")
    assert stopped.status == 1
    assert "lines stored: 1,3\n" in stopped.err
    assert stopped.err.endswith("repeat the command with --resume-after 1 --skip 3\n")

    async with await RawClient.connect(server.url, "worker") as client:
        worker = await client.subscribe("small", durable_name="d", start=pb.First)
        resumed = await asyncio.to_thread(stan_admin, *words, "--resume-after", "1", "--skip", "3")
        assert resumed.out == 'published: 1 message to channel "small"\n'
        assert [one.data for one in await worker.take(3)] == [payloads[0], payloads[2], payloads[1]]


@pytest.mark.spec("O1445")
@pytest.mark.parametrize("has_lines", [True, False])
async def test_oversized_message_is_passed_by_the_advice_and_the_stated_limit_is_exact(server, tmp_path, has_lines):
    channel = f"large-{has_lines}"
    path = tmp_path / "input"

    async def publish(sizes, *options):
        form = "%s\n" if has_lines else '{"encoding": "text", "reply": "r", "data": "%s"}\n'
        path.write_text("".join(form % ("x" * size) for size in sizes))
        options += ("--lines",) if has_lines else ("--in-flight", "10")
        words = ("messages", "publish", channel, str(path), "--server", server.url, *options)
        return await asyncio.to_thread(stan_admin, *words)

    limit = int(re.search(r"allowed: (\d+)", (await publish([2**20 - 6])).err)[1])
    sizes = [limit, limit + 1, 1]
    advice = "Line 2 cannot be published. To continue without it, repeat the command with --resume-after 2\n"
    assert (await publish(sizes)).err.endswith(advice)
    assert (await publish(sizes, "--resume-after", "2")).status == 0
    await wait_stored(server, channel, 2, 2)


@pytest.mark.spec("O1447")
@pytest.mark.parametrize("options", [(), ("--lines", "--cluster", "wrong")])
async def test_repeat_is_not_advised_if_nothing_was_published(server, tmp_path, options):
    (path := tmp_path / "lines.txt").write_text("text\n")
    words = ("messages", "publish", "none", str(path), "--server", server.url, *options)
    stopped = await asyncio.to_thread(stan_admin, *words)
    assert stopped.err.splitlines()[1:] == ["stan-admin: this run has published nothing"]


@pytest.mark.spec("O1427")
async def test_short_line_of_an_open_pipe_is_published_at_once(server):
    async with await RawClient.connect(server.url, "slow-pipe") as client:
        subscription = await client.subscribe("pipe")
        with publishing(server, "pipe", "x", "--lines", "--in-flight", "100") as process:
            assert (await subscription.next()).data == b"x"
            process.send_signal(signal.SIGINT)
            assert await asyncio.to_thread(process.wait, TIMEOUT_S) == 128 + signal.SIGINT
            assert "lines stored: 1\n" in process.stdout.read()


async def test_copy_can_be_interrupted_while_its_pipe_is_idle(server):
    async with await RawClient.connect(server.url, "idle") as client:
        await client.publish("idle", b"")
    with publishing(server, "idle", '{"encoding": "text", "data": "x"}') as process:
        await wait_stored(server, "idle", 2, 2)
        process.send_signal(signal.SIGINT)
        assert process.wait(TIMEOUT_S) == 128 + signal.SIGINT
        assert "1 message published, up to line 1. To continue" in process.stdout.read()


@pytest.mark.spec("O997")
@pytest.mark.parametrize("action", ["SIG_DFL", "SIG_IGN"])
async def test_sighup_interrupts_a_copy_unless_it_runs_under_nohup(server, action):
    async with await RawClient.connect(server.url, action) as client:
        await client.publish(action, b"")
    script = f"import signal, server.admin.main as m; signal.signal(signal.SIGHUP, signal.{action}); m.main()"
    words = ("-c", script, "messages", "publish", action, "--server", server.url)
    line, pipe = b'{"encoding": "text", "data": "x"}\n', subprocess.PIPE
    process = await asyncio.create_subprocess_exec(sys.executable, *words, env=environment(), stdin=pipe, stderr=pipe)
    try:
        process.stdin.write(line)
        await wait_stored(server, action, 2, 2)
        process.send_signal(signal.SIGHUP)
        if action == "SIG_IGN":
            process.stdin.write(line)
            await wait_stored(server, action, 3, 3)
        else:
            assert (await asyncio.wait_for(process.stderr.read(), TIMEOUT_S)).endswith(b"--resume-after 1\n")
    finally:
        process.stdin.close()
        status = await asyncio.wait_for(process.wait(), TIMEOUT_S)
    assert status == (0 if action == "SIG_IGN" else 128 + signal.SIGHUP)


@pytest.mark.spec("O998")
async def test_reset_lists_and_closes_the_clients_of_an_online_durable(server):
    reset = ("durables", "reset", "bills", "d", "--to", "2", "--close-clients")
    async with await RawClient.connect(server.url, "a") as one, await RawClient.connect(server.url, "b") as two:
        for client in (one, two):
            await client.subscribe("bills", durable_name="d", queue_group="g")
            await client.publish("bills", b"x")
        await one.subscribe("other")
        preview = (await admin(server.url, *reset, "--dry-run")).out
        assert [line.split() for line in preview.splitlines()[1:3]] == [["a", "1"], ["b", "0"]]
        assert "It closes 2 clients, which also ends 1 other subscription. Dry run" in preview
        assert not (await one.ping()).error
        assert (await admin(server.url, *reset, "--yes")).out.endswith("resumes at message 2; 2 clients closed\n")
        for client in (one, two):
            assert (await client.ping()).error == responses.CLIENT_REPLACED
    async with await RawClient.connect(server.url, "c") as client:
        message = await (await client.subscribe("bills", durable_name="d", queue_group="g")).next()
        assert (message.sequence, message.redelivered) == (2, False)


@pytest.mark.spec("O998")
async def test_reset_warns_of_each_client_that_sends_no_pings(server):
    reset = ("durables", "reset", "mail", "d", "--to", "first", "--close-clients")
    warning = 'stan-admin: client "old" sends no pings, so it cannot notice the close: restart it afterwards\n'
    identity = ClientIdentity("old", conn_id=b"", protocol=0, ping_interval_s=0, ping_max_out=0)
    async with (
        await RawClient.connect(server.url, "old", identity=identity) as old,
        await RawClient.connect(server.url, "new") as new,
    ):
        for client in (old, new):
            await client.subscribe("mail", durable_name="d", queue_group="g")
        assert (await admin(server.url, *reset, "--dry-run")).err == warning
        done = await admin(server.url, *reset, "--yes", "--json")
        assert done.err == warning
        assert {one["client"]: one["sends_pings"] for one in done.document["closed"]} == {"old": False, "new": True}


@pytest.mark.spec("O998")
async def test_replay_from_a_time_does_not_discard_the_backlog_of_a_service_that_is_behind(server):
    reset = ("durables", "reset", "behind", "d", "--close-clients", "--yes", "--to")
    async with await RawClient.connect(server.url, "slow") as client:
        await client.subscribe("behind", durable_name="d", auto_ack=False)
        for _ in range(3):
            await client.publish("behind", b"x")
        third = (await admin(server.url, "messages", "ls", "behind", "--json")).document[2]["time"]
        refused = await asyncio.to_thread(stan_admin, *reset, third, "--server", server.url)
        assert refused.status == 1
        assert "skips 2 unfinished messages" in refused.err
        assert refused.err.endswith("pass --to 3\n")
        assert not (await client.ping()).error
        assert (await admin(server.url, *reset, "3")).err == "stan-admin: --to 3 skips 2 unfinished messages\n"
