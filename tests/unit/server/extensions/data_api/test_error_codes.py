"""Error replies have a code, on which tools branch."""

import pytest

from tests.support.leader.data_requests import answers, send
from tests.support.leader.harness import leading


@pytest.mark.spec("O1275")
@pytest.mark.parametrize(
    ("verb", "fields", "code"),
    [
        ("change.everything", {}, "unknown_request"),
        ("change.channels.delete", {"channel": "foo", "id": 1, "colour": 1}, "unknown_field"),
        ("read.messages", {"channel": "foo"}, "no_channel"),
        ("read.messages", {"channel": 7}, "refused"),
    ],
)
def test_error_has_a_code(verb, fields, code):
    with leading(allow_data_requests=True) as leader:
        send(leader, verb, **fields)
        (answer,) = answers(leader)
    assert answer["code"] == code
