"""Which durables `stan-admin durables rm` selects."""

import pytest

from server.admin.consumers.durables import Criteria, choose
from server.protocol.data_requests import DurableInfo

NOW = 1000


def durable(name, client="app", group="", *, since=1, refused=""):
    """Return a durable as the server lists it."""
    return "c", DurableInfo(
        id=1, durable=name, client=client, group=group, unacked=0, unsent=0, offline_since_ns=since, refused=refused
    )


DURABLES = [durable("a"), durable("ab", "worker-1"), durable("a*"), durable("[a]?x"), durable("abc", "", "g")]


@pytest.mark.spec("O653")
@pytest.mark.parametrize(
    ("wanted", "names"),
    [
        (Criteria("c", "*"), ["a", "ab", "a*", "[a]?x", "abc"]),
        (Criteria("c", "a*"), ["a*"]),
        (Criteria("c", "a*", client="worker-1"), []),
        (Criteria("c", "a**"), ["a", "ab", "a*", "abc"]),
        (Criteria("c", "[a]?*"), ["[a]?x"]),
        (Criteria("c", "A*"), []),
        (Criteria("c", "*g"), []),
        (Criteria("c", "*:g"), ["abc"]),
        (Criteria("c", "*", group="g"), ["abc"]),
        (Criteria("c", "*", client="worker-*"), ["ab"]),
        (Criteria("c", "ab*", client="*"), ["ab"]),
    ],
)
def test_only_star_is_a_wildcard_and_an_exact_name_selects_nothing_else(wanted, names):
    assert [one.durable for _, one in choose(DURABLES, wanted, NOW).removed] == names


@pytest.mark.spec("O653")
def test_offline_for_selects_only_durables_known_to_have_been_offline_that_long():
    durables = [
        durable("old", since=900),
        durable("recent", since=901),
        durable("unknown", since=0),
        durable("used", since=0, refused="is online"),
    ]
    selection = choose(durables, Criteria("c", "*", age_ns=100), NOW)
    assert [one.durable for _, one in selection.removed] == ["old"]
    assert selection.kept == {
        "offline for less than --offline-for": 1,
        "offline since an unknown time (remove without --offline-for)": 1,
        "online": 1,
    }
    assert len(choose(durables, Criteria("c", "*"), NOW).removed) == 3


@pytest.mark.spec("O1296")
@pytest.mark.parametrize("criteria", [Criteria("c", "*"), Criteria("*", "a"), Criteria("c", "a", age_ns=1)])
def test_moved_durable_is_not_selected(criteria):
    channel, info = durable("a")
    selection = choose([(channel, info.model_copy(update={"moved_consumer": "a"}))], criteria, NOW)
    assert (selection.removed, list(selection.kept.values())) == ([], [1])
