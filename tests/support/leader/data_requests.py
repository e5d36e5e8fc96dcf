"""Sends data API requests, which read or change stored data, to the harness's leader as `stan-admin` does."""

import json
from typing import Any

from server.protocol.data_api import subject
from tests.support.leader.harness import CLUSTER_ID, Leader

REPLY = "r.data"


def send(leader: Leader, verb: str, /, *, runs: bool = True, **fields: object) -> None:
    """Send a data API request. `answers` returns the response. See `Leader.feed` for `runs`."""
    send_bytes(leader, verb, json.dumps(fields).encode(), runs=runs)


def send_bytes(leader: Leader, verb: str, payload: bytes, *, runs: bool = True) -> None:
    """Send a request with an arbitrary payload."""
    leader.feed(leader.message(subject(CLUSTER_ID, verb), payload, REPLY), runs=runs)


def answers(leader: Leader) -> list[dict[str, Any]]:
    """Return the data API responses since the last call."""
    return [json.loads(frame.payload) for frame in leader.take(REPLY)]


def ask(leader: Leader, verb: str, /, **fields: object) -> Any:
    """Send a data API request that must succeed at once, and return its result."""
    send(leader, verb, **fields)
    (answer,) = answers(leader)
    assert "error" not in answer, answer
    return answer["result"]


def refusal(leader: Leader, verb: str, /, **fields: object) -> str:
    """Send a request that must be refused, and return the reason."""
    send(leader, verb, **fields)
    (answer,) = answers(leader)
    return str(answer["error"])
