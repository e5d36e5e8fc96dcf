"""Unmodified STAN client libraries are killed, crash on poison messages, or lose their connection (B450 to B455).

The heartbeat interval and most ack waits are one hour, so only probes can explain a redelivery. Deliveries on the
channels `limited.>` have a NATS reply subject (B453), which every library must accept.
"""

import signal
from collections.abc import Iterator

import pytest

from tests.support.clients.builds import ClientProgram
from tests.support.clients.worker import EVENT_TIMEOUT_S, ClientWorker, data_of, publish_all
from tests.support.monitoring.pages import page, wait_page
from tests.support.network.ports import HOST
from tests.support.network.tcp_line import TcpLine
from tests.support.servers.server_process import ServerProcess

GROUP = "workers"
LONG_S = 3600
DEFAULT_MAX_IN_FLIGHT = 1024
DELIVERIES = 2
CONFIGURATION = f"""
streaming {{
  hb_interval: "1h"
  store_limits {{
    max_channels: 0
    channels {{ "limited.>": {{ max_deliveries: {DELIVERIES}, dead_letters: "dead.{{channel}}" }} }}
  }}
}}
"""
GROUPS = {"durable": "-", "group": GROUP}
POISON_INDEXES = {"first": (0,), "middle": (5,), "two": (3, 7)}
STARTS_MAX = 30
"""Stops a crash loop that would never end."""
FIRST_PROBE_END = b"-1 0\r\n"
"""The end of the reply subject of a client's first probe, and its payload size."""


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ServerProcess]:
    """A server that closes no client for missed heartbeats during a test."""
    path = tmp_path_factory.mktemp("crashes") / "stan.conf"
    path.write_text(CONFIGURATION)
    with ServerProcess(store="FILE", monitoring=True, options=("-sc", str(path))) as process:
        yield process
        assert "Traceback" not in process.log, process.log


def numbered(count: int) -> list[str]:
    return [f"m{number}" for number in range(1, count + 1)]


def connection_ids(connz: dict) -> set[int]:
    return {connection["cid"] for connection in connz["connections"]}


def wait_data(client: ClientWorker, name: str, payloads: list[str]) -> None:
    """Waits until the subscription has received each of the payloads."""
    client.wait_until(lambda: set(payloads) <= set(data_of(client.messages(name))), f"{payloads} for {name!r}")


def dead_letters(client: ClientWorker, channel: str) -> list[object]:
    """Return the payloads of all dead letters of `channel`.

    A marker published after them shows that the list is complete.
    """
    publish_all(client, f"dead.{channel}", "marker")
    client.subscribe("dead", f"dead.{channel}", "first")
    wait_data(client, "dead", ["marker"])
    return [data for data in data_of(client.messages("dead")) if data != "marker"]


@pytest.mark.spec("B451", "B452")
def test_surviving_queue_member_receives_a_killed_members_messages(
    program: ClientProgram, server: ServerProcess, client: ClientWorker, names: str
) -> None:
    """The killed member's messages are redelivered, and later ones go only to the survivor."""
    channel = f"limited.{names}"
    client.subscribe("member", channel, group=GROUP, ack_wait_s=LONG_S)
    connz = f"{server.monitoring_url}/connz"
    others = connection_ids(page(connz))
    with ClientWorker(program, "killed") as killed:
        killed.connect(server.url, f"{names}-killed")
        killed.subscribe("member", channel, group=GROUP, ack_wait_s=LONG_S)
        killed.kill()
    # Until NATS has noticed the kill, it cannot report that a delivery had no responders.
    wait_page(connz, lambda found: connection_ids(found) <= others)
    payloads = numbered(20)
    publish_all(client, channel, *payloads[:10])
    wait_data(client, "member", payloads[:10])
    assert any(event["redelivered"] for event in client.messages("member"))
    publish_all(client, channel, *payloads[10:])
    later = client.wait_messages("member", 20)[10:]
    assert [(event["data"], event["redelivered"]) for event in later] == [(data, False) for data in payloads[10:]]


@pytest.mark.spec("B451", "B453")
def test_messages_wait_for_the_next_worker_if_the_only_queue_member_was_killed(
    program: ClientProgram, server: ServerProcess, client: ClientWorker, names: str
) -> None:
    """Deliveries to the killed worker must not turn the messages into dead letters.

    The next worker joins only after an unacked message on a control channel has reached the delivery limit.
    """
    channel, control = f"limited.{names}", f"limited.{names}-control"
    with ClientWorker(program, "killed") as killed:
        killed.connect(server.url, f"{names}-killed")
        killed.subscribe("member", channel, group=GROUP, ack_wait_s=1)
        killed.kill()
    payloads = numbered(5)
    publish_all(client, channel, *payloads)
    client.subscribe("control", control, ack_wait_s=1, manual=True)
    client.subscribe("given-up", f"dead.{control}")
    publish_all(client, control, "unacked")
    client.wait_messages("given-up", 1)
    client.subscribe("member", channel, group=GROUP, ack_wait_s=LONG_S)
    wait_data(client, "member", payloads)
    assert dead_letters(client, channel) == []


# Every case restarts a program several times. The C program starts fastest, so it runs all cases, and the other
# programs run one case each.
@pytest.mark.spec("B276", "B454", "B455")
@pytest.mark.parametrize(
    ("program", "kind", "place"),
    [
        *(("c", kind, place) for kind in GROUPS for place in POISON_INDEXES),
        ("node", "group", "two"),
        ("python", "durable", "first"),
        ("stan-client", "group", "middle"),
    ],
    indirect=["program"],
)
def test_only_poison_messages_become_dead_letters(
    program: ClientProgram, server: ServerProcess, client: ClientWorker, names: str, kind: str, place: str
) -> None:
    """A worker that crashes on poison messages and restarts still processes all the others."""
    channel, group, positions = f"limited.{names}", GROUPS[kind], POISON_INDEXES[place]
    payloads = [f"poison{index}" if index in positions else data for index, data in enumerate(numbered(10))]
    poison = [payloads[index] for index in positions]
    publish_all(client, channel, *payloads)
    handled: list[object] = []

    def run_worker() -> bool:
        with ClientWorker(program, "worker") as worker:
            worker.connect(server.url, f"{names}-worker")
            # The handler may crash before the program has reported the subscription.
            worker.send("subscribe", "in", channel, "first", DEFAULT_MAX_IN_FLIGHT, LONG_S, "d", "fragile", group)
            is_done = worker.survives_until(lambda: payloads[-1] in data_of(worker.messages("in")), "last message")
            if is_done:
                publish_all(client, channel, "new")
                wait_data(worker, "in", ["new"])
                worker.call("closed", "close")
        assert worker.exit_code == (0 if is_done else -signal.SIGKILL)
        handled.extend(data_of(worker.messages("in")))
        return is_done

    assert any(run_worker() for _ in range(STARTS_MAX)), handled
    assert dead_letters(client, channel) == poison
    assert set(handled) == {*payloads, "new"}
    assert all(handled.count(data) >= DELIVERIES for data in poison), handled


@pytest.mark.spec("B268", "B450")
def test_messages_lost_in_transit_are_redelivered_after_a_reconnect(
    program: ClientProgram, server: ServerProcess, client: ClientWorker, names: str
) -> None:
    """The subscriber's connection drops `MaxInflight` messages and then breaks."""
    payloads = numbered(10)
    with TcpLine(server.port) as line, ClientWorker(program, "subscriber") as subscriber:
        subscriber.connect(f"nats://{HOST}:{line.entrance}", f"{names}-subscriber")
        subscriber.subscribe("in", names, max_in_flight=4, ack_wait_s=2)
        line.lose()
        publish_all(client, names, *payloads)
        line.wait_lost(FIRST_PROBE_END, EVENT_TIMEOUT_S)
        assert subscriber.messages("in") == []
        line.cut()
        wait_data(subscriber, "in", payloads)
        # A slow subscriber can receive any message again, and the reconnect can fall between the deadlines of the lost
        # ones (B419). Only new messages therefore have a fixed count and order (B418).
        received = subscriber.messages("in")
        assert {event["data"] for event in received if event["redelivered"]} >= set(payloads[:4])
        assert [event["data"] for event in received if not event["redelivered"]] == payloads[4:]
        subscriber.call("closed", "close")
