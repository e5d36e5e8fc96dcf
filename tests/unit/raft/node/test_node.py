"""Covers raft/node/node.py: a single member, with an event loop and a disk that the test controls."""

import asyncio
import random
from unittest.mock import Mock

import pytest

from raft.engine import NO_OP, REGULAR, Role
from raft.engine.consensus import APPLY_SLICE_S
from raft.errors import NotLeaderError, RecoveryError
from raft.journal.log import MemoryLog
from raft.journal.writer import FileWriter, MemoryWriter
from raft.membership import Configuration
from raft.node import RaftNode
from raft.node.proposals import Applied, Unknown
from tests.support.clocks.moved_loop import NS, MovedLoop
from tests.unit.raft.nodes import Harness, Nodes, begun, node_events, result
from tests.unit.raft.replicas import GENESIS, Store, config_entry, entries, founded, member


@pytest.fixture
def harness(loop, new_log):
    """Return a new cluster of one node."""
    return Harness(loop, new_log())


def test_single_member_leads_once_its_no_op_is_durable(harness):
    harness.node.start()
    assert harness.node.role is Role.LEADER
    harness.loop.move(3600)
    assert not harness.node.is_serving
    assert harness.told == []
    harness.sync()
    assert harness.told == [("leading", 1)]
    assert harness.node.is_serving
    assert (harness.node.term, harness.node.last_applied) == (1, 3)
    assert harness.loop.timers_made == 0


def test_leader_accepts_no_proposals_before_its_no_op_is_applied(harness):
    harness.node.start()
    with pytest.raises(NotLeaderError):
        harness.propose(b"early")
    harness.sync()
    assert harness.told == [("leading", 1)]
    assert harness.store.applied == []


def test_proposal_is_applied_only_after_fsync(harness):
    harness.started()
    index = harness.propose(b"x")
    assert index == 4
    assert len(harness.writer.groups) == 1
    harness.loop.move(3600)
    assert (harness.told, harness.store.applied) == ([], [])
    harness.writer.complete()
    assert harness.told == [(b"x", Applied(b"x"))]
    assert harness.store.applied == [(4, b"x")]


def test_parts_are_joined_into_one_entry(harness):
    harness.started()
    harness.node.propose([b"ab", memoryview(b"cd"), b""], harness.told.append)
    harness.sync()
    assert harness.told == [Applied(b"abcd")]


def test_proposals_during_a_write_share_the_next_write(harness):
    harness.started()
    writes = harness.node.statistics().writes
    for number in range(10):
        harness.propose(b"%d" % number)
    assert harness.node.statistics().writes == writes + 1
    harness.writer.complete()
    assert harness.told == [(b"0", Applied(b"0"))]
    harness.writer.complete()
    assert [data for data, _ in harness.told] == [b"%d" % number for number in range(10)]
    assert harness.node.statistics().writes == writes + 2


def test_next_write_starts_before_the_previous_one_is_applied(harness):
    harness.started()
    busy = []
    harness.node.propose([b"x"], lambda outcome: busy.append(len(harness.writer.groups)))
    harness.propose(b"y")
    harness.writer.complete()
    assert busy == [1]


def test_proposal_from_a_completion_callback_starts_its_write_at_once(harness):
    harness.started()
    seen = []

    def done(outcome):
        index = harness.propose(b"second")
        seen.append((outcome, index, len(harness.writer.groups)))

    harness.node.propose([b"first"], done)
    harness.writer.complete()
    assert seen == [(Applied(b"first"), 5, 1)]
    assert harness.told == []
    harness.writer.complete()
    assert harness.told == [(b"second", Applied(b"second"))]


def test_proposal_from_the_leading_callback_is_accepted(loop, new_log):
    harness = Harness(loop, new_log())
    harness.on_leading = lambda: harness.propose(b"first")
    harness.node.start()
    harness.sync()
    assert harness.told == [("leading", 1), (b"first", Applied(b"first"))]


def test_long_chain_of_proposals_stays_in_order(harness):
    harness.started()
    total = 1000

    def submit():
        number = len(submitted)
        submitted.append(number)

        def done(outcome):
            told.append((number, outcome))
            if len(submitted) < total:
                submit()

        harness.node.propose([b"%d" % number], done)

    submitted, told = [], []
    for _ in range(8):
        submit()
    harness.sync()
    assert told == [(number, Applied(b"%d" % number)) for number in range(total)]


def test_idle_leader_never_wakes_up(harness):
    harness.started()
    before = harness.node.statistics()
    harness.loop.move(3600)
    assert harness.node.statistics() == before
    assert harness.loop.timers_made == 0


def test_one_proposal_costs_one_tick(harness):
    harness.started()
    before = harness.node.statistics().ticks
    harness.propose(b"x")
    harness.sync()
    assert harness.node.statistics().ticks == before + 1


def test_statistics_report_the_last_durable_committed_and_applied_indexes(harness):
    harness.started()
    harness.propose(b"x")
    statistics = harness.node.statistics()
    assert (statistics.role, statistics.term, statistics.leader_id, statistics.is_serving) == (
        Role.LEADER,
        1,
        "a",
        True,
    )
    assert (statistics.last_index, statistics.durable_index) == (4, 3)
    assert (statistics.commit_index, statistics.last_applied, statistics.waiting_proposals) == (3, 3, 1)
    assert statistics.journal_bytes_in_memory > 0
    assert (statistics.members, statistics.peers, statistics.is_suspended) == (("a",), (), False)


@pytest.mark.parametrize("applied", [(0, 0), (1, 0), (2, 0), (3, 1), (5, 1), (6, 1)])
def test_restart_applies_each_entry_that_the_store_lacks_once(loop, new_log, applied):
    entries = [*founded("a"), (NO_OP, 3, 1), *((REGULAR + b"%d" % index, index, 1) for index in (4, 5, 6))]
    harness = Harness(loop, new_log(entries), Store(*applied, names="a" if applied[0] > 1 else None))
    harness.node.start()
    assert harness.store.applied == []
    harness.sync()
    assert harness.store.applied == [(index, b"%d" % index) for index in (4, 5, 6) if index > applied[0]]
    assert harness.told == [("leading", harness.node.term)]
    assert harness.store.at == (7, 2)


def test_node_serves_only_after_a_long_replay_has_finished(loop, new_log):
    count = 5000
    entries = [*founded("a"), *((REGULAR + b"x", index, 1) for index in range(3, count))]
    harness = Harness(loop, new_log(entries))
    harness.node.start()
    harness.writer.complete()
    assert harness.told == []
    harness.sync()
    harness.loop.run()
    assert harness.told == [("leading", 2)]
    assert harness.store.at == (count, 2)


def test_long_replay_takes_one_time_slice_per_loop_iteration_despite_messages():
    loop, store = MovedLoop(), Store()

    def on_applied():
        loop.now_ns += round(APPLY_SLICE_S * NS)

    store.on_applied = on_applied
    node = Nodes(loop, "").start("a", [*founded("a"), *entries(3, 50, 1)], store).node
    steps = []
    while not node.is_serving:
        before = node.last_applied
        node.receive([])
        node.receive([])
        loop.turn()
        steps.append(node.last_applied - before)
    assert max(steps) == 1


def test_applying_pauses_without_blocking_while_the_store_is_full():
    loop, store = MovedLoop(), Store()

    def on_applied():
        store.waits_for_disk = store.at[0] % 10 == 0

    store.on_applied = on_applied
    node = Nodes(loop, "").start("a", [*founded("a"), *entries(3, 25, 1)], store).node
    reached = []
    while not node.is_serving:
        for _ in range(5):
            loop.turn()
        reached.append(node.last_applied)
        store.waits_for_disk = False
        node.trim(node.last_applied)
    assert reached == [10, 20, 26]


@pytest.mark.spec("O971")
def test_applying_pauses_without_polling_until_the_store_has_read_what_an_entry_needs():
    loop, store, waiters = MovedLoop(), Store(), []
    store.is_ready_for = lambda entry, resume: entry.index != 10 or len(waiters) == 2 or waiters.append(resume)
    node = Nodes(loop, "").start("a", [*founded("a"), *entries(3, 25, 1)], store).node
    for count in (1, 2):
        loop.move(10)
        assert (node.last_applied, len(waiters)) == (9, count)
        waiters[-1]()
    loop.move(0.001)
    assert node.is_serving


def test_failure_stops_a_replay(loop, new_log):
    entries = [*founded("a"), *((REGULAR + b"x", index, 1) for index in range(3, 5000))]
    harness = Harness(loop, new_log(entries))
    harness.node.start()
    harness.writer.complete()
    applied = len(harness.store.applied)
    assert 0 < applied < 4000
    harness.node.fail(OSError("gone"))
    loop.run()
    assert len(harness.store.applied) == applied


@pytest.mark.parametrize("applied", [(9, 3), (5, 2)])
def test_journal_is_reset_to_a_store_that_is_ahead_of_it(loop, new_log, applied):
    entries = [*founded("a"), *((REGULAR + b"%d" % index, index, 1) for index in range(3, 7))]
    harness = Harness(loop, new_log(entries), Store(*applied, names="a")).started()
    assert harness.store.applied == []
    assert harness.propose(b"next") == applied[0] + 2
    harness.sync()
    assert harness.store.applied == [(applied[0] + 2, b"next")]
    assert harness.node.term > applied[1]


def test_gap_between_store_and_journal_prevents_the_start(loop, new_log):
    entries = [(REGULAR + b"x", index, 1) for index in range(5, 9)]
    with pytest.raises(RecoveryError, match="begins with entry 5, the store ends with entry 2"):
        Harness(loop, new_log(entries), Store(2, 1, names="a"))


def test_apply_error_is_fatal_and_nothing_more_is_applied(harness):
    """A node must never skip an entry, so it stops, and reports the outcome of every waiting proposal as unknown."""
    harness.started()
    harness.propose(b"x")
    harness.propose(b"y")
    harness.store.error = OSError("map is full")
    harness.writer.complete()
    assert harness.told == ["lost", (b"x", Unknown()), (b"y", Unknown()), ("fatal", "map is full")]
    harness.store.error = None
    harness.sync()
    assert len(harness.told) == 4
    assert harness.store.applied == []
    assert not harness.node.is_serving
    with pytest.raises(NotLeaderError):
        harness.propose(b"z")


def test_exception_in_a_completion_callback_is_fatal(harness):
    harness.started()

    def broken(outcome):
        raise RuntimeError("bug in done")

    harness.node.propose([b"x"], broken)
    harness.propose(b"y")
    harness.writer.complete()
    assert harness.told == ["lost", (b"y", Unknown()), ("fatal", "bug in done")]


def fail_write(harness, error):
    """Pass the node's pending write to a real journal writer whose disk raises `error`, and check it is not retried."""
    files = Mock(write=Mock(side_effect=[error, None]), can_prepare=False)
    writer = FileWriter(files, post=harness.loop.call_soon, on_failure=harness.node.fail, guard=lambda: None)
    writer.submit(harness.writer.groups[0], harness.writer.done)
    writer.close()
    harness.loop.run()
    assert files.write.call_count == 1


def test_failed_write_is_fatal(harness):
    """The node stops instead of retrying the write, and reports the outcome of every waiting proposal as unknown."""
    harness.started()
    harness.propose(b"x")
    harness.propose(b"y")
    writes = harness.node.statistics().writes
    fail_write(harness, OSError("no space left on device"))
    assert harness.told == ["lost", (b"x", Unknown()), (b"y", Unknown()), ("fatal", "no space left on device")]
    harness.node.fail(OSError("again"))
    harness.sync()
    assert len(harness.told) == 4
    assert (harness.store.applied, harness.node.statistics().writes) == ([], writes)
    with pytest.raises(NotLeaderError):
        harness.propose(b"z")


def test_failed_write_before_leading_is_fatal(harness):
    harness.node.start()
    fail_write(harness, OSError("read-only file system"))
    assert harness.told == [("fatal", "read-only file system")]


def test_close_completes_the_proposals_in_flight(harness):
    harness.started()
    harness.propose(b"x")
    harness.propose(b"y")
    closing = begun(harness.loop, harness.node.close())
    assert not closing.done()
    with pytest.raises(NotLeaderError):
        harness.propose(b"late")
    harness.writer.complete()
    harness.loop.run()
    assert not closing.done()
    harness.writer.complete()
    result(closing)
    assert harness.told == [(b"x", Applied(b"x")), (b"y", Applied(b"y")), "lost"]
    assert harness.writer.groups == []


def test_close_during_a_replay_applies_the_rest_but_does_not_lead(loop, new_log):
    entries = [*founded("a"), *((REGULAR + b"x", index, 1) for index in range(3, 5000))]
    harness = Harness(loop, new_log(entries))
    harness.node.start()
    harness.writer.complete()
    closing = begun(loop, harness.node.close())
    assert not closing.done()
    loop.run()
    result(closing)
    assert harness.store.at == (5000, 2)
    assert harness.told == []


def test_close_of_an_idle_or_failed_member_returns(loop, new_log):
    idle = Harness(loop, new_log()).started()
    result(begun(loop, idle.node.close()))
    result(begun(loop, idle.node.close()))
    assert idle.told == ["lost"]
    never_started = Harness(loop, new_log(), is_formed=False)
    result(begun(loop, never_started.node.close()))
    assert never_started.told == []
    failed = Harness(loop, new_log()).started()
    failed.propose(b"x")
    failed.node.fail(OSError("gone"))
    result(begun(loop, failed.node.close()))
    assert failed.told == ["lost", (b"x", Unknown()), ("fatal", "gone")]


def test_write_failure_during_close_is_reported_and_close_returns(harness):
    harness.started()
    harness.propose(b"x")
    closing = begun(harness.loop, harness.node.close())
    harness.node.fail(OSError("gone"))
    result(closing)
    assert harness.told == ["lost", (b"x", Unknown()), ("fatal", "gone")]


def test_trim_keeps_only_what_the_store_has_not_persisted(harness):
    harness.started()
    for number in range(20):
        harness.propose(b"%d" % number)
        harness.sync()
    harness.node.trim(10)
    assert (harness.log[0][1], harness.log[-1][1]) == (10, 23)
    harness.node.trim(23)
    assert [index for _, index, _ in harness.log[:]] == [22, 23]
    harness.propose(b"after")
    harness.sync()
    assert harness.told[-1] == (b"after", Applied(b"after"))


def test_node_that_belongs_to_a_cluster_cannot_form_another(loop, new_log):
    harness = Harness(loop, new_log())
    assert not harness.node.is_new
    with pytest.raises(AssertionError):
        harness.node.form(Configuration.of(GENESIS, [harness.me]))
    with pytest.raises(AssertionError):
        Harness(loop, new_log(founded("a")), is_formed=True)


def test_newly_formed_cluster_survives_an_immediate_crash(loop, new_log):
    first = Harness(loop, new_log())
    first.sync()
    assert first.log[:2] == founded("a")
    again = Harness(loop, new_log(first.log[:2])).started()
    assert (again.node.configuration.node_ids, again.store.config) == (("a",), config_entry(2, "a")[0][1:])


def test_node_without_a_configuration_starts_no_election(loop, new_log):
    harness = Harness(loop, new_log(), is_formed=False)
    harness.node.start()
    harness.sync()
    loop.move(3600)
    assert (harness.node.role, harness.node.term, harness.node.is_new, harness.told) == (Role.FOLLOWER, 0, True, [])


@pytest.mark.parametrize("seed", range(25))
def test_crashes_lose_nothing_acked_and_apply_nothing_twice(loop, new_log, seed):
    chance = random.Random(seed)
    acked, sent = [], 0
    log, store = new_log(), Store()
    for _ in range(8):
        harness = Harness(loop, log, store)
        harness.node.start()
        for _ in range(chance.randrange(30)):
            if chance.random() < 0.5 and harness.writer.groups:
                harness.writer.complete()
            if harness.node.is_serving:
                harness.propose(b"%d" % sent)
                sent += 1
            if chance.random() < 0.1:
                harness.node.trim(chance.randint(0, store.at[0]))
        outcomes = [told for told in harness.told if told[0] != "leading"]
        assert all(outcome == Applied(data) for data, outcome in outcomes)
        acked += [data for data, _ in outcomes]

        end = chance.randint(log.durable_index, log[-1][1])
        survived = [entry for entry in log[:] if entry[1] <= end]
        oldest = max(0, survived[0][1] - 1 if survived else 0)
        kept = chance.randint(min(oldest, store.at[0]), store.at[0])
        terms = {index: term for _, index, term in log[:]}
        log, store = new_log(survived), store.restored(kept, terms.get(kept, 0))
    final = Harness(loop, log, store).started()
    data = [value for _, value in final.store.applied]
    assert len(data) == len(set(data))
    assert [value for value in data if value in set(acked)] == acked


def test_runs_on_an_asyncio_loop_with_a_journal_in_memory(new_log):

    async def scenario():
        leading, done = asyncio.Event(), asyncio.Event()
        told = []

        def applied(outcome):
            told.append(outcome)
            if len(told) == 3:
                done.set()

        node = RaftNode(
            member=member("a"),
            log=MemoryLog(new_log()),
            writer=MemoryWriter(),
            state_machine=Store(),
            events=node_events(leading=lambda term: leading.set(), lost=leading.clear, fatal=told.append),
            claim_space=lambda _size: True,
            is_diverged=False,
        )
        node.form(Configuration.of(GENESIS, [member("a")]))
        node.start()
        await asyncio.wait_for(leading.wait(), 5)
        for data in (b"x", b"y", b"z"):
            node.propose([data], applied)
        assert told == []
        await asyncio.wait_for(done.wait(), 5)
        assert told == [Applied(b"x"), Applied(b"y"), Applied(b"z")]
        await asyncio.wait_for(node.close(), 5)
        assert not leading.is_set()

    asyncio.run(scenario())
