"""`stan-admin durables` previews its effect, applies exactly that effect, and never guesses."""

import asyncio
import os
import re

import pytest

from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import Terminal, in_process
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.servers.server_process import ServerProcess


@pytest.fixture(scope="module")
def server():
    """Run a server in another time zone than the operator's."""
    with ServerProcess(options=("-allow_data_requests",), environment=os.environ | {"TZ": "XYZ-11:17"}) as running:
        yield running


def run(server, *arguments):
    """Run a command against this server."""
    return in_process(*arguments, "--server", server.url)


def prepare(server, channel, *durables, count=0, client_id="app"):
    """Leave offline durables on `channel`, then publish `count` messages, each with a time of its own."""

    async def work():
        async with await RawClient.connect(server.url, client_id) as client:
            for name in durables:
                await client.close_subscription(await client.subscribe(channel, durable_name=name))
            for _ in range(count):
                assert (await client.publish(channel, b"x")).error == ""

    asyncio.run(work())


@pytest.mark.spec("O651")
def test_durables_reset_accepts_timestamps_as_printed_by_messages_get_and_the_server_log(server):
    """The durable resumes at the first message from that time. A log timestamp is in the server's time zone."""
    prepare(server, "times", "d", count=5)

    def reset(to):
        return run(server, "durables", "reset", "times", "d", "--to", to, "--yes", "--json").document["next"]

    for sequence in range(1, 6):
        assert reset(run(server, "messages", "get", "times", str(sequence), "--json").document["time"]) == sequence
    mark = server.mark()
    reset("first")
    server.wait_for_log("verb=change.durables.reset", since=mark)
    logged = re.findall(r"\] (\S+ \S+) \[INF\].*verb=change.durables.reset", server.log)[-1]
    prepare(server, "times", count=2)
    assert reset(logged) == 6
    assert "not in the future" in run(server, "messages", "ls", "times", "--from", f"{logged}Z").err
    assert run(server, "channels", "purge", "times", "--before", logged, "--yes", "--json").document[0]["messages"] == 5


@pytest.mark.spec("O652")
def test_durables_reset_moves_to_the_position_that_its_confirmation_prompt_showed(server):
    """Messages that arrive during the prompt are not skipped, and a dry run changes nothing."""
    prepare(server, "effect", "d", count=5)
    command = ("durables", "reset", "effect", "d", "--to")
    assert "to message 4 skips 3 messages" in run(server, *command, "4", "--dry-run", "--yes").out
    with Terminal(*command, "new", "--server", server.url) as terminal:
        assert "to message 6 skips 5 messages" in terminal.wait_for(r"\[y/N\]: ")
        prepare(server, "effect", count=2)
        terminal.press("y\n")
        assert terminal.wait_end() == 0
    assert "delivers 4 messages again" in run(server, *command, "2", "--dry-run").out
    planned = run(server, *command, "8", "--dry-run", "--json").document
    assert (planned["dry_run"], planned["skipped"], planned["repeated"], planned["next"]) == (True, 2, 0, 8)


@pytest.mark.spec("O650")
def test_ambiguous_values_are_refused_and_leave_the_durable_unchanged(server):
    prepare(server, "doubt", "d", count=3)
    before = run(server, "durables", "rm", "doubt", "d", "--dry-run", "--json").document
    for to in ("", " ", "1,000", "1_0", "1.000", "20260331", "5", "9" * 30, "2999-01-01"):
        done = run(server, "durables", "reset", "doubt", "d", "--to", to, "--yes")
        assert (done.status != 0, "--to" in done.err, "first, last, new" in done.err) == (True, True, True), done
    for option, value in (
        ("--client", ""),
        ("--group", ""),
        *(("--offline-for", one) for one in ("", "30", "0s", "-1d")),
    ):
        done = run(server, "durables", "rm", "doubt", "d", option, value, "--yes")
        assert (done.status != 0, option in done.err) == (True, True), done
    assert run(server, "durables", "rm", "doubt", "d", "--dry-run", "--json").document == before
    reset = ("durables", "reset", "doubt", "d", "--client", "app", "--group", "", "--yes", "--json", "--to")
    assert [run(server, *reset, to).document["next"] for to in ("003", "0")] == [3, 1]


@pytest.mark.spec("O653")
def test_durables_are_removed_by_name_patterns_and_age(server):
    prepare(server, "left.a", *(f"tmp-{number}" for number in range(101)), "tmp-1*", "keep")
    for client_id in ("one", "two"):
        prepare(server, "left.b", "tmp-x", client_id=client_id)

    def remove(*arguments):
        return run(server, "durables", "rm", *arguments)

    assert remove("left.a", "tmp-1*", "--yes", "--json").document["durable"] == "tmp-1*"
    recent = remove("left.*", "tmp-*", "--offline-for", "30d", "--yes")
    assert recent == (
        0,
        "removed: 0 durables\n",
        "stan-admin: keeping 103 durables: offline for less than --offline-for\n",
    )
    assert len(remove("left.b", "tmp-x", "--offline-for", "1ns", "--dry-run", "--json").document) == 2
    assert remove("left.*", "tmp-*").status == 1
    assert remove("left.*", "tmp-*", "--offline-for", "1ns", "--yes").out == "removed: 103 durables\n"
    assert remove("left.*", "tmp-*", "--yes") == (1, "", 'stan-admin: no durable on "left.*" matches "tmp-*"\n')
    assert [one["durable"] for one in remove("left.*", "*", "--dry-run", "--json").document] == ["keep"]


DURABLE_SUBJECTS = [
    f"_STAN.data.test-cluster.{verb}" for verb in ("read.leader", "read.durables", "read.messages", "change.durables.>")
]


def assert_durable_can_be_reset_and_removed(server, operator_url):
    prepare(server, "jobs", "billing", count=3)
    options = ("--yes", "--json", "--server", operator_url)
    assert in_process("durables", "reset", "jobs", "billing", "--to", "2", *options).document["next"] == 2
    assert in_process("durables", "rm", "jobs", "billing", *options).document["durable"] == "billing"


@pytest.mark.spec("O1175")
def test_operator_whose_account_imports_only_the_requests_about_durables_can_change_them():
    exports = ", ".join(f'{{service: "{subject}"}}' for subject in DURABLE_SUBJECTS)
    imports = ", ".join(f'{{service: {{account: STAN, subject: "{subject}"}}}}' for subject in DURABLE_SUBJECTS)
    configuration = f"""
        accounts {{
            STAN {{ users: [{{user: stan, password: x}}], exports: [{exports}] }}
            OPS {{ users: [{{user: ops, password: x}}], imports: [{imports}] }}
        }}
        no_auth_user: stan
    """
    with (
        NatsProcess(configuration=configuration) as nats,
        ServerProcess(nats_url=nats.url, options=("-allow_data_requests",)) as server,
    ):
        assert_durable_can_be_reset_and_removed(server, f"nats://ops:x@{HOST}:{nats.port}")


@pytest.mark.spec("O1175")
@pytest.mark.parametrize("blocker", ["leaf", "hub"])
def test_operator_behind_a_leaf_node_that_blocks_the_channel_lookup_can_change_durables(blocker):
    address = f"{HOST}:{free_port()}"
    lookup = '"_STAN.data.test-cluster.read.channels"'
    denial = f"deny_exports: [{lookup}]" if blocker == "leaf" else ""
    permissions = f"permissions: {{publish: {{deny: [{lookup}]}}}}" if blocker == "hub" else ""
    hub_configuration = f"""
        authorization {{ users: [{{user: stan, password: x}}, {{user: leaf, password: x, {permissions}}}] }}
        no_auth_user: stan
        leafnodes {{ listen: "{address}" }}
    """
    leaf_configuration = f'leafnodes {{ remotes: [{{url: "nats://leaf:x@{address}", {denial}}}] }}'
    with (
        NatsProcess(configuration=hub_configuration) as hub,
        NatsProcess(configuration=leaf_configuration) as leaf,
        ServerProcess(nats_url=hub.url, options=("-allow_data_requests",)) as server,
    ):
        leaf.wait_for_log("Leafnode connection created")
        assert_durable_can_be_reset_and_removed(server, leaf.url)
