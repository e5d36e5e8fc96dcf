"""The evidence that a leader needs before its own limits may delete messages."""

from types import SimpleNamespace

import pytest

from raft.membership import Member
from raft.peers.frame import NodeInfo
from server.node.role.limit_agreement import LimitAgreement

SAME, OTHER, DOWN = 7, 8, None


def leader_with(digests, *, peers="abc", restored_ns=0):
    """Return the agreement and the Raft node of leader `a`, whose other members announce these digests."""
    others = dict(zip("bc", digests, strict=False))
    infos = {Member(name, "1"): NodeInfo(settings_digest=one) for name, one in others.items() if one is not DOWN}
    raft = SimpleNamespace(
        term=1,
        member=Member("a", "1"),
        peer_infos=lambda: infos,
        statistics=lambda: SimpleNamespace(members=["a", *others]),
    )
    store = SimpleNamespace(state=SimpleNamespace(restored_ns=restored_ns))
    cluster = SimpleNamespace(limits_digest=SAME, options=SimpleNamespace(peers=tuple(peers)))
    return LimitAgreement(raft, store, cluster, is_ft=False), raft


def evidence(agreement):
    answers = {"tighten": agreement.may_tighten(), "confirmed": agreement.is_confirmed()}
    return " ".join(name for name, answer in answers.items() if answer)


@pytest.mark.parametrize(
    ("digests", "setup", "without_reload", "with_reload"),
    [
        pytest.param([SAME, SAME], {}, "tighten confirmed", "tighten confirmed", id="all agree"),
        pytest.param([SAME, DOWN], {}, "tighten", "tighten confirmed", id="one is down"),
        pytest.param([SAME, OTHER], {}, "tighten", "tighten", id="one differs"),
        pytest.param([OTHER, OTHER], {}, "", "tighten", id="both differ"),
        pytest.param([], {}, "tighten confirmed", "tighten confirmed", id="only member"),
        pytest.param([], {"restored_ns": 1}, "", "tighten confirmed", id="restored, before its peers join"),
        pytest.param([SAME], {"restored_ns": 1}, "tighten confirmed", "tighten confirmed", id="restored and joined"),
        pytest.param([], {"restored_ns": 1, "peers": "a"}, "tighten confirmed", "tighten confirmed", id="no peers"),
    ],
)
def test_a_leader_needs_other_members_or_a_reload_in_its_term(digests, setup, without_reload, with_reload):
    agreement, raft = leader_with(digests, **setup)
    assert evidence(agreement) == without_reload
    agreement.note_reload()
    assert evidence(agreement) == with_reload
    raft.term += 1
    assert evidence(agreement) == without_reload


@pytest.mark.parametrize(("is_ft", "without_reload"), [(False, "tighten confirmed"), (True, "tighten")])
def test_outside_a_cluster_only_a_fault_tolerant_server_needs_a_reload(is_ft, without_reload):
    agreement = LimitAgreement(SimpleNamespace(term=1), None, None, is_ft=is_ft)
    assert evidence(agreement) == without_reload
    agreement.note_reload()
    assert evidence(agreement) == "tighten confirmed"
