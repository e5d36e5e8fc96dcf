import logging

import pytest

from raft.membership import Configuration, Member
from raft.messages import TermNotice
from raft.peers.frame import NodeInfo
from raft.peers.links import SILENCE_S
from raft.peers.peers import UNREACHABLE_S, Network, Peers
from tests.unit.raft.nodes import WIRE_MAX_BYTES
from tests.unit.raft.replicas import GENESIS, configuration, member

OTHER_GENESIS = b"another beginning"[:16]


class Side:
    """One node's `Peers`, on a transport that delivers frames without delay."""

    max_bytes = WIRE_MAX_BYTES

    def __init__(self, sides, me, names="ab", *, genesis=GENESIS, level=0):
        self.sides, self.me = sides, me
        self.told, self.changes, self.now = [], 0, 100.0
        self.settings_digest = self.level_min = 0
        sides[me.node_id] = self
        self.peers = Peers(
            me,
            Network(
                cluster_id="c",
                secret=None,
                carrier=self,
                new_session=lambda: next(SESSIONS),
                settings_digest=lambda: self.settings_digest,
                release="1.2.3",
                feature_level=level,
                accepts_level=lambda announced: announced >= self.level_min,
                yields_settings=lambda: False,
                copies_messages=False,
            ),
            self,
            lambda: self.now,
        )
        if names is not None:
            self.configure(Configuration.of(genesis, map(member, names)))

    def configure(self, known, *, is_new=False, newcomers=()):
        self.peers.configure(known, is_new=is_new, newcomers=newcomers)

    def on_connected(self, other):
        self.told.append(("connected", other.node_id))

    def on_disconnected(self, other):
        self.told.append(("disconnected", other.node_id))

    def on_message(self, other, message):
        self.told.append((other.node_id, message))

    def on_link_changed(self):
        self.changes += 1

    def send(self, node_id, parts):
        data = b"".join(parts)
        if node_id in self.sides:
            QUEUE.append((node_id, data))

    def take(self):
        told, self.told = self.told, []
        return told


QUEUE = []
SESSIONS = iter(range(1, 10**9))


def run(sides, seconds=0.0):
    """Advance the time on all sides, and deliver their frames."""
    for _ in range(max(1, round(seconds / 0.25))):
        for side in list(sides.values()):
            side.now += 0.25 if seconds else 0.0
            side.peers.tick()
        while QUEUE:
            node_id, data = QUEUE.pop(0)
            if node_id in sides:
                sides[node_id].peers.receive(data)


@pytest.fixture
def sides():
    """Clear the frame queue, and return an empty mapping of nodes."""
    QUEUE.clear()
    return {}


def pair(sides, *, genesis=GENESIS):
    first, second = Side(sides, member("a")), Side(sides, member("b"), genesis=genesis)
    run(sides, 1)
    return first, second


def test_members_connect_and_exchange_messages(sides):
    first, second = pair(sides)
    assert first.take() == [("connected", "b")]
    assert first.peers.is_up(member("b"))
    assert not first.peers.is_up(Member("b", "f" * 32))
    assert first.peers.up_members() == [member("b")]
    second.peers.send(member("a"), TermNotice(3))
    run(sides)
    assert first.take() == [("b", TermNotice(3))]


def test_node_info_carries_the_genesis_freshness_and_peer_digest(sides):
    first, second = pair(sides)
    second.peers.set_hello_targets(["a"], 77)
    second.configure(configuration("ab"), is_new=False)
    run(sides, 0.5)
    info = first.peers.peer_infos()[member("b")]
    assert (info.genesis, info.is_fresh, info.peers_digest) == (GENESIS, False, 77)
    assert first.changes == 2


def test_joining_node_announces_its_peer_list_until_it_has_a_configuration(sides):
    """Nodes without a Raft configuration compare their peer lists to decide whether to form a new cluster.

    A node that a leader has accepted, but that has no configuration yet, must therefore keep announcing its original
    list.
    """
    first, second = Side(sides, member("a"), None), Side(sides, member("b"), None)
    for side in (first, second):
        side.peers.set_hello_targets(["a", "b"], 5)
        side.configure(None, is_new=True)
    run(sides, 1)
    second.peers.set_hello_targets(["a"], 0)
    second.configure(None, is_new=True)
    run(sides, 1)
    assert first.peers.peer_infos()[member("b")].peers_digest == 5


def test_changed_settings_digest_reaches_the_peers(sides):
    first, second = pair(sides)
    assert first.peers.peer_infos()[member("b")].settings_digest == 0
    second.settings_digest = 5
    run(sides, 0.5)
    assert first.peers.peer_infos()[member("b")].settings_digest == 5


def test_node_without_a_configuration_sends_hellos_to_its_peer_list(sides):
    first, second = Side(sides, member("a"), None), Side(sides, member("b"), None)
    for side in (first, second):
        side.peers.set_hello_targets(["a", "b"], 5)
        side.configure(None, is_new=True)
    run(sides, 1)
    assert first.peers.peer_infos() == {member("b"): NodeInfo(is_fresh=True, peers_digest=5, release="1.2.3")}


def test_node_that_is_being_added_gets_hellos(sides):
    first, second = Side(sides, member("a"), "a"), Side(sides, member("d"), None)
    run(sides, 1)
    assert first.peers.up_members() == []
    first.configure(configuration("a"), newcomers=["d"])
    run(sides, 1)
    assert first.peers.up_members() == [member("d")]
    assert second.peers.up_members() == [member("a")]


def test_nodes_of_separately_formed_clusters_never_connect(sides, caplog):
    with caplog.at_level(logging.ERROR, logger="raft.peers.peers"):
        first, second = pair(sides, genesis=OTHER_GENESIS)
        second.peers.send(member("a"), TermNotice(99))
        run(sides, 3)
    assert not first.peers.is_up(member("b"))
    assert first.peers.up_members() == []
    assert not [told for told in first.take() if told[0] == "b"]
    assert [record.message for record in caplog.records if "separately formed" in record.message] != []
    assert len([record for record in caplog.records if '"b": it belongs' in record.message]) == 1
    assert member("b") in first.peers.peer_infos()


def test_node_disconnects_from_other_clusters_once_it_has_a_configuration(sides):
    first, second = Side(sides, member("a"), None), Side(sides, member("b"), "b", genesis=OTHER_GENESIS)
    first.peers.set_hello_targets(["b"], 0)
    first.configure(None, is_new=True)
    run(sides, 1)
    assert first.peers.is_up(member("b"))
    first.configure(configuration("a"))
    assert not first.peers.is_up(member("b"))
    second.configure(configuration("ab"))
    run(sides, 1)
    assert first.peers.is_up(member("b"))


def test_link_goes_down_after_silence_and_up_with_the_next_frame(sides):
    first, second = pair(sides)
    first.take()
    del sides["b"]
    run(sides, SILENCE_S + 0.5)
    assert first.take() == [("disconnected", "b")]
    second.now = first.now
    sides["b"] = second
    run(sides, 2)
    assert ("connected", "b") in first.take()


def test_lost_message_is_reported_as_a_reconnect_of_the_peer(sides):
    """The notification makes a leader check that follower's log position at once."""
    first, second = pair(sides)
    first.take()
    second.peers.send(member("a"), TermNotice(1))
    QUEUE.clear()
    second.peers.send(member("a"), TermNotice(2))
    run(sides)
    assert first.take() == [("connected", "b"), ("b", TermNotice(2))]


def test_reconnect_of_the_transport_restarts_all_links(sides):
    first, _ = pair(sides)
    first.take()
    first.peers.restart()
    assert first.take() == [("disconnected", "b")]
    run(sides, 1)
    assert first.take() == [("connected", "b")]


@pytest.mark.spec("O415")
def test_member_that_is_unreachable_for_10_s_is_logged_once(sides, caplog):
    first, second = pair(sides)
    del sides["b"]
    with caplog.at_level(logging.INFO, logger="raft.peers.peers"):
        run(sides, UNREACHABLE_S + SILENCE_S - 1)
        assert caplog.messages == []
        run(sides, 30)
        assert caplog.messages == ['node "b" cannot be reached for 10 seconds']
        second.now = first.now
        sides["b"] = second
        run(sides, 2)
        assert caplog.messages[1:] == ['node "b" can be reached again']
        run(sides, 30)
        assert len(caplog.messages) == 2


def test_removed_member_is_not_logged_as_unreachable(sides, caplog):
    first, _ = pair(sides)
    del sides["b"]
    run(sides, 5)
    first.configure(configuration("a"))
    with caplog.at_level(logging.INFO, logger="raft.peers.peers"):
        run(sides, 30)
    assert caplog.messages == []


def test_next_deadline_is_within_the_silence_timeout(sides):
    first, _ = pair(sides)
    assert first.now < first.peers.next_deadline() <= first.now + SILENCE_S


@pytest.mark.spec("O690")
def test_feature_levels_come_from_connected_members_and_joining_nodes(sides):
    first = Side(sides, member("a"), "abc")
    Side(sides, member("b"), "abc", level=3)
    Side(sides, member("d"), "a", level=4)
    Side(sides, member("e"), "a", level=5, genesis=OTHER_GENESIS)
    run(sides, 1)
    assert first.peers.feature_levels() == {member("b"): 3, member("c"): 0, member("d"): 4}
    del sides["b"]
    run(sides, SILENCE_S + 1)
    assert first.peers.feature_levels()[member("b")] == 0


@pytest.mark.spec("O694")
def test_node_below_the_used_feature_level_is_ignored_until_it_is_upgraded(sides, caplog):
    first = Side(sides, member("a"), level=3)
    first.level_min = 3
    for level, is_accepted in ((3, True), (0, False), (3, True)):
        second = Side(sides, member("b"), level=level)
        run(sides, 1)
        first.peers.send(member("b"), TermNotice(1))
        second.peers.send(member("a"), TermNotice(2))
        run(sides)
        assert first.peers.is_up(member("b")) is is_accepted
        assert (("a", TermNotice(1)) in second.take()) is is_accepted
        assert (("b", TermNotice(2)) in first.take()) is is_accepted
    assert caplog.text.count('ignoring node "b": it lacks a feature level') == 1
