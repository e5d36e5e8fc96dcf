"""The choice of a durable's consumer."""

import re
from dataclasses import replace

import pytest

from server.errors import ServerError
from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.consumers.descriptions import FINISHED, PAUSED_UNTIL, STATE
from server.extensions.jetstream.consumers.naming import DurableIdentity, choose, finished_metadata

ME = DurableIdentity("cluster", "orders", "billing", "main", "")
HERE = DurablePosition(2, ((3, 3),))
UNIQUE = ME.consumer_names()[-1]


def made(origin=ME, position=HERE, state=FINISHED):
    return finished_metadata(origin, 1, position) | {STATE: state}


def described(existing):
    return {name: {"config": {"metadata": metadata}} for name, metadata in existing.items()}


def choice(name, *, is_finished=False, leftovers=()):
    return name, "adopt" if is_finished else "create", list(leftovers)


def chosen(existing, wanted=None, *, origin=ME, taken=(), on_conflict=None):
    return choose(origin, HERE, described(existing), taken, wanted=wanted, on_conflict=on_conflict)


OTHER = made(replace(ME, client="shipping"))
UNFINISHED = made(state="preparing")


@pytest.mark.spec("O740", "O741")
@pytest.mark.parametrize(
    ("existing", "wanted", "expected"),
    [
        ({}, None, choice("main")),
        ({"main": made()}, None, choice("main", is_finished=True)),
        ({"main": UNFINISHED}, None, choice("main", leftovers=("main",))),
        ({"main": made(position=DurablePosition(1), state="preparing")}, None, choice("main", leftovers=("main",))),
        ({"mine": UNFINISHED}, None, choice("main", leftovers=("mine",))),
        ({"main": OTHER}, None, "created for another durable"),
        ({"main": OTHER | {STATE: "preparing"}}, None, "was left unfinished"),
        ({"main": made(replace(ME, cluster="other"))}, None, "created for another durable"),
        ({"main": made(replace(ME, channel="other"))}, None, "created for another durable"),
        ({UNIQUE: made()}, None, choice(UNIQUE, is_finished=True)),
        ({"main": {}, "mine": made()}, None, choice("mine", is_finished=True)),
        ({"main": made(position=DurablePosition(1)), "mine": made()}, None, choice("mine", is_finished=True)),
        ({"main": made(position=DurablePosition(1))}, "mine", choice("mine")),
        ({"main": {}}, "mine", choice("mine")),
        ({"main": {}}, None, ("main", "replace", [])),
        ({"mine": {"_nats.level": "1"}}, "mine", ("mine", "replace", [])),
        ({"mine": OTHER}, "mine", '"mine" exists, but was created for another durable'),
        ({"main": made(position=DurablePosition(2))}, None, ("main", "replace", [])),
        ({"main": made(position=DurablePosition(2, ((4, 4),)))}, "main", ("main", "replace", [])),
        ({"mine": made(position=DurablePosition(2))}, None, ("mine", "replace", [])),
    ],
)
def test_consumer_name_is_chosen_or_refused_according_to_the_existing_consumers(existing, wanted, expected):
    if isinstance(expected, tuple):
        assert chosen(existing, wanted) == expected
    else:
        with pytest.raises(ServerError, match=expected):
            chosen(existing, wanted)


@pytest.mark.spec("O1288")
@pytest.mark.parametrize("action", ["adopt", "replace"])
@pytest.mark.parametrize("metadata", [{}, made(), made(position=DurablePosition(1))])
def test_operator_decides_about_an_existing_consumer_unless_a_mark_names_it(action, metadata):
    assert chosen({"main": metadata}, on_conflict=action) == ("main", action, [])
    for existing in ({"main": metadata}, {}):
        with pytest.raises(ServerError, match="belongs to another durable"):
            chosen(existing, taken={"main"}, on_conflict=action)


@pytest.mark.spec("O1288")
@pytest.mark.parametrize("config", [{"pause_until": PAUSED_UNTIL}, {"metadata": OTHER | {STATE: "preparing"}}])
def test_unfinished_consumer_is_never_adopted(config):
    existing = {"main": {"config": config}}
    assert choose(ME, HERE, existing, (), wanted="main", on_conflict="replace").action == "replace"
    with pytest.raises(ServerError, match="was left unfinished"):
        choose(ME, HERE, existing, (), wanted="main", on_conflict="adopt")


@pytest.mark.spec("O741")
@pytest.mark.parametrize(("durable", "group", "name"), [("a.b", "c", "a-b-c"), ("a%b", "", "a-b-[0-9a-f]{10}")])
def test_default_name_has_a_digest_only_if_jetstream_cannot_use_the_plain_one(durable, group, name):
    assert re.fullmatch(name, replace(ME, durable=durable, queue_group=group).default_name())
