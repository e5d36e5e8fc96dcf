"""Every field of every request that changes something, or that selects what a change affects, is validated."""

import json

import pytest

from tests.support.data_requests import answers, ask, refusal, send, send_bytes
from tests.support.leader_harness import leading

RELEASED = {
    "read.channels": {"channel": "foo", "after": 0, "keep": 1, "before": 1, "to": 1},
    "read.durables": {"channel": "foo", "durable": "d", "client": "me", "group": "g"},
    "change.channels.delete": {"channel": "foo", "id": 1},
    "change.channels.move": {"channel": "foo", "to": "eu"},
    "change.channels.purge": {"channel": "foo", "id": 1, "first": 3},
    "change.clients.close": {"client": "me"},
    "change.dead_letters.replay": {"channel": "foo", "first": 1, "last": 2},
    "change.durables.remove": {"channel": "foo", "id": 1},
    "change.durables.reset": {"channel": "foo", "id": 1, "to": "sequence", "value": 1},
    "change.jetstream.move": {"channel": "foo", "id": 1, "keep": False},
    "change.messages.copy": {"channel": "foo", "target": "bar", "first": 1, "last": 2},
}
"""All fields that `stan-admin` of release 0.2.0 sends, apart from `from`."""

INVALID = {
    str: (None, "", " ", "\t\n", "\u00a0", 1, True, ["foo"]),
    int: (None, "", "1", True, False, 1.0, float("nan"), -1, 2**63),
    bool: (None, "", "false", 0, 1),
}


@pytest.fixture
def leader():
    """A leader with three messages and a client. The test fails if it changes either."""
    with leading(allow_data_requests=True) as leader:
        leader.client().publish("foo", 3)
        yield leader
        state = leader.store.state
        assert {name: one.count for name, one in state.channels.items()} == {"foo": 3}
        assert list(state.clients) == ["me"]


def test_unknown_fields_are_refused(leader):
    """O671: a misspelt limit must not select the default, which is everything."""
    changes = {verb for verb in leader.leadership.components.extensions[-1].verbs if verb.startswith("change.")}
    for verb in changes | set(RELEASED):
        error, _, allowed = refusal(leader, verb, **RELEASED.get(verb, {}), to_seq=1).partition(", allowed: ")
        assert error == 'unknown field "to_seq"', verb
        assert set(allowed.split(", ")) >= {*RELEASED.get(verb, ()), "from"}


def test_invalid_values_are_refused(leader):
    """O671: the error names the field, its value and the allowed forms."""
    for verb, fields in RELEASED.items():
        for name, valid in fields.items():
            for value in INVALID[type(valid)]:
                if value is None and verb == "read.durables" and name in ("client", "group"):
                    continue  # test_durables.py shows that it is accepted
                error = refusal(leader, verb, **fields | {name: value})
                assert error.startswith(f"{name} cannot be {json.dumps(value)}, allowed: "), verb


def test_every_field_states_what_is_allowed(leader):
    """O671: this includes the requests that are newer than the table above. `read.leader` accepts anything."""
    for verb, (kind, _) in leader.leadership.components.extensions[-1].verbs.items():
        for name in kind.model_fields if verb != "read.leader" else ():
            assert refusal(leader, verb, **{name: {}}).startswith(f"{name} cannot be {{}}, allowed: "), verb


@pytest.mark.parametrize("sender", [None, "", 7])
def test_sender_may_be_anything(leader, sender):
    """O671: `from` is only logged, and release 0.2.0 accepts any value."""
    assert ask(leader, "read.messages", channel="foo", **{"from": sender})["next"] == 4
    assert ask(leader, "change.channels.purge", channel="foo", id=1, first=1, **{"from": sender})["messages"] == 0


def test_duplicate_fields_are_refused(leader):
    """O671: JSON does not define which of the values applies."""
    for verb, fields in RELEASED.items():
        for name, value in fields.items():
            send_bytes(leader, verb, f'{json.dumps(fields)[:-1]}, "{name}": {json.dumps(value)}}}'.encode())
            assert answers(leader) == [{"error": f'field "{name}" is given twice, allowed: each field once'}]


@pytest.mark.parametrize("verb", [verb for verb in RELEASED if verb.startswith("change.")])
def test_requests_of_the_last_release_are_accepted(verb):
    """O671: they reach their handler, which may refuse them because of what is stored."""
    with leading(allow_data_requests=True) as leader:
        leader.client().publish("foo", 3)
        send(leader, verb, **RELEASED[verb], **{"from": "ann@desk client_id=8"})
        (answer,) = answers(leader)
        assert "allowed: " not in answer.get("error", "")
