"""Covers raft/peers/links.py: link state, notifications, and the handling of invalid frames."""

import dataclasses
import logging

import pytest

from raft.journal.log import LogEntry
from raft.membership import Member
from raft.messages import AppendEntries, CatchUpReply, TermNotice
from raft.peers.frame import (
    FRAGMENT_MIN_BYTES,
    FrameKind,
    NodeInfo,
    decode_frame,
    derive_key,
    encode_info,
)
from raft.peers.links import HELLO_S, SILENCE_S
from tests.unit.raft.peers.network import NO_INFO, Network

INFO = NodeInfo(genesis=bytes(16), is_fresh=True, peers_digest=7, release="1.2.3")
KEY = derive_key(b"secret", "orders")


@pytest.fixture
def network():
    return Network()


def append(*sizes: int) -> AppendEntries:
    entries: list[LogEntry] = [LogEntry(b"\0" + bytes([at]) * (size - 1), 11 + at, 3) for at, size in enumerate(sizes)]
    return AppendEntries(3, 10, 10, 2, 7, entries)


def dropped(node) -> dict[str, int]:
    return dict(node.links._drops.counts)


def sent_frames(node) -> int:
    (peer,) = node.links._peers.values()
    return peer.session.sequence_out


# ---- up and down


def test_link_comes_up_without_waiting_for_a_timer(network):
    one, two = network.node("n1"), network.node("n2")
    one.links.set_info(INFO)
    one.links.set_targets(["n2"])
    network.deliver()
    assert one.take_told() == [("up", two.member, NO_INFO)]
    assert two.take_told() == [("up", one.member, INFO)]
    assert one.links.up_members() == [two.member]
    assert two.links.is_up(one.member)
    sent = [sent_frames(node) for node in (one, two)]
    assert sent == [2, 1]


def test_simultaneous_hellos_are_answered_only_once(network):
    one, two = network.pair()
    assert [sent_frames(node) for node in (one, two)] == [2, 2]


def test_link_is_up_only_if_both_directions_work(network):
    one, two = network.node("n1"), network.node("n2")
    one.links.set_targets(["n2"])
    two.links.set_targets(["n1"])
    network.run(5.0, lose=lambda node_id, data: node_id == "n2")
    assert one.told == two.told == []
    network.run(1.0)
    assert one.take_told() == [("up", two.member, NO_INFO)]
    assert two.take_told() == [("up", one.member, NO_INFO)]


def test_link_goes_down_once_at_the_silence_deadline(network):
    one, two = network.pair()
    began = network.now
    two.is_connected = False
    network.run(SILENCE_S - 0.001)
    assert one.links.is_up(two.member)
    network.run(0.001)
    assert one.take_told() == [("down", two.member, f"no response for {SILENCE_S} s")]
    assert one.links.up_members() == []
    assert network.now == pytest.approx(began + SILENCE_S)
    network.run(SILENCE_S)
    assert one.told == []


def test_data_keeps_a_link_up_without_hellos(network):
    one, two = network.pair()
    for term in range(12):
        two.notify(one, term)
        one.notify(two, term)
        network.run(HELLO_S, lose=lambda node_id, data: decode_frame(data).header.kind is FrameKind.HELLO)
    assert one.links.is_up(two.member)


def test_hellos_keep_an_idle_link_up(network):
    one, two = network.pair()
    network.run(10 * SILENCE_S)
    assert one.told == two.told == []


def test_one_way_partition_takes_the_link_down_on_both_sides(network):
    one, two = network.pair()
    network.run(SILENCE_S + HELLO_S, lose=lambda node_id, data: node_id == "n2")
    assert two.take_told() == [("down", one.member, f"no response for {SILENCE_S} s")]
    assert one.take_told() == [("down", two.member, "the node is not receiving our frames")]
    network.run(HELLO_S)
    assert two.take_told() == [("up", one.member, NO_INFO)]
    assert one.take_told() == [("up", two.member, NO_INFO)]


def test_restored_link_does_not_also_report_lost_messages(network):
    """The notification that the link to a peer is up already implies that messages may have been lost."""
    one, two = network.pair()
    two.notify(one, 1)
    network.run(2 * SILENCE_S, lose=lambda node_id, data: True)
    network.run(HELLO_S)
    assert [event[0] for event in one.take_told()] == ["down", "up"]
    two.notify(one, 2)
    network.deliver()
    assert one.take_told() == [("message", two.member, TermNotice(2))]


def test_reconnect_restarts_the_link_on_both_sides(network):
    one, two = network.pair()
    before = one.links._session
    one.links.restart()
    assert one.take_told() == [("down", two.member, "the connection to NATS was lost or re-established")]
    assert not one.links.is_up(two.member)
    assert one.links._session > before
    hello = decode_frame(network.frames[0][1]).header
    assert (hello.source_session, hello.destination_session) == (one.links._session, 0)
    network.deliver()
    assert one.take_told() == [("up", two.member, NO_INFO)]
    assert two.take_told() == [("down", one.member, "the node started a new session"), ("up", one.member, NO_INFO)]


def test_restarted_process_is_a_new_session_of_the_same_member(network):
    one, two = network.pair()
    network.nodes.remove(two)
    again = network.node("n2")
    again.links.set_targets(["n1"])
    network.deliver()
    assert one.take_told() == [("down", two.member, "the node started a new session"), ("up", two.member, NO_INFO)]
    assert again.take_told() == [("up", one.member, NO_INFO)]
    assert dropped(one) == {}


def test_node_with_a_new_incarnation_replaces_the_old_member(network):
    one, two = network.pair()
    network.nodes.remove(two)
    reborn = network.node("n2", incarnation="f" * 32)
    reborn.links.set_targets(["n1"])
    network.deliver()
    assert one.take_told() == [("down", two.member, "the node has a new incarnation"), ("up", reborn.member, NO_INFO)]
    assert one.links.up_members() == [reborn.member]
    assert (one.links.is_up(two.member), one.links.peer_info(two.member)) == (False, None)
    one.notify(two, 1)
    assert network.frames == []
    assert dropped(one) == {"unreachable": 1}


def test_session_numbers_increase_even_if_the_clock_was_set_back(network):
    one, two = network.pair()
    one.sessions = iter([5])
    before = one.links._session
    one.links.restart()
    assert one.links._session == before + 1
    network.deliver()
    assert two.links.is_up(one.member)


def test_process_restarted_with_a_lower_session_number_comes_up(network):
    one, two = network.pair()
    network.nodes.remove(two)
    again = network.node("n2", session=5)
    again.links.set_targets(["n1"])
    network.run(3 * HELLO_S)
    assert one.links.is_up(again.member)
    assert again.links.is_up(one.member)


# ---- targets, info


def test_node_that_is_not_a_target_gets_hellos_only_while_it_sends_them(network):
    one, two = network.node("n1"), network.node("n2")
    two.links.set_targets(["n1"])
    network.run(2 * SILENCE_S)
    assert one.links.is_up(two.member)
    assert two.links.is_up(one.member)
    network.nodes.remove(two)
    network.run(SILENCE_S)
    assert not one.links.is_up(two.member)
    sent = sent_frames(one)
    network.run(2 * SILENCE_S)
    assert sent_frames(one) == sent


def test_former_target_stays_up_while_it_sends_hellos(network):
    one, two = network.pair()
    one.links.set_targets(["n2", "n3"])
    assert sorted(one.links._peers) == ["n2", "n3"]
    one.links.set_targets([])
    network.run(2 * SILENCE_S)
    assert one.links.is_up(two.member)
    assert sorted(one.links._peers) == ["n2"]


def test_link_comes_up_after_a_peer_is_removed_and_added_again(network):
    """Frames to that peer must continue their sequence numbers, or it would drop them as duplicates."""
    one, two = network.node("n1"), network.node("n2")
    network.lose = lambda node_id, _data: node_id == "n1"
    two.links.set_targets(["n1"])
    one.links.set_targets(["n2"])
    network.run(4 * HELLO_S)
    network.lose = lambda _node_id, _data: False
    one.links.set_targets([])
    one.links.set_targets(["n2"])
    network.run(2 * HELLO_S)
    assert one.links.is_up(two.member)
    assert two.links.is_up(one.member)


def test_targets_get_hellos_even_if_they_do_not_reply(network):
    one = network.node("n1")
    one.links.set_targets(["n3", "n2"])
    assert [node_id for node_id, _ in network.frames] == ["n2", "n3"]
    one.links.set_targets(["n2", "n3", "n4"])
    assert [node_id for node_id, _ in network.frames[2:]] == ["n4"]
    network.frames.clear()
    for _ in range(3):
        network.now = one.links.next_deadline()
        one.links.tick()
        assert [node_id for node_id, _ in network.frames] == ["n2", "n3", "n4", "n1"]
        network.frames.clear()
        assert one.links.next_deadline() == network.now + HELLO_S
        one.links.tick()
        assert network.frames == []


def test_changed_node_info_is_sent_at_once_and_reported_once(network):
    one, two = network.pair()
    one.links.set_info(INFO)
    network.deliver()
    assert two.take_told() == [("info", one.member, INFO)]
    assert two.links.peer_info(one.member) == INFO
    one.links.set_info(dataclasses.replace(INFO))
    assert network.frames == []
    network.run(SILENCE_S)
    assert two.told == []


def test_node_info_is_unavailable_while_the_link_is_down(network):
    one, two = network.pair()
    two.is_connected = False
    network.run(SILENCE_S)
    assert one.links.peer_info(two.member) is None
    assert one.links.peer_info(Member("n9", "9" * 32)) is None


def test_callbacks_may_send_messages_and_set_targets_and_info(network):
    one, two = network.node("n1"), network.node("n2")
    one.reactions = {
        "up": lambda member, info: one.links.send(member, TermNotice(1)),
        "message": lambda member, message: one.links.send(member, TermNotice(message.term + 1)),
        "gap": lambda member: one.links.set_info(INFO),
        "down": lambda member, reason: one.links.set_targets([]),
        "info": lambda member, info: one.links.set_targets(["n2", "n3", "n4"]),
    }
    one.links.set_targets(["n2"])
    network.deliver()
    assert two.terms() == [1]
    two.notify(one, 5)
    network.frames.clear()
    two.notify(one, 7)
    network.deliver()
    assert two.terms() == [1, 8]
    assert two.links.peer_info(one.member) == INFO
    two.links.set_info(INFO)
    network.deliver()
    assert sorted(one.links._peers) == ["n2", "n3", "n4"]
    network.nodes.remove(two)
    network.run(SILENCE_S)
    assert sorted(one.links._peers) == ["n2"]


# ---- messages


def test_messages_arrive_in_order(network):
    one, two = network.pair()
    one.notify(two, 1, 2, 3)
    one.links.send(two.member, append(20, 30))
    network.deliver()
    assert two.terms()[:3] == [1, 2, 3]
    assert two.told[-1] == ("message", one.member, append(20, 30))
    assert one.told == []


def test_messages_to_a_member_that_is_not_up_are_dropped_and_counted(network):
    one, two = network.pair()
    for member in (Member("n9", "9" * 32), Member("n2", "f" * 32), Member("n2", "")):
        one.links.send(member, TermNotice(1))
    two.is_connected = False
    network.run(SILENCE_S)
    network.frames.clear()
    one.notify(two, 1)
    assert network.frames == []
    assert dropped(one) == {"unreachable": 4}


@pytest.mark.parametrize("secret", [None, b"secret"])
@pytest.mark.parametrize("size", [1, 3000, 100_000])
def test_large_message_is_fragmented_to_fit_the_transport(network, secret, size):
    one, two = network.pair(secret=secret)
    one.max_bytes = 1000
    one.notify(two, 1)
    one.links.send(two.member, append(size, 5))
    one.notify(two, 2)
    assert max(len(data) for _, data in network.frames) <= 1000
    network.deliver()
    assert [event[2] for event in two.take_told()] == [TermNotice(1), append(size, 5), TermNotice(2)]


def test_copied_messages_travel_in_frames_that_a_slow_network_delivers_in_time(network):
    one, two = network.pair()
    one.max_bytes = 2**23
    one.links.send(two.member, reply := CatchUpReply(1, 0, bytes(1_000_000)))
    assert len(network.frames) == 4
    network.deliver()
    assert [event[2] for event in two.take_told()] == [reply]


def test_transports_size_limit_may_change_after_a_reconnect(network):
    one, two = network.pair()
    counts = []
    for limit in (1000, 50_000, 1_000_000):
        one.max_bytes = limit
        one.links.send(two.member, append(100_000))
        counts.append(len(network.frames))
        network.deliver()
    assert counts[0] > counts[1] > counts[2] == 1
    assert len(two.take_told()) == 3


def test_transport_too_small_for_a_hello_logs_an_error(network, caplog):
    one, two = network.pair()
    one.max_bytes = 300
    one.notify(two, 1)
    network.run(SILENCE_S + HELLO_S)
    assert not two.links.is_up(one.member)
    assert two.terms() == []
    assert dropped(one)["carrier_limit"] > 4
    (message,) = [record.getMessage() for record in caplog.records if record.levelno == logging.ERROR]
    assert "raise max_payload by at least 122 bytes" in message
    one.max_bytes = 422
    network.run(HELLO_S)
    assert two.links.is_up(one.member)


def test_lost_message_is_reported_as_a_gap_before_the_next_frame(network):
    one, two = network.pair()
    one.notify(two, 1)
    network.frames.clear()
    one.notify(two, 2)
    network.deliver()
    assert two.take_told() == [("gap", one.member), ("message", one.member, TermNotice(2))]
    one.notify(two, 3)
    network.frames.clear()
    network.run(HELLO_S)
    assert two.take_told() == [("gap", one.member)]


def test_reordered_fragments_are_dropped_and_reported_as_a_gap(network):
    one, two = network.pair()
    one.max_bytes = 1000
    one.links.send(two.member, append(1500))
    network.frames[0], network.frames[1] = network.frames[1], network.frames[0]
    network.deliver()
    one.notify(two, 2)
    network.deliver()
    assert two.take_told() == [("gap", one.member), ("message", one.member, TermNotice(2))]
    assert dropped(two) == {"fragment": 1, "repeated": 1}


def test_sending_an_oversized_message_fails_an_assertion(network):
    one, two = network.pair()
    with pytest.raises(AssertionError):
        one.links.send(two.member, append(*[64 * 1024 * 1024, 1024 * 1024]))


# ---- secrets


def test_hello_carries_the_peers_session_number_once_it_is_known(network):
    one, two = network.node("n1"), network.node("n2")
    one.links.set_info(INFO)
    one.links.set_targets(["n2"])
    frame = decode_frame(network.frames[0][1])
    assert (frame.header.destination_session, frame.body) == (0, encode_info(INFO))
    assert len(frame.body) <= FRAGMENT_MIN_BYTES
    network.arrive(*network.frames.pop(0))
    answer = decode_frame(network.frames[0][1])
    assert answer.header.destination_session == frame.header.source_session
    assert two.told == []
