"""Runs the `stan-admin` commands that use NATS against a mock of the original streaming server."""

import asyncio
import json

import pytest

from server.admin.access import data_requests, retries
from server.admin.groups import listing
from server.protocol.responses import CLIENT_REPLACED
from server.protocol.stan_pb2 import PingResponse
from tests.support.commands.admin_process import in_process
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import RawNats

COMMANDS = (
    "cluster peers",
    "cluster add d",
    "channels delete a --yes",
    "channels move a --to g",
    "channels discard a --in g --yes",
    "messages ls a",
    "groups ls",
    "jetstream status",
)
USERS = """
no_auth_user: anyone
authorization { users: [{user: anyone}, {user: operator, password: p, permissions: {publish: "_STAN.raft.>"}}] }
"""


@pytest.mark.spec("O805")
@pytest.mark.asyncio
async def test_admin_commands_report_that_the_original_server_does_not_support_them(monkeypatch):
    """`stan-admin` recognises the original server because it answers a STAN ping but no admin request.

    If NATS permissions forbid that ping, the commands must still work against our server.
    """
    monkeypatch.setattr(retries, "NO_RESPONDERS_TIMEOUT_S", retries.REQUEST_TIMEOUT_S)
    monkeypatch.setattr(data_requests, "POLL_TIMEOUT_S", retries.REQUEST_TIMEOUT_S)
    monkeypatch.setattr(listing, "ROUND_S", 0)
    with NatsProcess(configuration=USERS) as nats:
        async with await RawNats.connect(nats.url) as mock:

            def run(words):
                return asyncio.to_thread(in_process, *words.split(), "--server", nats.url)

            refusal = PingResponse(error=CLIENT_REPLACED).SerializeToString()
            mock.subscribe("_STAN.discover.test-cluster.pings", lambda ping: mock.publish(ping.reply, refusal))
            mock.subscribe("_STAN.raft.>", lambda _request: None)  # suppresses the status, which NATS before 2.2 lacks
            await mock.flush()
            for words in COMMANDS:
                done = await run(words)
                assert (done.status, done.out) == (1, ""), words
                assert done.err.startswith('stan-admin: cluster "test-cluster" runs the original NATS Streaming'), words

            def answer_after_the_ping(request):
                if "Publish Violation" in nats.log:
                    mock.publish(request.reply, json.dumps({"leader": "a", "term": 1, "members": []}).encode())

            mock.subscribe("_STAN.raft.test-cluster.node.peers", answer_after_the_ping)
            await mock.flush()
            assert (await run("cluster peers --json --user operator --pass p")).document["leader"] == "a"
