"""At import, nodes vote for the newest of the original's Raft logs, despite late answers and restarts."""

import random
from dataclasses import replace

import pytest

from server.cluster.introductions import Introduction
from server.cluster.subjects import signed, verified
from server.cluster.takeover_vote import TakeoverBallot, has_won, may_join, next_ballot, other_members
from store.original.raft_log import LogEnd


def ballot(name, index, voters="abc", **fields):
    return TakeoverBallot(node_id=name, incarnation=name * 32, log_end=(1, index), voters=tuple(voters), **fields)


@pytest.mark.spec("O807")
@pytest.mark.parametrize("names", ["a", "ab", "abc", "abcd", "abcde"])
def test_exactly_one_node_wins_and_has_everything_committed(names):
    for seed in range(100):
        chance = random.Random(seed)
        nodes = {name: ballot(name, chance.randrange(4), names) for name in names}
        committed = sorted((node.log_end for node in nodes.values()), reverse=True)[len(names) // 2]
        seen, winners = {name: {} for name in names}, set()
        for step in range(100):
            is_calm = step >= 60
            name = names[step % len(names)] if is_calm else chance.choice(names)
            me = nodes[name]
            seen[name] |= {
                other: nodes[other] for other in names if other != name and (is_calm or chance.random() < 0.2)
            }
            if name in winners or has_won(me, seen[name].values()):
                winners.add(name)
            elif not is_calm and chance.random() < 0.1:
                nodes[name], seen[name] = replace(me, token=""), {}
            else:
                nodes[name] = next_ballot(me, seen[name].values(), can_import=True)
                if nodes[name].vote != me.vote:
                    seen[name] = {}
        assert [nodes[name].log_end >= committed for name in winners] == [True], seed


@pytest.mark.spec("O807")
def test_a_node_that_cannot_import_votes_only_for_a_log_that_covers_its_own():
    votes = [next_ballot(ballot("c", 5), [ballot("a", index, token="t")], can_import=False).vote for index in (4, 5)]
    assert votes == [None, ("a", "t")]


@pytest.mark.spec("O807")
def test_removed_nodes_and_newer_logs_are_not_in_the_first_quorum():
    winner = ballot("a", 5, "abcd", token="t")
    assert not has_won(winner, [ballot(name, 1, vote=("a", "t")) for name in "bef"])
    assert dict(other_members(winner, [ballot("b", 5), ballot("c", 6)])) == {"b": "b" * 32, "c": "", "d": ""}


def test_answers_need_the_secret_and_the_inbox():
    answer = signed(b"s", b"in", b"yes")
    assert [verified(*given, answer) for given in ((b"s", b"in"), (b"", b"in"), (b"s", b"other"))] == [b"yes", b"", b""]


LEADER = Introduction(
    node_id="a",
    genesis="01",
    members=("a", "b", "c"),
    elected_ns=5,
    newest_at_election_ns=3,
    newest_ns=7,
    is_imported=True,
    origin=(2, 10),
)


@pytest.mark.spec("O807")
@pytest.mark.parametrize(
    ("end", "changes", "expected"),
    [
        ((2, 10), {"elected_ns": 0, "members": ("x",)}, True),
        ((2, 11), {}, True),
        ((2, 11), {"elected_ns": 0}, False),
        ((2, 11), {"members": ("a",)}, False),
        ((3, 1), {}, False),
        ((1, 1), {"is_imported": False, "origin": None}, False),
        ((9, 99), {"origin": None, "elected_ns": 0}, True),
    ],
)
def test_node_joins_only_a_cluster_that_covers_its_log(end, changes, expected):
    assert may_join(LogEnd(*end, ("a", "b", "c")), replace(LEADER, **changes)) is expected


@pytest.mark.spec("O809")
@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"genesis": "00", "elected_ns": 9, "newest_at_election_ns": 7, "newest_ns": 10}, (False, True)),
        ({"genesis": "00", "elected_ns": 9, "newest_at_election_ns": 8, "newest_ns": 8}, (True, False)),
        ({"genesis": "00"}, (True, False)),
        ({"elected_ns": 6}, (False, False)),
        ({"genesis": "00", "elected_ns": 0}, (False, False)),
    ],
)
def test_exactly_one_of_two_rival_leaders_yields(changes, expected):
    other = replace(LEADER, **changes)
    assert (LEADER.yields_to(other), other.yields_to(LEADER)) == expected
