"""Every field of every request that changes something, or that selects what a change affects, is validated."""

import json

import pytest

from tests.support.leader.data_requests import answers, ask, refusal, send, send_bytes
from tests.support.leader.harness import leading

RELEASED = {
    "read.channels": {"channel": "foo", "after": 0, "keep": 1, "before": 1, "to": 1},
    "read.durables": {"channel": "foo", "durable": "d", "client": "me", "group": "g"},
    "change.channels.delete": {"channel": "foo", "id": 1},
    "change.channels.move": {"channel": "foo", "to": "eu"},
    "change.channels.purge": {"channel": "foo", "id": 1, "first": 3},
    "change.clients.close": {"client": "me"},
    "change.dead_letters.replay": {"channel": "foo", "last": 2},
    "change.durables.remove": {"channel": "foo", "id": 1},
    "change.durables.reset": {"channel": "foo", "id": 1, "to": "sequence", "value": 1},
    "change.jetstream.move": {"channel": "foo", "id": 1, "progress": True},
    "change.messages.copy": {"channel": "foo", "target": "bar", "first": 1, "last": 2},
}
"""Fields that `stan-admin` of the previous release sends, apart from `from`."""

DESTROYING = {verb for verb in RELEASED if verb.endswith(("delete", "purge", "remove", "reset", "jetstream.move"))}

INVALID = {
    str: (None, "", 1, True, ["foo"]),
    int: (None, "", "1", True, False, 1.0, float("nan"), -1, 2**63),
    bool: (None, "", 1, "yes"),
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


@pytest.mark.spec("O671")
def test_destructive_admin_requests_with_unknown_fields_are_refused(leader):
    """An unknown field may have been meant to limit what the request destroys."""
    for verb in DESTROYING | {"change.channels.assign", "change.channels.discard"}:
        error, _, allowed = refusal(leader, verb, **RELEASED.get(verb, {}), to_seq=1).partition(", allowed: ")
        assert error == 'unknown field "to_seq"', verb
        assert set(allowed.split(", ")) >= {*RELEASED.get(verb, ()), "from"}


@pytest.mark.spec("O671")
def test_invalid_value_is_refused_with_its_field_and_the_allowed_forms(leader):
    for verb, fields in RELEASED.items():
        for name, valid in fields.items():
            for value in INVALID[type(valid)]:
                error = refusal(leader, verb, **fields | {name: value})
                assert error.startswith(f"{name} cannot be {json.dumps(value)}, allowed: "), verb


@pytest.mark.spec("O671")
def test_every_field_of_every_request_states_its_allowed_values(leader):
    for verb, (kind, _) in leader.leadership.components.extensions[-1].verbs.items():
        for name in kind.model_fields if verb != "read.leader" else ():
            assert refusal(leader, verb, **{name: {}}).startswith(f"{name} cannot be {{}}, allowed: "), verb


@pytest.mark.spec("O671")
@pytest.mark.parametrize("sender", [None, "", 7])
def test_from_field_of_an_admin_request_accepts_any_json_value(leader, sender):
    """The field names the requester and is only logged."""
    assert ask(leader, "read.messages", channel="foo", **{"from": sender})["next"] == 4
    assert ask(leader, "change.channels.purge", channel="foo", id=1, first=1, **{"from": sender})["messages"] == 0


@pytest.mark.spec("O671")
def test_destructive_admin_requests_with_duplicate_fields_are_refused(leader):
    """JSON does not define which of two values for the same field applies."""
    for verb in DESTROYING:
        for name in RELEASED[verb]:
            send_bytes(leader, verb, f'{json.dumps(RELEASED[verb])[:-1]}, "{name}": 77}}'.encode())
            assert answers(leader) == [
                {"error": f'field "{name}" is given twice, allowed: each field once', "code": "refused"}
            ]


@pytest.mark.spec("O671")
@pytest.mark.parametrize("verb", [verb for verb in RELEASED if verb.startswith("change.")])
def test_admin_requests_of_the_last_release_pass_field_validation(verb):
    with leading(allow_data_requests=True) as leader:
        leader.client().publish("foo", 3)
        send(leader, verb, **RELEASED[verb], **{"from": "ann@desk client_id=8"})
        (answer,) = answers(leader)
        assert "allowed: " not in answer.get("error", "")


@pytest.mark.spec("O671")
def test_non_destructive_admin_requests_may_have_unknown_and_repeated_fields():
    """An unknown field is ignored, and the last of two values applies."""
    with leading(allow_data_requests=True) as leader:
        leader.client().publish("foo", 3)
        for verb in sorted(RELEASED.keys() - DESTROYING):
            fields = {name: value for name, value in RELEASED[verb].items() if name not in ("keep", "before")}
            send_bytes(
                leader, verb, f'{{"channel": 7, "note": null, {json.dumps({"channel": "foo"} | fields)[1:]}'.encode()
            )
            (answer,) = answers(leader)
            assert "allowed: " not in answer.get("error", ""), verb


@pytest.mark.spec("O671")
@pytest.mark.parametrize(
    ("verb", "fields", "result"),
    [
        ("read.durables", {"durable": " "}, []),
        ("change.channels.purge", {"id": 1, "first": 0}, {"messages": 0, "first": 1}),
        ("change.dead_letters.replay", {"last": 0}, {"count": 0, "next": 1, "last": 0, "damage": []}),
    ],
)
def test_unusual_but_unambiguous_values_are_accepted(leader, verb, fields, result):
    assert ask(leader, verb, channel="foo", **fields) == result
