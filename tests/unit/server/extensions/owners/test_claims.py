"""What the cluster group "m" concludes from another group's claim to a channel, depending on its own state."""

import pytest

from server.errors import RequestError
from server.extensions.owners.census import PATH_BITS, branches, path_of
from server.extensions.owners.claims import OwnershipClaims
from server.extensions.owners.owners_pb2 import Claim
from store.entries.operations import NO_LIMITS
from store.machine import owners
from store.machine.state import Channel, Refusal, State

NOTHING, SERVED, RESTORED, RELEASED, STALE = Claim.Holding.values()


def view(home: str | None = None, epoch: int = 0, **fields: object) -> OwnershipClaims:
    state = State(**fields)
    if home is not None:
        state.set_owner("c", home, epoch)
    return OwnershipClaims(state, "m", epoch_of_move=lambda _name: 1)


def stored(last_timestamp_ns: int = 5) -> dict[str, Channel]:
    return {"c": Channel(1, "c", NO_LIMITS, last_timestamp_ns=last_timestamp_ns)}


def claim(home: str, epoch: int, holding: int = NOTHING) -> Claim:
    return Claim(channel="c", home=home, epoch=epoch, holding=holding)


CORRECTIONS = {
    "restored donor": (view(), True, claim("z", 1, SERVED), "z"),
    "restored donor, told by a third group": (view(), True, claim("z", 2), "z"),
    "restored recipient": (view(), False, claim("m", 1), ""),
    "restored recipient whose donor has a copy": (view(), False, claim("m", 1, RELEASED), None),
    "restored before a move there and back": (view(), True, claim("m", 2), ""),
    "the channel is arriving": (view(arriving={"c": "a"}), False, claim("m", 1), None),
    "the owner has deleted it": (view("m", 1), True, claim("m", 1), None),
    "start of a chain": (view("a", 1), False, claim("z", 2, SERVED), "z"),
    "end of a chain": (view("m", 2), True, claim("a", 1), None),
    "uninvolved group": (view(), False, claim("z", 1, SERVED), None),
    "end of a chain of an earlier release": (view("m", 0), True, claim("a", 1), None),
    "middle of a chain of an earlier release": (view("z", 0), False, claim("m", 1), None),
    "tie, lost": (view("m", 2), True, claim("a", 2, SERVED), "a"),
    "tie, won": (view("m", 2), True, claim("z", 2, SERVED), None),
    "tie, lost by the restored group": (view("m", 1, is_restored=True), True, claim("z", 1, SERVED), "z"),
    "tie, won against a restored group": (view("m", 1), True, claim("a", 1, RESTORED), None),
    "tie of a lost channel": (view("", 2), False, claim("z", 2, SERVED), "z"),
    "lost channel, reported again": (view("", 2), False, claim("m", 2), None),
    "lost channel, assigned": (view("", 2), False, claim("z", 1000, SERVED), "z"),
}


@pytest.mark.spec("O780", "O783")
@pytest.mark.parametrize("case", CORRECTIONS)
def test_higher_ownership_epoch_wins_and_a_tie_has_one_winner(case: str) -> None:
    own, is_owned, other, home = CORRECTIONS[case]
    found = own.correction(other, is_owned=is_owned)
    assert (found and (found.home, found.epoch)) == (None if home is None else (home, other.epoch))


COPIES = {
    "untouched since the restore": (view(channels=stored(), restored_ns=5), claim("z", 1, SERVED), True),
    "written since the restore": (view(channels=stored(6), restored_ns=5), claim("z", 1, SERVED), False),
    "released, and moved on": (view("a", 1, channels=stored()), claim("z", 2, SERVED), True),
    "the owner has not confirmed": (view(channels=stored(), restored_ns=5), claim("z", 1), False),
    "the owner has lost it": (view(channels=stored(), restored_ns=5), claim("m", 2), False),
    "assigned": (view("a", 1, channels=stored()), claim("z", 1000, SERVED), False),
    "tie": (view("m", 1, channels=stored(), restored_ns=5), claim("a", 1, SERVED), False),
}


@pytest.mark.spec("O782")
@pytest.mark.parametrize("case", COPIES)
def test_stale_copy_is_discarded_only_if_the_owner_has_all_of_its_messages(case: str) -> None:
    own, other, is_discarded = COPIES[case]
    operation = own.correction(other, is_owned=own.state.homes.get("c", "m") == "m")
    assert owners.record(own.state, operation) is None
    assert ("c" in own.state.stale, own.may_discard(other)) == (True, is_discarded)
    assert isinstance(owners.record(view("a", 2000).state, operation), Refusal)


@pytest.mark.spec("O784")
@pytest.mark.parametrize(
    ("claims", "expected"),
    [
        ({"m": claim("", 0)}, 1000),
        ({"m": claim("m", 3), "a": claim("m", 3, STALE)}, 1000),
        ({"m": claim("gone", 1001, RELEASED)}, 2000),
        ({"m": claim("m", 3), "a": claim("a", 0, SERVED)}, 'already belongs to group "a"'),
        ({"m": claim("", 0), "a": claim("gone", 1, RELEASED)}, 'is still complete in group "a"'),
        ({"m": claim("a", 1, RELEASED), "a": claim("", 0)}, 'is being moved from group "m" to group "a"'),
    ],
)
def test_assignment_raises_the_epoch_unless_another_group_has_the_channel(
    claims: dict[str, Claim], expected: int | str
) -> None:
    if isinstance(expected, int):
        assert view().assignment("c", claims).epoch == expected
    else:
        with pytest.raises(RequestError, match=expected):
            view().assignment("c", claims)


def test_branches_cover_every_other_group_once() -> None:
    known = ["a", "b", "c"]
    found = branches(known)
    assert sum(2 ** (PATH_BITS - len(prefix)) for prefix in found) == 2**PATH_BITS - len(known)
    assert [sum(map(path_of(name).startswith, found)) for name in (*known, "d", "e")] == [0, 0, 0, 1, 1]


def test_a_small_sql_column_limits_the_number_of_moved_channels() -> None:
    state = State(homes={f"orders.{number}": "us" for number in range(2000)})
    assert "ALTER TABLE ServerInfo" in owners.size_refusal(state, "new", 65535)
    assert owners.size_refusal(state, "orders.1", 65535) == owners.size_refusal(state, "new", 1 << 24) == ""
