"""Client libraries read the messages that `stan-admin` has republished."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from server.admin.access.data_requests import send_request
from server.admin.messages import stored
from server.protocol.data_requests import PurgeChannel, ReadChannels
from server.protocol.dead_letter import DeadLetter
from tests.support.clients.raw_client import RawClient
from tests.support.clients.worker import ClientWorker, data_of, publish_all
from tests.support.commands.admin_process import in_process, stan_admin
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes
from tests.support.stores.databases import created

DELIVERIES = 2
WINDOW = 1000
COUNT = 30 * WINDOW
"""More dead letters than one request republishes."""


@pytest.fixture(scope="module")
def server(tmp_path_factory):
    """A server that accepts operator requests and has a dead-letter channel."""
    file = tmp_path_factory.mktemp("policies") / "stan.conf"
    file.write_text(
        f'streaming {{ store_limits {{ max_deliveries: {DELIVERIES}, dead_letters: "dead.{{channel}}", '
        "channels { small: { max_msgs: 10 } } } }",
        "utf-8",
    )
    with ServerProcess(options=("-allow_data_requests", "-c", str(file))) as running:
        yield running


@pytest.mark.spec("O591")
def test_copies_are_received_like_new_messages(client: ClientWorker, server: ServerProcess, names: str) -> None:
    """`stan-admin messages copy` appends messages to another channel.

    Subscribers of that channel receive them in order, with new sequence numbers and without the redelivered flag.
    """
    publish_all(client, names, "one", "two", "three")
    publish_all(client, f"{names}.copy", "zero")
    client.subscribe("copy", f"{names}.copy", "first")
    done = in_process("messages", "copy", names, f"{names}.copy", "--from", "2", STAN_SERVER=server.url)
    assert done == (0, "2 copied\n", "")
    received = client.wait_messages("copy", 3)
    assert data_of(received) == ["zero", "two", "three"]
    assert [event["sequence"] for event in received] == [1, 2, 3]
    assert not any(event["redelivered"] for event in received)


@pytest.mark.spec("O592", "O873")
def test_dead_letters_are_listed_and_replayed(client: ClientWorker, server: ServerProcess, names: str) -> None:
    """`dead-letters replay` republishes a dead letter to its source channel, and then removes it."""
    client.subscribe("billing", names, "first", durable="billing", ack_wait_s=1, manual=True)
    publish_all(client, names, "poison")
    client.subscribe("grave", f"dead.{names}", "first")
    assert data_of(client.wait_messages("grave", 1)) == ["poison"]
    assert data_of(client.messages("billing")) == ["poison"] * DELIVERIES
    dead = f"dead.{names}"
    wrong = in_process("dead-letters", "ls", names, STAN_SERVER=server.url)
    assert (wrong.status, wrong.out, f"`stan-admin dead-letters ls {dead}`" in wrong.err) == (1, "", True)
    listed = in_process("dead-letters", "ls", dead, STAN_SERVER=server.url)
    assert listed.out.splitlines()[1].split()[2:] == [f"{names}:1", "billing", str(DELIVERIES), "poison"]
    (one,) = in_process("dead-letters", "ls", dead, "--json", STAN_SERVER=server.url).document
    assert one["source"]["channel"] == names
    for text, found in (("pois", [one]), ("billing", [])):
        search = ("ls", dead, "--contains", text, "--to", one["time"], "--json")
        assert in_process("dead-letters", *search, STAN_SERVER=server.url).document == found
    assert in_process("dead-letters", "replay", dead, "--to", "24h", STAN_SERVER=server.url).out == "0 sent back\n"
    assert in_process("dead-letters", "replay", dead, STAN_SERVER=server.url) == (0, "1 sent back\n", "")
    again = client.wait_messages("billing", DELIVERIES + 1)[-1]
    assert (again["data"], again["sequence"], again["redelivered"]) == ("poison", 2, False)
    assert in_process("dead-letters", "ls", dead, STAN_SERVER=server.url).err == "stan-admin: no messages\n"


@pytest.mark.spec("O1560")
def test_replay_beyond_the_channels_limit_keeps_the_remaining_dead_letters(server: ServerProcess) -> None:
    async def prepare() -> None:
        async with await RawClient.connect(server.url, "worker") as worker:
            await worker.subscribe("small", durable_name="billing")
            for seq in range(1, 16):
                await worker.publish("dead.small", b"%d" % seq, reply=DeadLetter("small", seq).encode())

    asyncio.run(prepare())
    run = partial(in_process, STAN_SERVER=server.url)
    done = run("dead-letters", "replay", "dead.small")
    assert done.status == 1
    assert "or raise max_msgs; 10 sent back, the rest remain in the dead-letter channel" in done.err
    stored = [one for name in ("small", "dead.small") for one in run("messages", "ls", name, "--json").document]
    assert [int(one["data"]) for one in stored] == list(range(1, 16))

    assert run("durables", "rm", "small", "billing", "--yes").status == 0
    assert run("dead-letters", "replay", "dead.small") == (0, "5 sent back\n", "")


@pytest.mark.spec("O1561")
def test_missing_start_is_an_error_unless_it_stands_for_the_oldest_message(server: ServerProcess) -> None:
    async def prepare() -> None:
        async with await RawClient.connect(server.url, "shop") as shop:
            for _ in range(5):
                await shop.publish("trimmed", b"x")

    asyncio.run(prepare())
    run = partial(in_process, STAN_SERVER=server.url)
    run("channels", "purge", "trimmed", "--to-seq", "3", "--yes")
    for command in (("messages", "ls", "trimmed"), ("messages", "copy", "trimmed", "trimmed-copy")):
        assert run(*command).status == run(*command, "--from", "1").status == 0
        done = run(*command, "--from", "2")
        assert (done.status, "messages 2 to 3 are no longer stored" in done.err) == (1, True)


@pytest.mark.spec("O1561")
@pytest.mark.parametrize("begin", ["1", "1h"])
def test_copy_from_the_oldest_message_succeeds_if_that_is_removed_meanwhile(
    server: ServerProcess, monkeypatch: pytest.MonkeyPatch, begin: str
) -> None:
    channel = f"busy-{begin}"

    async def prepare() -> None:
        async with await RawClient.connect(server.url, "shop") as shop:
            for _ in range(5):
                await shop.publish(channel, b"x")

    asyncio.run(prepare())
    run = partial(in_process, STAN_SERVER=server.url)
    run("channels", "purge", channel, "--to-seq", "1", "--yes")
    republish = stored.republish

    def republish_late(address, *arguments):
        (info,) = send_request(address, ReadChannels(channel=channel)).channels
        send_request(address, PurgeChannel(channel=channel, id=info.id, first=3))
        return republish(address, *arguments)

    monkeypatch.setattr(stored, "republish", republish_late)
    assert run("messages", "copy", channel, f"{channel}-copy", "--from", begin) == (0, "3 copied\n", "")


async def bury(url: str, cluster_id: str, count: int) -> None:
    """Store dead letters of channel `orders` as a leader with `dead_letters` does."""
    async with await RawClient.connect(url, "grave", cluster_id=cluster_id) as grave:
        for first in range(0, count, WINDOW):
            letters = [(b"%d" % number, DeadLetter("orders", number + 1)) for number in range(first, first + WINDOW)]
            acks = [grave.publish_nowait("dead", data, reply=letter.encode()) for data, letter in letters]
            assert {ack.error for ack in await asyncio.gather(*acks)} == {""}


@pytest.mark.spec("O592")
def test_replay_of_dead_letters_continues_after_the_leader_is_killed() -> None:
    """Every dead letter is republished once, in order."""
    with ThreeNodes(options=("-allow_data_requests",)) as nodes, ThreadPoolExecutor(1) as pool:
        place = ("--server", nodes.url, "--cluster", nodes.cluster_id)
        asyncio.run(bury(nodes.url, nodes.cluster_id, COUNT))
        replay = pool.submit(stan_admin, "dead-letters", "replay", "dead", *place)
        while not replay.done() and in_process("messages", "get", "orders", "1", *place).status:
            pass
        nodes.wait_leader().kill()
        assert replay.result() == (0, f"{COUNT} sent back\n", "")
        found = in_process("messages", "ls", "orders", "--from", "1", "--json", *place).document
        assert [one["data"] for one in found] == [str(number) for number in range(COUNT)]
        assert in_process("dead-letters", "ls", "dead", "--json", *place).document == []


@pytest.mark.spec("O591", "O592")
def test_republished_messages_in_an_sql_store_survive_a_kill() -> None:
    options = ("-allow_data_requests", "--sql_driver", "postgres", "--sql_source", created("postgres"))
    with ServerProcess(store="SQL", options=options) as server:
        asyncio.run(bury(server.url, server.cluster_id, WINDOW))
        for command in (("messages", "copy", "dead", "copies"), ("dead-letters", "replay", "dead")):
            assert in_process(*command, "--server", server.url).status == 0
        server.kill()
        server.start()
        for channel, count in (("copies", WINDOW), ("orders", WINDOW), ("dead", 0)):
            found = in_process("messages", "ls", channel, "--from", "24h", "--json", "--server", server.url).document
            assert [one["data"] for one in found] == [str(number) for number in range(count)]
        found = in_process("messages", "ls", "orders", "--contains", "471", "--json", "--server", server.url).document
        assert [one["sequence"] for one in found] == [472]
