"""The invariants of the state with which a Raft leader replicates its log."""

from raft.consensus import sender as limits
from raft.consensus.replica import Replica
from raft.consensus.sender import MemberProgress


def check_sender(replica: Replica) -> None:
    sender, consensus = replica.sender, replica.consensus
    if sender is None:
        return
    assert consensus.is_leader, "a node that is not the leader has a sender"
    assert sender.term == consensus.term, "the sender belongs to another term"
    for progress in sender.progress():
        check_progress(progress, consensus.last_index, sender._round)


def check_progress(progress: MemberProgress, last_index: int, last_round: int) -> None:
    name = progress.member.node_id
    assert 0 <= progress.match_index < progress.next_index <= last_index + 1, f"the indexes of {name} are out of order"
    assert progress.barrier <= progress.round <= last_round, f"the rounds of {name} are out of order"
    if progress.probe_round:
        assert progress.barrier < progress.probe_round <= progress.round, f"the probe of {name} is stale"

    window = 1 if progress.is_probing else limits.WINDOW_MESSAGES
    assert len(progress.in_flight) <= window, f"too many appends are in flight to {name}"
    previous = progress.barrier
    total = 0
    for number, size in progress.in_flight:
        assert previous < number <= progress.round, f"the appends in flight to {name} are out of order"
        previous = number
        total += size
    assert progress.in_flight_bytes == total, f"the bytes in flight to {name} are miscounted"

    assert progress.patient_s <= progress.confirmed_s, f"the promise of {name} is later than its confirmation"
    if progress.sent_s:  # it can be long, and changes only at its ends
        first_round, first_s = progress.sent_s[0]
        assert first_round <= progress.sent_s[-1][0] == progress.round, f"the send times of {name} are out of order"
        assert progress.confirmed_s <= first_s, f"the lease counts a message that {name} has not answered"
