"""Error replies have a code, which a tool can also derive from the text, as it must for a server of 0.15.0."""

import pytest

from server.protocol.error_codes import derive_code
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
        ("read.jetstream", {}, "refused"),
    ],
)
def test_error_has_a_code_and_keeps_the_text_that_the_previous_tool_reads(verb, fields, code):
    with leading(allow_data_requests=True) as leader:
        send(leader, verb, **fields)
        (answer,) = answers(leader)
    assert (answer["code"], derive_code(answer["error"])) == (code, code)
