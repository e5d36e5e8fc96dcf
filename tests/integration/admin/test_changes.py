"""`stan-admin` modifies the data of real servers while real clients use it."""

import asyncio

import pytest

from server.protocol.responses import CLIENT_REPLACED
from tests.support.clients.builds import python_client
from tests.support.clients.raw_client import RawClient
from tests.support.clients.worker import ClientWorker, data_of, publish_all
from tests.support.commands.admin_process import Terminal, in_process, stan_admin
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.server_process import ServerProcess


@pytest.fixture(scope="module")
def server():
    """A server that accepts operator requests."""
    with ServerProcess(options=("-allow_data_requests",)) as running:
        yield running


def run(server, *arguments, how=in_process):
    """Run a command against this server."""
    return how(*arguments, "--server", server.url)


@pytest.mark.spec("O582", "O583")
def test_clients_continue_after_a_purge_or_a_delete(server, program, names):
    """A subscriber of a purged channel keeps receiving. A delete is refused until it has unsubscribed."""
    with ClientWorker(program, names) as client:
        client.connect(server.url, names)
        client.subscribe("auto", names, "first")
        client.subscribe("slow", names, "first", manual=True, max_in_flight=1, durable="d")
        publish_all(client, names, "1", "2", "3")
        client.wait_messages("auto", 3)
        client.wait_messages("slow", 1)
        assert run(server, "channels", "purge", names, "--yes").out == "purged: 1 channel, 3 messages\n"
        publish_all(client, names, "4")
        client.call("acked", "ack", "slow", 1)
        assert data_of(client.wait_messages("auto", 4)) == ["1", "2", "3", "4"]
        assert data_of(client.wait_messages("slow", 2)) == ["1", "4"]
        assert "pass --close-clients" in run(server, "channels", "delete", names, "--yes").err
        for name in ("auto", "slow"):
            client.call("unsubscribed", "unsubscribe", name)
        assert run(server, "channels", "delete", names, "--yes").out == "deleted: 1 channel, 1 message\n"
        publish_all(client, names, "new")
        client.subscribe("again", names, "first")
        assert data_of(client.wait_messages("again", 1)) == ["new"]
        assert len(client.messages("auto")) == 4
        assert {"reconnected", "lost", "error"}.isdisjoint(event["event"] for event in client.events)
        client.call("closed", "close")


@pytest.mark.spec("O582", "O1202")
@pytest.mark.asyncio
async def test_channels_delete_lists_the_affected_channels_and_requires_confirmation(server):
    """Without a terminal to prompt on, the command fails unless it is given --yes."""
    async with await RawClient.connect(server.url, "me") as client:
        await asyncio.gather(*(client.publish_nowait(f"tmp.{number % 2}", b"x") for number in range(30)))
        await client.subscribe("tmp.0")
        for mode in ("--yes", "--dry-run"):
            refused = await asyncio.to_thread(run, server, "channels", "delete", "tmp.*", mode)
            assert (refused.status, 'nothing was deleted, because channel "tmp.0" has' in refused.err) == (1, True)

        words = ("channels", "delete", "tmp.*", "--close-clients")
        refused = await asyncio.to_thread(run, server, *words, how=stan_admin)
        assert (refused.status, refused.out) == (1, "")
        assert refused.err == (
            "CHANNEL  MSGS  SUBS  ONLINE\n"
            "tmp.0      15     1       1\n"
            "tmp.1      15     0       0\n"
            "stan-admin: stdin is not a terminal: pass --yes to change stored data\n"
        )
        await asyncio.to_thread(answer, server, "n\n", 1)
        await asyncio.to_thread(answer, server, "y\n", 0)
        assert (await client.ping()).error == CLIENT_REPLACED
        gone = await asyncio.to_thread(run, server, "channels", "delete", "tmp.*", "--yes")
        assert gone == (1, "", 'stan-admin: no channel matches "tmp.*"\n')


def answer(server, keys, status):
    """Simulate an operator who answers the confirmation prompt."""
    with Terminal("channels", "delete", "tmp.*", "--close-clients", "--server", server.url) as terminal:
        prompt = terminal.wait_for(r"\[y/N\]: ")
        assert "Deleting 2 channels removes 30 messages, and 1 subscription (1 online). It closes" in prompt
        terminal.press(keys)
        assert terminal.wait_end() == status


def test_invalid_values_are_explained_and_change_nothing(server):
    for arguments, error in (
        (("--before", "yesterday"), "--before cannot be 'yesterday', allowed: a time such as "),
        (("--before", ""), "--before cannot be '', allowed: a time such as "),
        (("--before", "0"), "--before cannot be '0', allowed: a time such as "),
        (("--before", "2999-01-01"), "--before cannot be '2999-01-01', allowed: "),
        (("--keep", "1", "--to-seq", "5"), "--keep, --before and --to-seq are mutually exclusive"),
    ):
        refused = run(server, "channels", "purge", "orders", *arguments, "--yes")
        assert refused.status == 1
        assert refused.err.startswith(f"stan-admin: {error}")
    assert run(server, "channels", "purge", "a..b", "--yes").err.startswith('stan-admin: channel cannot be "a..b"')
    refused = in_process("channels", "delete", "orders", "--server", f"{server.url},h:2")
    assert refused.err.startswith("stan-admin: option --server cannot be 'h:2', allowed: nats://host:port ")


def test_error_lists_possible_causes_when_the_server_refuses_requests():
    with ServerProcess() as other:
        refused = run(other, "channels", "delete", "orders", "--yes")
        assert "started without -allow_data_requests" in refused.err


@pytest.mark.spec("O584", "O585")
def test_durable_can_be_reset_or_removed_once_it_is_offline(server):
    """After a reset, the client resumes at the new position. After a removal, it starts over."""
    with ClientWorker(python_client(), "app") as client:
        client.connect(server.url, "app")
        publish_all(client, "bills", "1", "2", "3", "4")
        client.subscribe("in", "bills", "first", durable="d")
        client.subscribe("member", "bills", "first", durable="d", group="g")
        client.wait_messages("in", 4)
        client.wait_messages("member", 4)
        several = run(server, "durables", "rm", "bills", "d", "--yes")
        assert several.err == 'stan-admin: 2 durables are named "d": pass --client app or --group g\n'
        online = run(server, "durables", "reset", "bills", "d", "--client", "app", "--to", "first", "--yes")
        assert (
            online.err
            == 'stan-admin: durable "d" is online: used by "app". Stop its clients, or pass --close-clients\n'
        )
        client.call("closed", "close")
    reset = run(server, "durables", "reset", "bills", "d", "--client", "app", "--to", "3", "--yes")
    assert reset.out == 'reset: durable "d" of client "app" on channel "bills" resumes at message 3\n'
    removed = run(server, "durables", "rm", "bills", "d:g", "--yes", "--json").document
    assert (removed["group"], removed["unacked"], removed["unsent"]) == ("g", 0, 0)
    gone = run(server, "durables", "rm", "bills", "d", "--group", "g", "--yes")
    assert gone.err == 'stan-admin: channel "bills" has no durable "d" of group "g"\n'
    refused = run(server, "durables", "reset", "bills", "d", "--to", "soon", "--yes")
    assert refused.err.startswith(
        "stan-admin: --to cannot be 'soon', allowed: first, last, new, a sequence, a time such as "
    )
    with ClientWorker(python_client(), "app") as client:
        client.connect(server.url, "app")
        client.subscribe("in", "bills", "first", durable="d")
        client.subscribe("member", "bills", "first", durable="d", group="g")
        assert data_of(client.wait_messages("in", 2)) == ["3", "4"]
        assert data_of(client.wait_messages("member", 4)) == ["1", "2", "3", "4"]
        client.call("closed", "close")


@pytest.mark.spec("O586")
def test_closing_a_client_frees_its_id(server):
    with ClientWorker(python_client(), "first") as client:
        client.connect(server.url, "billing")
        assert run(server, "clients", "close", "billing", "--yes").out == 'client "billing" closed\n'
        again = run(server, "clients", "close", "billing", "--yes")
        assert again.err == 'stan-admin: client "billing" is not connected\n'
        with ClientWorker(python_client(), "second") as successor:
            successor.connect(server.url, "billing")
            successor.call("closed", "close")


@pytest.mark.spec("O581")
@pytest.mark.asyncio
async def test_read_only_nats_user_gets_a_permissions_error_from_channels_delete():
    viewer = (
        '{user: viewer, password: p, permissions: {publish: "_STAN.data.test-cluster.read.>", subscribe: "_INBOX.>"}}'
    )
    configuration = f"authorization {{ users: [{{user: anybody, password: p}}, {viewer}] }}\nno_auth_user: anybody\n"
    with (
        NatsProcess(configuration=configuration) as nats,
        ServerProcess(nats_url=nats.url, options=("-allow_data_requests",)) as server,
    ):
        async with await RawClient.connect(nats.url, "me") as client:
            await client.publish("orders", b"x")
        login = ("--user", "viewer", "--pass", "p", "--yes")
        refused = await asyncio.to_thread(run, server, "channels", "delete", "orders", *login)
        assert refused.out == ""
        assert refused.err.startswith(
            'stan-admin: not deleted: 1 channel; "orders": NATS server: Permissions Violation'
        )
        kept = await asyncio.to_thread(run, server, "channels", "purge", "orders", "--keep", "1", "--dry-run", *login)
        assert (kept.status, "removes no messages, and keeps 1" in kept.out) == (0, True)
