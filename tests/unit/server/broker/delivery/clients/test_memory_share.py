"""Deliveries while the memory that holds the clients' backlogs is nearly exhausted."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import pytest

from server.broker.delivery import context
from server.broker.delivery.clients.pacing import (
    EVIDENCE_BYTES,
    LIMIT_MIN_BYTES,
    REPORT_LAG_S,
    memory_margin,
    memory_share,
)
from stan_common.memory_budget import MIB
from tests.support.leader.harness import Leader, leading

COUNT, PAYLOAD = 6, bytes(EVIDENCE_BYTES // 2)
ALL = list(range(1, COUNT + 1))

either_kind = pytest.mark.parametrize("group", ["", "g"])


@dataclass
class FakeMemory:
    used_mib: int
    limit_bytes: int = 256 * MIB

    def used_bytes(self) -> int:
        return self.used_mib * MIB


@pytest.fixture(autouse=True)
def frequent_measurements(monkeypatch):
    monkeypatch.setattr(context, "FLUSH_BYTES", LIMIT_MIN_BYTES)


@contextmanager
def leading_with(memory: FakeMemory | None, *followers: FakeMemory, **options: object) -> Iterator[Leader]:
    """Provide a leader whose client `slow` answers no probe."""
    with leading(**options) as leader:
        probes = leader.leadership.components.probes
        probes.share.memory = memory
        probes.share.follower_memory = lambda: [(one.limit_bytes, one.used_bytes()) for one in followers]
        leader.silent.add("hb.slow")
        yield leader


def publish(leader: Leader, count: int = COUNT) -> None:
    publisher = leader.client("publisher")
    for _ in range(count):
        publisher.publish("foo", data=PAYLOAD)


@pytest.mark.spec("B485")
@pytest.mark.parametrize(("used_mib", "pacing"), [(192, "auto"), (230, "auto"), (250, "auto"), (256, "never")])
def test_backlog_is_sent_if_it_fits_or_pacing_is_off(used_mib, pacing, caplog):
    """A server that always uses most of its memory does not pace a client whose backlog fits the rest."""
    with leading_with(FakeMemory(used_mib), pacing=pacing) as leader:
        leader.client("slow").subscribe("foo", "slow")
        publish(leader)
        assert leader.seqs("slow") == ALL
        assert "nearly exhausted" not in caplog.text


@pytest.mark.spec("B485")
@pytest.mark.parametrize(("clients", "share"), [(0, MIB), (1, MIB), (4, MIB // 4), (100, LIMIT_MIN_BYTES)])
def test_memory_that_stays_full_leaves_enough_for_a_distant_client(clients, share):
    assert memory_share(64 * MIB, 64 * MIB, clients, MIB) == share


@pytest.mark.spec("B485")
@pytest.mark.parametrize(
    ("limit_mib", "clients", "step_mib", "backlog_mib", "margin_mib"),
    [
        (64, 0, 1, 0, 16),
        (1024, 0, 1, 0, 32),
        (1024, 8, 1, 0, 56),
        (1024, 8, 8, 0, 224),
        (1024, 1000, 1, 0, 256),
        (1024, 8, 1, 100, 106),
        (1024, 8, 1, 600, 256),
    ],
)
def test_shares_begin_while_each_clients_next_delivery_still_fits(
    limit_mib, clients, step_mib, backlog_mib, margin_mib
):
    margin_bytes = memory_margin(clients, step_mib * MIB, backlog_mib * MIB)
    used_bytes = (limit_mib - margin_mib) * MIB
    assert not memory_share(limit_mib * MIB, used_bytes, clients, margin_bytes)
    assert memory_share(limit_mib * MIB, used_bytes + 1, clients, margin_bytes)


@pytest.mark.spec("B485")
@either_kind
def test_only_the_client_with_a_backlog_waits_and_it_resumes_when_memory_is_free(group, caplog):
    with leading_with(memory := FakeMemory(256)) as leader:
        leader.client("fast").subscribe("foo", "fast")
        leader.client("slow").subscribe("foo", "slow", group=group)
        publish(leader)
        leader.loop.move(5)
        assert leader.seqs("fast") == ALL
        assert leader.seqs("slow") == [1, 2]
        assert caplog.text.count("memory is nearly exhausted") == 1

        memory.used_mib = 100
        leader.loop.move(1)
        assert leader.seqs("slow") == ALL[2:]


@pytest.mark.spec("B485")
@either_kind
def test_client_that_answers_no_probes_continues_as_it_acknowledges(group):
    with leading_with(FakeMemory(256)) as leader:
        slow, received = leader.client("slow"), []
        subscription = slow.subscribe("foo", "slow", group=group)
        publish(leader)
        while seqs := leader.seqs("slow"):
            received += seqs
            slow.ack(subscription, *seqs)
        assert received == ALL


@pytest.mark.spec("B485")
def test_client_that_stops_reading_gets_no_more_redeliveries_than_its_share():
    with leading_with(memory := FakeMemory(100)) as leader:
        slow = leader.client("slow")
        slow.subscribe("foo", "slow", ack_wait_s=1)
        leader.silent.clear()
        publish(leader)
        assert leader.seqs("slow") == ALL
        leader.silent.add("hb.slow")
        memory.used_mib = 256
        leader.leadership.components.probes.check_memory()
        leader.loop.move(5)
        assert leader.seqs("slow") == ["1r1", "2r1"]


def deliver_mib(leader: Leader, mib: int, inbox: str = "slow", channel: str = "foo") -> float:
    """Publish `mib` MiB, and return how many MiB the subscriber receives. Two messages make one MiB."""
    publisher = leader.client(f"publisher-{leader.loop.time():.0f}")
    for _ in range(2 * mib):
        publisher.publish(channel, data=bytes(MIB // 2))
    return len(leader.seqs(inbox)) / 2


@pytest.mark.spec("B485", "B486")
@pytest.mark.parametrize("is_follower", [False, True])
def test_burst_is_sent_while_a_fifth_of_a_large_limit_is_free(is_follower):
    """Channel limits could remove the messages that are held back."""
    memory = FakeMemory(819, 1024 * MIB)
    with leading_with(None, memory) if is_follower else leading_with(memory) as leader:
        for number in range(8):
            leader.silent.add(f"hb.slow{number}")
            leader.client(f"slow{number}").subscribe("foo", f"slow{number}")
        assert deliver_mib(leader, 10, "slow7") == 10


@pytest.mark.spec("B485")
def test_many_clients_with_large_messages_wait_earlier():
    """They could exhaust 40 MiB before all of them wait."""
    with leading_with(FakeMemory(984, 1024 * MIB)) as leader:
        for number in range(20):
            leader.silent.add(f"hb.slow{number}")
            leader.client(f"slow{number}").subscribe("foo", f"slow{number}")
        assert deliver_mib(leader, 3, "slow19") < 3


@pytest.mark.spec("B486")
def test_burst_counts_against_a_follower_until_its_report_can_include_it():
    """12 MiB are left until only a quarter is free. The report never changes, so the client is elsewhere."""
    with leading_with(None, FakeMemory(10), FakeMemory(36, 64 * MIB)) as leader:
        leader.client("slow").subscribe("foo", "slow")
        assert deliver_mib(leader, 20) == 13.5
        leader.loop.move(REPORT_LAG_S + 1)
        assert leader.seqs("slow")[-1] == 2 * 20


@pytest.mark.spec("B486")
def test_backlog_that_a_report_includes_is_not_counted_again():
    with leading_with(None, follower := FakeMemory(190)) as leader:
        leader.client("slow").subscribe("foo", "slow")
        assert deliver_mib(leader, 12) == 12
        follower.used_mib += 12
        leader.loop.move(REPORT_LAG_S)
        assert deliver_mib(leader, 8) == 8


@pytest.mark.spec("B486")
def test_full_follower_delays_only_a_client_with_a_large_backlog():
    with leading_with(None, FakeMemory(256)) as leader:
        leader.client("slow").subscribe("foo", "slow")
        leader.client("fast").subscribe("foo", "fast")
        assert deliver_mib(leader, 12, "fast") == 12
        leader.loop.move(REPORT_LAG_S + 1)
        assert len(leader.seqs("slow")) == 2 * 9.5


@pytest.mark.spec("B486")
def test_backlog_of_a_closed_client_no_longer_counts():
    with leading_with(None, FakeMemory(256)) as leader:
        (slow := leader.client("slow")).subscribe("foo", "slow")
        assert deliver_mib(leader, 12) == 9.5
        slow.close()
        leader.silent.add("hb.next")
        leader.client("next").subscribe("bar", "next")
        leader.loop.move(1)
        assert deliver_mib(leader, 8, "next", "bar") == 8
