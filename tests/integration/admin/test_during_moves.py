"""Commands that send the ID of a channel or consumer do not follow the channel to another cluster group."""

import asyncio
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from types import SimpleNamespace

import pytest

from server.admin.access import data_requests
from server.admin.access.connection import connected
from server.admin.access.data_requests import DataLink
from server.admin.channels import moves
from server.nats.dial import Security
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from server.protocol.data_requests import ReadAllDurables, RemoveDurable
from server.protocol.error_codes import protocol_code
from tests.support.clients.jetstream import configure
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import in_process
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.server_process import ServerProcess

COMMANDS = {
    "reset": "durables reset {channel} first --to new",
    "close-and-reset": "durables reset {channel} first --to new --close-clients",
    "rm": "durables rm {channel} first",
    "rm-several": "durables rm {channel} *",
    "skip": "messages skip {channel} 1 --consumer {id}",
    "move-durable": "jetstream move-durable {channel} first",
    "move-all": "jetstream move-durable {channel} --all",
    "delete": "channels delete {channel}",
    "purge": "channels purge {channel}",
}

UNCHANGED = (3, {"first": 3, "second": 3})
"""The state of a new channel: its number of messages, and the number that each durable has not acknowledged."""

CHANGED = {
    "reset": (3, {"first": 0, "second": 3}),
    "close-and-reset": (3, {"first": 0, "second": 3}),
    "rm": (3, {"second": 3}),
    "rm-several": (3, {}),
    "skip": (3, {"first": 2, "second": 3}),
    "move-durable": (3, {"first": "moved", "second": 3}),
    "move-all": (3, {"first": "moved", "second": "moved"}),
    "delete": None,
    "purge": (0, {"first": 0, "second": 0}),
}

CHANNEL_NUMBERS = count()


@contextmanager
def two_groups(directory):
    """Run the cluster groups `eu`, which has all channels, and `us`. Both mirror every channel."""

    def group(name, channels):
        streaming = f"partitioning: true, store_limits {{ channels {{ {channels} }} }}"
        options = configure(directory / f"{name}.conf", [], streaming=streaming, jetstream='mirror: ["orders.*"]')
        options += ("-clustered", "-cluster_bootstrap", "-cluster_node_id", name, "-cluster_group", name)
        return ServerProcess(nats_url=nats.url, options=(*options, "-cluster_log_path", f"{directory}/{name}"))

    with (
        NatsProcess(configuration=f'jetstream {{ store_dir: "{directory}/jetstream" }}') as nats,
        group("eu", '">" {}') as eu,
        group("us", ""),
    ):
        yield SimpleNamespace(url=nats.url, eu=eu)


async def use_one_id(url):
    """Use up a channel ID and a consumer ID in `eu`, so that a move changes the IDs of later channels."""
    async with await RawClient.connect(url, "news") as client:
        await client.subscribe("news")


@pytest.fixture(scope="module")
def groups(tmp_path_factory):
    with two_groups(tmp_path_factory.mktemp("groups")) as running:
        asyncio.run(use_one_id(running.url))
        yield running


class Channel:
    """A new channel of `eu` with three messages, which are pending at two offline durables."""

    def __init__(self, url):
        self.url = url
        self.name = f"orders.{next(CHANNEL_NUMBERS)}"
        asyncio.run(self._fill())
        self.ids = asyncio.run(self.read_ids())

    async def _fill(self):
        async with await RawClient.connect(self.url, "shop") as client:
            for _ in range(3):
                assert (await client.publish(self.name, b"order")).error == ""
            for name in ("first", "second"):
                durable = await client.subscribe(self.name, durable_name=name, start=pb.First, auto_ack=False)
                await durable.take(3)

    async def _with_link(self, work):
        async with connected((self.url,), Security()) as link:
            return await work(DataLink(link, "test-cluster"))

    async def request(self, request):
        return await self._with_link(lambda data: data.request(request))

    async def read_ids(self):
        page = await self.request(ReadAllDurables(channel=self.name))
        return {one.durable: one.id for one in page.durables}

    async def move(self):
        await self._with_link(lambda data: moves.move(data, self.name, "us", lambda _status: None))

    def state(self):
        info = asyncio.run(self._with_link(lambda data: data.channel_info(self.name)))
        if info is None:
            return None
        page = asyncio.run(self.request(ReadAllDurables(channel=self.name)))
        backlogs = {one.durable: min(one.unacked + one.unsent, info.messages) for one in page.durables}
        return info.messages, backlogs | {one.durable: "moved" for one in page.durables if one.moved_consumer}

    def run(self, command, *options):
        words = COMMANDS[command].format(channel=self.name, id=self.ids["first"]).split()
        return in_process(*words, *options, "--server", self.url)


@pytest.fixture
def channel(groups):
    return Channel(groups.url)


def at_the_prompt(monkeypatch, event):
    """Run the coroutine function `event` where a command prompts, or would without --yes, and then confirm."""
    for module in ("consumers.durables", "consumers.skipping", "channels.removal", "jetstream.move_many"):
        monkeypatch.setattr(f"server.admin.{module}.confirm", lambda *_, **__: asyncio.run(event()))


def at_the_first_change(monkeypatch, event):
    """Replace the first change request with `event(send)`, which returns the reply. `send` sends the request."""
    request_once = data_requests.request_once

    async def intercept(link, subject, payload, timeout_s):
        if ".change." not in subject:
            return await request_once(link, subject, payload, timeout_s)
        monkeypatch.setattr(data_requests, "request_once", request_once)
        return await event(lambda: request_once(link, subject, payload, timeout_s))

    monkeypatch.setattr(data_requests, "request_once", intercept)


def run_blocking(coroutine):
    """Run `coroutine` while the command's event loop is blocked, so that its probes cannot end the attempt early."""
    with ThreadPoolExecutor() as pool:
        return pool.submit(asyncio.run, coroutine).result()


def refusal(text):
    return json.dumps({"error": text, "code": protocol_code(text)}).encode()


async def nothing():
    pass


@pytest.mark.spec("O1175", "O1176")
@pytest.mark.parametrize("options", [(), ("--yes",)], ids=["prompt", "yes"])
@pytest.mark.parametrize("command", COMMANDS)
def test_command_works_if_the_channel_stays(channel, monkeypatch, command, options):
    at_the_prompt(monkeypatch, nothing)
    done = channel.run(command, *options)
    assert (done.status, channel.state()) == (0, CHANGED[command]), done


@pytest.mark.spec("O1175", "O1176")
@pytest.mark.parametrize("options", [(), ("--yes",)], ids=["prompt", "yes"])
@pytest.mark.parametrize("command", COMMANDS)
def test_command_fails_if_the_channel_moves_after_the_lookup(channel, monkeypatch, command, options):
    at_the_prompt(monkeypatch, channel.move)
    done = channel.run(command, *options)
    assert (done.status, channel.state()) == (1, UNCHANGED), done
    assert "moved" in done.out + done.err or (command == "skip" and "consumer" in done.err)


@pytest.mark.spec("O1175")
@pytest.mark.parametrize("command", COMMANDS)
def test_retry_does_not_reach_the_recipient_of_a_move(channel, monkeypatch, command):
    async def move_and_refuse(_send):
        run_blocking(channel.move())
        return refusal(responses.NOT_LEADER)

    at_the_first_change(monkeypatch, move_and_refuse)
    done = channel.run(command, "--yes")
    assert (done.status, channel.state()) == (1, UNCHANGED), done
    assert 'has moved to cluster group "us"' in done.out + done.err


@pytest.mark.spec("O1175")
@pytest.mark.full
def test_retry_does_not_reset_the_durable_that_now_has_the_id(tmp_path, monkeypatch):
    async def move_and_refuse(_send):
        run_blocking(channel.move())
        assert run_blocking(channel.read_ids())["second"] == channel.ids["first"]
        return refusal(responses.NOT_LEADER)

    with two_groups(tmp_path) as groups:
        asyncio.run(use_one_id(groups.url))
        channel = Channel(groups.url)
        at_the_first_change(monkeypatch, move_and_refuse)
        done = channel.run("close-and-reset", "--yes")
        assert (done.status, channel.state()) == (1, UNCHANGED), done


@pytest.mark.spec("O1176")
@pytest.mark.full
def test_command_works_if_a_move_during_the_prompt_keeps_the_ids(tmp_path, monkeypatch):
    with two_groups(tmp_path) as groups:
        for command in ("skip", "rm", "rm-several", "move-durable", "delete", "purge", "reset"):
            channel = Channel(groups.url)
            at_the_prompt(monkeypatch, channel.move)
            done = channel.run(command)
            assert (done.status, channel.state()) == (0, CHANGED[command]), done


@pytest.mark.spec("O1175")
@pytest.mark.parametrize("command", ["delete", "purge"])
def test_removal_reports_a_move_that_ends_while_its_request_is_in_flight(channel, monkeypatch, command):
    async def move_and_send(send):
        run_blocking(channel.move())
        return await send()

    at_the_first_change(monkeypatch, move_and_send)
    done = channel.run(command, "--yes")
    assert (done.status, channel.state()) == (1, UNCHANGED), done
    assert 'has moved to cluster group "us"' in done.err


@pytest.mark.spec("O1175")
@pytest.mark.parametrize(("command", "is_retried"), [("close-and-reset", False), ("delete", True), ("purge", True)])
def test_frozen_channel_is_retried_only_with_the_id_of_the_channel(channel, monkeypatch, command, is_retried):
    async def refuse(_send):
        return refusal(responses.CHANNEL_IS_BEING_DELETED)

    at_the_first_change(monkeypatch, refuse)
    done = channel.run(command, "--yes")
    assert (done.status, channel.state()) == ((0, CHANGED[command]) if is_retried else (1, UNCHANGED)), done


@pytest.mark.spec("O643", "O1175")
@pytest.mark.parametrize("command", COMMANDS)
def test_request_is_retried_within_the_cluster_group(channel, monkeypatch, command):
    async def refuse(_send):
        return refusal(responses.NOT_LEADER)

    at_the_first_change(monkeypatch, refuse)
    done = channel.run(command, "--yes")
    assert (done.status, channel.state()) == (0, CHANGED[command]), done


@pytest.mark.spec("O643", "O1175")
@pytest.mark.parametrize("command", ["rm", "delete"])
def test_next_leader_confirms_a_removal_whose_reply_was_lost(groups, channel, monkeypatch, command):
    async def lose_the_reply(send):
        await send()
        run_blocking(asyncio.to_thread(groups.eu.restart))
        return refusal(responses.OUTCOME_UNKNOWN)

    at_the_first_change(monkeypatch, lose_the_reply)
    done = channel.run(command, "--yes")
    assert (done.status, channel.state()) == (0, CHANGED[command]), done


@pytest.mark.spec("O1176")
def test_durable_that_is_removed_during_the_prompt_does_not_stop_the_removal_of_the_others(channel, monkeypatch):
    at_the_prompt(monkeypatch, lambda: channel.request(RemoveDurable(channel=channel.name, id=channel.ids["first"])))
    done = channel.run("rm-several")
    assert (done.status, channel.state()) == (0, CHANGED["rm-several"]), done


@pytest.mark.spec("O1175")
def test_empty_channel_is_deleted_after_an_earlier_move(channel):
    asyncio.run(channel.move())
    for command in ("rm-several", "purge", "delete"):
        assert channel.run(command, "--yes").status == 0
    assert channel.state() is None


@pytest.mark.spec("B500", "O1722")
def test_pause_moves_with_its_channel_and_a_pattern_finds_it(channel):
    def durables(command, name):
        done = in_process("durables", command, name, "first", "--json", "--server", channel.url)
        return [one["channel"] for one in done.document if one.get("is_changed")]

    assert durables("pause", channel.name) == [channel.name]
    asyncio.run(channel.move())
    assert durables("resume", "orders.*") == [channel.name]
