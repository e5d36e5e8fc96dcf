"""The leader's measurement of each client's publishes."""

import pytest

from server.broker import publish_rates
from server.broker.publish_rates import METER_BYTES, PERIOD_S, PublishRates, PublishReading
from server.protocol import stan_pb2 as pb
from tests.support.leader.harness import CLUSTER_ID, Client, Leader, leading


def rates_of(leader: Leader) -> PublishRates:
    return leader.leadership.components.publish_rates


def counted(leader: Leader, client_id: str) -> tuple[int, int]:
    """Return the messages and bytes that a client's rates stand for."""
    rates = rates_of(leader)
    msgs, size = (one * rates.span_s(rates.now_ns()) for one in rates.read(client_id, rates.now_ns()).rate)
    return round(msgs), round(size)


def session(leader: Leader, client_id: str, count: int = 1) -> None:
    client = leader.client(client_id)
    client.publish("a", count)
    client.close()


@pytest.mark.spec("O940")
@pytest.mark.parametrize("is_traced", [False, True])
def test_interleaved_publishes_are_counted_for_their_clients_on_both_paths(is_traced: bool) -> None:
    """The clients' counts add up to the server's totals."""
    with leading() as leader:
        leader.parser.observe(leader.leadership.components.refusal_log, is_traced=is_traced)
        one, two, _ = map(leader.client, ("one", "two", "idl"))
        turn = one.publish_bytes("a") + two.publish_bytes("a", b"x" * 104) + one.publish_bytes("b")
        leader.feed(turn * 5)
        size = counted(leader, "one")[1] // 10
        assert [counted(leader, name) for name in ("one", "two", "idl")] == [
            (10, 10 * size),
            (5, 5 * (size + 100)),
            (0, 0),
        ]
        assert leader.parser.received_bytes == 15 * size + 500


@pytest.mark.spec("O940", "B91")
def test_publish_counts_for_the_client_that_the_server_has_checked() -> None:
    """The connection ID decides, and without one the client ID."""
    with leading() as leader:
        one, _ = leader.client("one"), leader.client("two")
        for client_id, conn_id in [("two", one.conn_id), ("", one.conn_id), ("two", b""), ("one", b"unknown")] * 2:
            message = pb.PubMsg(clientID=client_id, guid="g", subject="a", data=b"x", connID=conn_id)
            leader.feed(leader.message(f"_STAN.pub.{CLUSTER_ID}.a", message, "acks"))
        assert [counted(leader, name)[0] for name in ("one", "two")] == [4, 2]


@pytest.mark.spec("O940")
def test_refused_publishes_count_unless_the_client_is_unknown() -> None:
    with leading() as leader:
        client = leader.client()
        client.publish("a", 2)
        leader.leadership.refuse_publishes("full")
        client.publish("a", 3)
        Client(leader, "unknown").publish("a")
        leader.leadership.refuse_publishes("")
        client.publish("a", 2)
        assert (counted(leader, "me")[0], counted(leader, "unknown")[0]) == (7, 0)


@pytest.mark.spec("O940")
def test_rates_cover_the_current_and_the_previous_period() -> None:
    """A client that has just connected is measured over the same time as the others."""
    with leading() as leader:
        rates, steady = rates_of(leader), leader.client("steady")
        for _ in range(2 * PERIOD_S + 5):
            steady.publish("a", 4)
            leader.loop.move(1)
        leader.client("new").publish("a", 3)
        now_ns = rates.now_ns()
        assert rates.span_s(now_ns) == pytest.approx(15)
        assert [rates.read(name, now_ns).rate[0] for name in ("steady", "new")] == pytest.approx([4, 0.2])
        leader.loop.move(2 * PERIOD_S)
        assert counted(leader, "steady") == (0, 0)


@pytest.mark.spec("O941")
def test_closed_client_is_measured_across_its_connections_and_then_forgotten() -> None:
    with leading() as leader:
        for _ in range(3):
            session(leader, "cron", 2)
        leader.loop.move(PERIOD_S + 1)
        assert (counted(leader, "cron")[0], rates_of(leader).closed_ids()) == (6, ["cron"])
        leader.loop.move(PERIOD_S)
        assert rates_of(leader).closed_ids() == []
        session(leader, "cron", 2)
        assert counted(leader, "cron")[0] == 2


@pytest.mark.spec("O941")
def test_closed_clients_beyond_the_memory_limit_lose_only_their_names(monkeypatch: pytest.MonkeyPatch) -> None:
    """A client that has connected again is not affected."""
    monkeypatch.setattr(publish_rates, "CLOSED_MAX_BYTES", 2 * (METER_BYTES + 1))
    with leading() as leader:
        rates = rates_of(leader)
        session(leader, "r")
        returned = leader.client("r")
        returned.publish("a")
        for name in "abcde":
            session(leader, name)
        assert (rates.closed_ids(), rates.unnamed.tally.count) == (["d", "e"], 3)
        session(leader, "x" * 1000)
        assert (rates.closed_ids(), rates.unnamed.tally.count) == ([], 6)
        returned.publish("a")
        assert counted(leader, "r")[0] == 3
        leader.loop.move(2 * PERIOD_S + 1)
        assert rates.unnamed.rate(rates.now_ns()) == (0, 0)


@pytest.mark.spec("O940")
def test_new_leadership_measures_from_its_own_start() -> None:
    with leading() as leader:
        client = leader.client()
        client.publish("a", 50)
        leader.loop.move(5)
        leader.lose()
        leader.regain()
        client.publish("a", 6)
        leader.loop.move(2)
        assert rates_of(leader).read("me", leader.monotonic_ns()).rate[0] == pytest.approx(3)
        assert rates_of(leader).read("me", leader.monotonic_ns()).total_msgs == 6


@pytest.mark.spec("O940", "O941")
def test_totals_outlast_the_rates_until_the_client_is_forgotten() -> None:
    with leading() as leader:
        rates, importer = rates_of(leader), leader.client("importer")
        leader.loop.move(5)
        began_ns = leader.leadership.components.shell.wall_ns()
        importer.publish("a", 50)
        leader.loop.move(2 * PERIOD_S)
        assert rates.read("importer", rates.now_ns()) == PublishReading(
            (0, 0), 50, leader.parser.received_bytes, began_ns
        )

        importer.close()
        session(leader, "importer", 2)
        reading = rates.read("importer", rates.now_ns())
        assert (reading.total_msgs, reading.first_publish_ns) == (52, began_ns)

        leader.loop.move(2 * PERIOD_S)
        assert rates.read("importer", rates.now_ns()) == PublishReading()
