"""Covers raft/node/node.py: several nodes over real links, with an event loop and disks that the test controls."""

import pytest

from raft.engine import NO_OP, Role, Timing
from raft.errors import NotLeaderError, RecoveryError
from raft.journal.log import BASE_COMMAND, Log
from raft.journal.trailing import TrailingBounds
from raft.membership import Configuration
from raft.messages import AppendResponse, CatchUpRequest
from raft.node.proposals import Applied, Unknown
from raft.node.statistics import PeerStatistics
from raft.peers.frame import FrameKind, decode_frame
from raft.peers.links import SILENCE_S
from raft.peers.wire import decode
from tests.unit.raft.nodes import Nodes
from tests.unit.raft.replicas import GENESIS, Store, entries, founded, member

TIMING = Timing()
LEASE_AND_TIMER_S = TIMING.lease_s + 0.01


def all_data(nodes):
    """Check that all nodes have applied the same data, and return it."""
    found = [machine.data for machine in nodes.machines.values()]
    assert found == found[:1] * len(found)
    return found[0]


class TestReplication:
    def test_proposals_are_applied_everywhere_once_and_in_order(self, three):
        leader = three.leader()
        leader.propose("x", "y")
        three.move(0.5)
        leader.propose("z")
        three.move(0.5)
        assert all_data(three) == ["x", "y", "z"]
        assert leader.told[1:] == [(text, Applied(text.encode())) for text in "xyz"]

    def test_commit_does_not_wait_for_the_leaders_disk(self, three):
        leader = three.leader()
        leader.disk.is_held = True
        leader.propose("x")
        three.move(0.01)
        assert leader.data == ["x"]
        assert leader.node.statistics().durable_index == leader.node.last_applied - 1
        leader.disk.release()
        three.move(0.01)
        assert leader.node.statistics().durable_index == leader.node.last_applied

    def test_nothing_is_committed_without_a_follower(self, three):
        leader = three.leader()
        three.cut(leader.me.node_id)
        leader.propose("x")
        three.move(0.2)
        assert (leader.data, leader.told[1:]) == ([], [])
        three.heal()
        three.move(1)
        assert all_data(three) == ["x"]

    def test_follower_refuses_a_proposal_and_names_the_leader(self, three):
        leader = three.leader()
        for follower in three.followers(leader):
            with pytest.raises(NotLeaderError) as raised:
                follower.propose("x")
            assert raised.value.leader_id == leader.me.node_id
            assert follower.node.leader == leader.me

    def test_idle_cluster_ticks_only_for_heartbeats_and_hellos(self, three):
        leader = three.leader()
        before = {name: machine.node.statistics().ticks for name, machine in three.machines.items()}
        three.move(10)
        for name, machine in three.machines.items():
            assert machine.node.statistics().ticks - before[name] < 10 * 5 / TIMING.heartbeat_s
        assert three.leader() is leader

    def test_only_the_leaders_statistics_list_the_peers(self, three):
        leader = three.leader()
        leader.propose("x")
        three.move(0.5)
        statistics = leader.node.statistics()
        assert statistics.members == ("a", "b", "c")
        assert statistics.peers == tuple(
            PeerStatistics(machine.me.node_id, True, 4, 5, 0) for machine in three.followers(leader)
        )
        follower = three.followers(leader)[0]
        assert follower.node.statistics().peers == ()
        assert follower.node.statistics().leader_id == leader.me.node_id


class TestLosingLeadership:
    def test_lost_leadership_is_reported_before_unknown_outcomes(self, three):
        leader = three.leader()
        three.cut(leader.me.node_id)
        leader.propose("x", "y")
        three.until(lambda: not leader.node.is_serving)
        assert leader.told[1:] == ["held", "lost", ("x", Unknown()), ("y", Unknown())]
        with pytest.raises(NotLeaderError):
            leader.propose("z")

    def test_proposal_with_an_unknown_outcome_may_still_be_committed(self, three):
        leader = three.leader()
        for follower in three.followers(leader):
            three.cuts.add((follower.me.node_id, leader.me.node_id))
        leader.propose("x")
        three.move(0.01)
        three.cut(leader.me.node_id)
        leader.propose("lost")
        other = three.leader(among=[machine.me.node_id for machine in three.followers(leader)])
        other.propose("y")
        three.move(1)
        three.heal()
        three.move(3)
        assert all_data(three) == ["x", "y"]
        assert leader.told[-2:] == [("x", Unknown()), ("lost", Unknown())]

    def test_new_leader_serves_only_after_its_no_op_is_applied(self, three):
        old = three.leader()
        old.propose(*map(str, range(20)))
        three.cut(old.me.node_id)
        three.stop(old.me.node_id)
        new = three.leader()
        assert new.told == [("leading", 2)]
        assert new.node.last_applied == new.node.statistics().last_index

    def test_close_reports_lost_leadership_once(self, three):
        leader = three.leader()
        three.loop.run_task(leader.node.close(), within_s=0)
        assert leader.told[1:] == ["lost"]
        three.running.remove(leader)
        three.move(3)
        assert leader.told[1:] == ["lost"]
        assert not leader.node.is_confirmed


class TestLease:
    """B401: a leader suspends its output while its lease has lapsed."""

    def test_lease_holds_while_a_quorum_replies(self, three):
        leader = three.leader()
        three.cut(three.followers(leader)[0].me.node_id)
        for _ in range(100):
            three.move(0.05)
            assert leader.node.is_confirmed
        assert leader.told == [("leading", leader.node.term)]

    def test_isolated_leader_suspends_before_another_can_be_elected(self, three):
        leader = three.leader()
        three.cut(leader.me.node_id)
        end = three.loop.time() + LEASE_AND_TIMER_S
        while leader.node.is_confirmed:
            assert not any(machine.node.is_serving for machine in three.followers(leader))
            three.move(0.002)
        assert leader.told[1:] == ["held"]
        assert leader.node.statistics().is_suspended
        assert three.loop.time() <= end

    def test_leader_resumes_after_a_short_partition(self, loop):
        patient = Timing(election_min_s=3.0, election_max_s=5.0, lease_s=0.5, quorum_silence_s=2.0)
        nodes = Nodes(loop, "abc", timing=patient)
        leader = nodes.leader()
        nodes.move(1)
        nodes.cut(leader.me.node_id)
        leader.propose("x")
        nodes.until(lambda: not leader.node.is_confirmed)
        nodes.heal()
        nodes.move(0.5)
        assert leader.told[1:] == ["held", ("x", Applied(b"x")), "released"] or leader.told[1:] == [
            "held",
            "released",
            ("x", Applied(b"x")),
        ]
        assert leader.node.is_confirmed

    @pytest.mark.slow
    def test_at_most_one_node_serves_with_a_lease_under_partitions(self, loop):
        nodes = Nodes(loop, "abcde")
        nodes.leader()
        for cut in ("a", "b", "ab", "c", "de", "ad", "ce"):
            for name in cut:
                nodes.cut(name, *(set("abcde") - set(cut)))
            for _ in range(60):
                nodes.move(0.05)
                sure = [m for m in nodes.machines.values() if m.node.is_serving and m.node.is_confirmed]
                assert len(sure) <= 1
            nodes.heal()
            nodes.move(2.5)
        assert nodes.leader()

    def test_suspension_is_reported_once(self, three):
        leader = three.leader()
        three.cut(leader.me.node_id)
        three.move(TIMING.quorum_silence_s - 0.2)
        assert leader.told[1:] == ["held"]

    def test_slow_follower_disk_does_not_end_the_lease(self, three):
        leader = three.leader()
        other, cut = three.followers(leader)
        three.cut(cut.me.node_id)
        other.disk.is_held = True
        leader.propose("x")
        three.move(1.5)
        assert leader.told == [("leading", leader.node.term)]
        assert leader.node.is_confirmed
        assert leader.data == []
        other.disk.release()
        three.move(0.5)
        assert leader.data == ["x"]

    def test_slow_leader_disk_does_not_end_the_lease(self, three):
        leader = three.leader()
        leader.disk.is_held = True
        leader.propose("x")
        three.move(1.5)
        assert leader.node.is_confirmed
        assert leader.data == ["x"]

    def test_single_leader_loses_its_lease_when_an_added_member_does_not_reply(self, loop):
        nodes = Nodes(loop, "ab", of="a")
        leader = nodes.leader()
        nodes["b"].node.set_hello_targets(["a"])
        nodes.move(1)
        leader.node.admit(member("b"), lambda refusal: None)
        nodes.until(lambda: leader.names == "ab")
        nodes.cut("b")
        nodes.move(TIMING.lease_s + 0.3)
        assert not leader.node.is_confirmed


class TestJournalAndSnapshots:
    def lagging(self, loop, *, tail=5, hold_bytes=10**9):
        """Return three nodes that keep `tail` entries, their leader, and a follower that missed 40 entries."""
        nodes = Nodes(loop, "abc", trailing=TrailingBounds(tail, 10**9, hold_bytes))
        leader = nodes.leader()
        lagging = nodes.followers(leader)[0]
        nodes.cut(lagging.me.node_id)
        for number in range(40):
            leader.propose(str(number))
            nodes.move(0.02)
        return nodes, leader, lagging

    @pytest.mark.spec("O419")
    def test_short_absence_needs_no_snapshot(self, loop):
        nodes, leader, lagging = self.lagging(loop, tail=41)
        leader.node.trim(leader.node.last_applied)
        assert leader.log[0][1] == 3
        nodes.heal()
        nodes.move(5)
        assert lagging.data == leader.data
        assert lagging.snapshots.installed == []

    def test_member_that_needs_trimmed_entries_gets_a_snapshot(self, loop):
        nodes, leader, lagging = self.lagging(loop)
        leader.node.trim(leader.node.last_applied)
        assert leader.log[0][1] > 10
        nodes.heal()
        nodes.move(5)
        assert lagging.snapshots.installed == [leader.node.last_applied]
        assert lagging.data == leader.data
        leader.propose("next")
        nodes.move(1)
        assert lagging.data[-1] == "next"
        assert lagging.store.config == leader.store.config

    def test_entries_after_a_snapshot_are_kept_while_it_is_fetched(self, loop):
        """If the leader trimmed those entries, the member would need another snapshot right after the first."""
        nodes, leader, _ = self.lagging(loop)
        leader.node.trim(leader.node.last_applied)
        base = leader.node.last_applied
        nodes.heal()
        nodes.until(lambda: leader.snapshots.made == 1)
        for number in range(40):
            leader.propose(f"more{number}")
            nodes.move(0.02)
        leader.node.trim(leader.node.last_applied)
        assert leader.log[0][1] <= base

    @pytest.mark.spec("O981")
    @pytest.mark.parametrize("is_connected", [True, False])
    def test_entries_are_kept_while_a_connected_member_loads_its_snapshot(self, loop, is_connected):
        nodes, leader, lagging = self.lagging(loop)
        leader.node.trim(base := leader.node.last_applied)
        loading, prepare = [], lagging.snapshots.prepare
        lagging.snapshots.prepare = lambda *arguments: loading.append(arguments)
        nodes.heal()
        nodes.until(lambda: loading)
        if not is_connected:
            nodes.cut(lagging.me.node_id)
        for number in range(20):
            leader.propose(f"more{number}")
            nodes.move(2)
            leader.node.trim(leader.node.last_applied)
        assert (leader.log.first_index <= base) == is_connected
        prepare(*loading[0])
        nodes.move(1)
        leader.node.trim(leader.node.last_applied)
        assert leader.log.first_index > base
        assert (lagging.data == leader.data) == is_connected

    @pytest.mark.spec("O980")
    @pytest.mark.parametrize("is_current", [True, False])
    def test_only_a_call_for_the_current_leadership_is_served(self, loop, is_current):
        """The member has not checked the history of any other."""
        _, leader, lagging = self.lagging(loop)
        served = []
        leader.node._exchange.handle = lambda _member, message: served.append(message)
        leader.node.on_message(lagging.me, CatchUpRequest(1, 1, leader.node.leadership + (not is_current), b"call"))
        assert bool(served) == is_current

    def test_entries_kept_for_a_snapshot_transfer_are_bounded(self, loop):
        """A follower that never finishes fetching its snapshot must not fill the leader's memory with log entries."""
        nodes, leader, lagging = self.lagging(loop, hold_bytes=3000)
        leader.node.trim(leader.node.last_applied)
        base = leader.node.last_applied
        nodes.heal()
        nodes.until(lambda: leader.snapshots.made == 1)
        nodes.cut(lagging.me.node_id)
        for number in range(40):
            leader.propose(f"more{number}")
            nodes.move(0.02)
        assert leader.log.bytes_in_memory > 3000
        leader.node.trim(leader.node.last_applied)
        assert leader.log[0][1] > base

    def without_store(self, loop, *, leaders_snapshot_ends=None):
        """Restart a follower without its store, and with a journal that begins at entry 20."""
        nodes = Nodes(loop, "abc", trailing=TrailingBounds(0, 0))
        leader = nodes.leader()
        for number in range(30):
            leader.propose(str(number))
            nodes.move(1.5 * TIMING.heartbeat_s)  # each is applied alone, so the log can be trimmed at any index
        nodes.move(0.5)
        victim = nodes.followers(leader)[0]
        victim.node.trim(20)
        name, journal, vote = victim.me.node_id, victim.log[:], victim.log.getVotedForNodeId()
        assert journal[0][1] == 20
        nodes.stop(name)
        nodes.move(1)
        if leaders_snapshot_ends is not None:
            leader.snapshots.store = leader.store.restored(leaders_snapshot_ends, 1)
        back = nodes.start(name, Log(journal, term=leader.node.term, voted_for=vote), Store())
        assert back.log[:] == journal
        return nodes, leader, back, journal

    def test_node_that_lost_its_store_fetches_a_snapshot_and_keeps_its_journal(self, loop):
        nodes, leader, back, journal = self.without_store(loop)
        nodes.move(4)
        assert back.data == leader.data
        assert back.snapshots.installed == [leader.node.last_applied]
        assert back.log[: len(journal)] == journal
        assert back.failures == []

    @pytest.mark.slow
    @pytest.mark.parametrize("end", [18, 19])
    def test_snapshot_that_ends_before_the_journal_begins_is_not_installed(self, loop, end):
        nodes, leader, back, journal = self.without_store(loop, leaders_snapshot_ends=end)
        nodes.move(4)
        assert back.log[: len(journal)] == journal
        leader.snapshots.store = leader.store
        nodes.move(60)
        assert back.data == leader.data
        assert back.log[: len(journal)] == journal

    def test_node_that_lost_its_store_and_cannot_fetch_snapshots_does_not_start(self, loop):
        nodes = Nodes(loop, "abc")
        with pytest.raises(RecoveryError, match="begins with entry 20"):
            nodes.start("c", entries(20, 25, 1), Store(5, 1, "abc"), has_snapshots=False)

    def test_only_member_that_lost_its_store_does_not_start(self, loop):
        nodes = Nodes(loop, "a", of="a")
        nodes.stop("a")
        with pytest.raises(RecoveryError, match="begins with entry 20"):
            nodes.start("a", [*entries(20, 24, 1), (founded("a")[1][0], 25, 1)], Store(5, 1, "a"))

    def test_node_does_not_elect_itself_from_an_outdated_stores_configuration(self, loop):
        nodes = Nodes(loop, "a", of="a")
        nodes.stop("a")
        machine = nodes.start("a", entries(20, 25, 1), Store(5, 1, "a"))
        nodes.move(10)
        assert machine.node.role is Role.FOLLOWER
        assert machine.node.configuration is None

    def test_snapshot_is_requested_again_if_the_leader_could_not_create_one(self, loop):
        nodes, leader, lagging = self.lagging(loop)
        leader.snapshots.can_create = False
        leader.node.trim(leader.node.last_applied)
        nodes.heal()
        nodes.move(5)
        assert lagging.snapshots.installed == []
        leader.snapshots.can_create = True
        nodes.move(5)
        assert lagging.data == leader.data

    def test_snapshot_older_than_the_store_is_discarded(self, loop):
        nodes, leader, lagging = self.lagging(loop)
        ready, snapshots = [], lagging.snapshots
        leader.node.trim(leader.node.last_applied)
        nodes.heal()
        nodes.move(5)
        assert snapshots.installed == [leader.node.last_applied]

        class Old:
            index, term, configuration = 5, 1, b""

            def discard(self):
                ready.append("discarded")

        lagging.node._exchange._prepared(Old())
        assert (ready, snapshots.installed, lagging.data) == (["discarded"], [leader.node.last_applied], leader.data)


class TestDisk:
    @pytest.mark.spec("O522")
    def test_nothing_is_committed_before_a_follower_has_fsynced(self, three):
        leader = three.leader()
        for follower in three.followers(leader):
            follower.disk.is_held = True
        leader.propose("x")
        three.move(0.4)
        assert leader.data == []
        three.followers(leader)[0].disk.release()
        three.move(0.1)
        assert leader.data == ["x"]

    def test_replies_held_for_fsync_are_dropped_when_the_link_goes_down(self, three):
        leader = three.leader()
        follower = three.followers(leader)[0]
        follower.disk.is_held = True
        leader.propose("x")
        three.move(0.01)
        old_round = leader.node._replica.sender.find(follower.me).round
        follower.node.link_restarted()
        three.move(1)
        rounds, carry = [], three.carry

        def listen(source, to, data):
            frame = decode_frame(data)
            if (source, to, frame.header.kind) == (follower.me.node_id, leader.me.node_id, FrameKind.DATA):
                message = decode(frame.body)
                if isinstance(message, AppendResponse) and message.is_success:
                    rounds.append(message.round)
            carry(source, to, data)

        three.carry = listen
        follower.disk.release()
        three.move(0.5)
        assert min(rounds) > old_round
        assert follower.data == ["x"]

    def test_disk_failure_of_a_follower_stops_only_that_node(self, three):
        leader = three.leader()
        victim = three.followers(leader)[0]
        victim.node.fail(OSError("no space left on device"))
        assert [str(error) for error in victim.failures] == ["no space left on device"]
        three.move(SILENCE_S + 1)
        leader.propose("x")
        three.move(0.5)
        assert leader.data == ["x"]
        assert victim.data == []
        assert len(victim.told) == 1

    def test_apply_error_stops_the_node(self, three):
        leader = three.leader()
        victim = three.followers(leader)[0]
        victim.store.error = OSError("map is full")
        leader.propose("x")
        three.move(1)
        assert [str(error) for error in victim.failures] == ["map is full"]
        assert victim.data == []


class TestRestart:
    """These tests kill nodes and restart them with their journals."""

    def test_killed_member_rejoins_without_admission_or_a_snapshot(self, three):
        leader = three.leader()
        victim = three.followers(leader)[0]
        name = victim.me.node_id
        three.stop(name)
        leader.propose("x")
        three.move(1)
        back = three.start(name, victim.log[:], victim.store)
        three.move(3)
        assert back.data == ["x"]
        assert back.snapshots.installed == []

    def test_restart_of_the_whole_cluster_keeps_every_acknowledged_entry(self, loop):
        nodes = Nodes(loop, "abc")
        leader = nodes.leader()
        leader.propose("x", "y")
        nodes.move(1)
        logs = {name: machine.log for name, machine in nodes.machines.items()}
        for name in "abc":
            nodes.stop(name)
        for name in "abc":
            again = [*logs[name][:]]
            nodes.start(name, again, Store(), term=logs[name].getCurrentTerm())
        nodes.leader().propose("z")
        nodes.move(1)
        assert all_data(nodes) == ["x", "y", "z"]

    def test_three_new_nodes_form_a_cluster(self, loop):
        nodes = Nodes(loop, "abc", of="")
        for machine in nodes.machines.values():
            machine.node.set_hello_targets(list("abc"), 5)
        nodes.move(3)
        assert {machine.node.role for machine in nodes.machines.values()} == {Role.FOLLOWER}
        assert all(machine.node.is_new for machine in nodes.machines.values())
        peer_infos = nodes["a"].node.peer_infos()
        assert {(info.is_fresh, info.genesis, info.peers_digest) for info in peer_infos.values()} == {(True, b"", 5)}
        nodes["a"].node.form(Configuration.of(GENESIS, [member(name) for name in "abc"]))
        nodes.leader().propose("x")
        nodes.move(2)
        assert all_data(nodes) == ["x"]
        assert {machine.names for machine in nodes.machines.values()} == {"abc"}
        assert not any(machine.node.is_new for machine in nodes.machines.values())

    def test_node_of_a_separately_formed_cluster_is_ignored(self, loop):
        nodes = Nodes(loop, "abc")
        leader = nodes.leader()
        foreign = [(NO_OP, 1, 0), (founded("x")[1][0].replace(GENESIS, b"another genesis!"), 2, 0)]
        other = nodes.start("x", [*foreign, *entries(3, 50, 9)], Store(), term=9)
        other.node.set_hello_targets(list("abc"))
        nodes.move(5)
        assert nodes.leader(among="abc") is leader
        assert (leader.node.term, leader.names) == (1, "abc")
        assert leader.node.up_members() == [machine.me for machine in nodes.followers(leader) if machine is not other]

    def test_reconnect_of_the_transport_loses_no_entries(self, three):
        leader = three.leader()
        leader.propose("x")
        leader.node.link_restarted()
        leader.propose("y")
        three.move(5)
        assert all_data(three) == ["x", "y"]


def test_log_after_a_snapshot_installation_begins_with_placeholders(loop):
    nodes, leader, lagging = TestJournalAndSnapshots().lagging(loop)
    leader.node.trim(leader.node.last_applied)
    nodes.heal()
    nodes.move(5)
    assert [command for command, _, _ in lagging.log[:2]] == [BASE_COMMAND, BASE_COMMAND]
    assert lagging.log[1][1] == lagging.snapshots.installed[0]
