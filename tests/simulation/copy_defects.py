"""The planted defects that `copy_scenarios.py` must reveal, one for each rule of a copy."""

from dataclasses import replace

from raft.consensus.replica import Replica
from raft.node import RaftNode
from raft.node.leader_role import LeaderRole
from raft.node.queries import NodeQueries
from raft.node.statistics import NodeStatistics
from raft.snapshot.holds import LogHolds
from server.cluster.catch_up.rounds import Rounds
from server.cluster.catch_up.supplier import Supplier
from store.lmdb import records
from store.lmdb.snapshots.supply import CatchUpSource
from store.lmdb.writing import splicing
from store.machine import catch_up
from store.machine.state import Channel, State

from .defects import DEFECTS, Defect

_make_room = Rounds._make_room
_update_declines_entries = RaftNode._update_declines_entries
_statistics = RaftNode.statistics
_supply_for = Supplier._supply_for
_vote_request = Replica._vote_request
_missing_ranges = catch_up.missing_ranges


async def _make_room_last(rounds: Rounds, catalog: State) -> list[Channel]:
    return await _make_room(rounds, catalog) if rounds._caller.is_final else []


def _accept_entries(node: RaftNode) -> None:
    _update_declines_entries(node)
    node._replica.declines_entries = False


def _claim_sync(node: RaftNode) -> NodeStatistics:
    return replace(_statistics(node), is_in_sync=True)


def _abstain(replica: Replica, *request: object) -> None:
    if not replica.declines_entries:
        _vote_request(replica, *request)


def _supply_newest(supplier: Supplier, *call: object) -> CatchUpSource:
    _supply_for(supplier, *call)
    return supplier._store.maintenance.supply()


DEFECTS["no_flag"] = Defect(
    "the flag does not survive a restart",
    lambda: [(records, "is_incomplete", lambda _content: False)],
    "crashes_during_a_copy",
    ("lost block",),
)
DEFECTS["no_room_made"] = Defect(
    "a member keeps removed messages until its final round",
    lambda: [(Rounds, "_make_room", _make_room_last)],
    "removals_before_a_copy",
    ("room",),
)
DEFECTS["no_comparison"] = Defect(
    "a member trusts the messages that it has",
    lambda: [(catch_up, "must_compare", lambda *_: False)],
    "copied_messages_of_another_history",
    ("R6",),
)
DEFECTS["copy_bound_to_a_term"] = Defect(
    "a copy continues as long as the leader and its term are the same",
    lambda: [(NodeQueries, "leadership", NodeQueries.term)],
    "reverted_leader_returns_in_the_same_term",
    ("R6",),
)
DEFECTS["one_end_only"] = Defect(
    "a member fetches only the messages after its last one",
    lambda: [
        (
            catch_up,
            "missing_ranges",
            lambda *channels: [one for one in _missing_ranges(*channels) if not one.is_backward],
        )
    ],
    "leader_with_an_older_store",
    ("node failed",),
)
DEFECTS["blocks_not_written"] = Defect(
    "a channel's record counts copied blocks that its transaction lacks",
    lambda: [(splicing, "_put", lambda *_: b"")],
    "different_block_boundaries",
    ("copied message",),
)
DEFECTS["flagged_node_acknowledges"] = Defect(
    "a flagged member accepts new entries",
    lambda: [(RaftNode, "_update_declines_entries", _accept_entries)],
    "leader_with_a_store_older_than_the_members",
    ("flagged node",),
)
DEFECTS["flagged_node_stands"] = Defect(
    "a flagged member stands for election",
    lambda: [(Replica, "_may_stand", property(lambda replica: replica.is_voter))],
    "lost_store_with_a_current_journal",
    ("flagged node",),
)
DEFECTS["flagged_node_is_ready"] = Defect(
    "a flagged member reports that it is in sync",
    lambda: [(NodeQueries, "statistics", _claim_sync)],
    "election_during_a_copy",
    ("flagged node",),
)
DEFECTS["flagged_node_abstains"] = Defect(
    "a flagged member does not vote",
    lambda: [(Replica, "_vote_request", _abstain)],
    "election_during_a_copy",
    ("R19",),
)
DEFECTS["copy_over_log"] = Defect(
    "the end of a copy discards the later entries of the log",
    DEFECTS["snapshot_over_log"].replacements,
    "lost_store_with_a_current_journal",
    ("forgotten entry",),
)
DEFECTS["no_log_hold"] = Defect(
    "the leader trims the entries that follow a final round",
    lambda: [(LogHolds, "add", lambda *_: None)],
    "copy_beside_traffic",
    ("O981",),
)
DEFECTS["final_round_of_many_commits"] = Defect(
    "each call of a final round reads the leader's newest commit",
    lambda: [(Supplier, "_supply_for", _supply_newest)],
    "copy_beside_traffic",
    ("node failed",),
)
DEFECTS["no_commit_report"] = Defect(
    "a leader ignores the committed entry that a member reports",
    lambda: [(LeaderRole, "commit_reported", lambda *_: None)],
    "leader_with_a_store_older_than_the_members",
    ("R19",),
)
