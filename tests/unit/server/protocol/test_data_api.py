"""The wire format of the data API."""

import json

import pytest

from server.protocol.bridge_status import BridgeStatus
from server.protocol.data_api import VALUE_MAX_CHARS, format_value
from server.protocol.data_requests import BridgeStatusPage, ReadBridgeStatus


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ("größe.注文", '"größe.注文"'),
        ({"канал": ["é", 1]}, '{"канал": ["é", 1]}'),
        ("a\r\n\x1b\x7f\x85\u2028\u202e", r'"a\r\n\u001b\u007f\u0085\u2028\u202e"'),
        ("\ud800", r'"\ud800"'),
        ("é" * (VALUE_MAX_CHARS - 2), f'"{"é" * (VALUE_MAX_CHARS - 2)}"'),
        ("é" * VALUE_MAX_CHARS, f'"{"é" * (VALUE_MAX_CHARS - 1)}...'),
    ],
)
def test_values_in_errors_are_shown_as_readable_text(value: object, text: str) -> None:
    assert format_value(value) == text


def test_lost_sequences_survive_json() -> None:
    request = ReadBridgeStatus()
    rows = [
        BridgeStatus(
            channel="a", stream="a", direction="to", last_sequence=9, lag=0, trouble="", lost_sequences=((2, 3),)
        )
    ]
    page = BridgeStatusPage(copies=rows, unmatched=[], is_cut=False, is_stalled=False)
    assert request.parse_result(json.loads(json.dumps(request.dump_result(page)))) == page
