"""Turns messages and pages into JSON values. Times and IDs become descriptions of what a program could rely on.

- A message's timestamp lies between the publish and the delivery, is the same in every copy, and rises within and
  across channels.
- Ack inboxes, server and node IDs and the start time are compared by their length and alphabet, and by which of them
  are equal, also across a restart.
- `now`, `uptime` and file descriptors are compared by their format, and `now` is the time of the request.
"""

import json
import re
from datetime import datetime
from typing import Any, Final

from google.protobuf.message import Message
from google.protobuf.unknown_fields import UnknownFieldSet

from tests.support.monitoring.pages import Reply
from tests.support.network.raw_nats import NatsMessage

TOKEN: Final = re.compile(r"\b[0-9A-Za-z]{22}\b")
TIME: Final = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d{0,8}[1-9])?(Z|[+-]\d\d:\d\d)")
CLOCK_MARGIN_NS: Final = 5_000_000


class Timestamps:
    """The timestamps of the messages that one store has delivered."""

    def __init__(self, started_ns: int) -> None:
        self.started_ns = started_ns
        self.published_ns: dict[str, int] = {}
        self._orders: dict[str | None, dict[int, int]] = {}

    def describe(self, message: dict, now_ns: int) -> str:
        """Relate a timestamp to the clock, to earlier copies, and to the messages before and after it."""
        time_ns, data = message.get("timestamp", 0), message.get("data", "")
        earliest_ns = self.published_ns.get(data, self.started_ns)
        facts = {"between publish and delivery": earliest_ns - CLOCK_MARGIN_NS <= time_ns <= now_ns + CLOCK_MARGIN_NS}
        places = {"in its channel": (message["subject"], message["sequence"])}
        if data.startswith("#"):  # these payloads are numbered in the order of publishing
            places["across channels"] = (None, int(data[1:5]))
        for scope, (key, place) in places.items():
            order = self._orders.setdefault(key, {})
            facts["stable"] = order.setdefault(place, time_ns) == time_ns
            others = ((at, other_ns) for at, other_ns in order.items() if at != place)
            facts[f"rising {scope}"] = all((at - place) * (other_ns - time_ns) > 0 for at, other_ns in others)
        return ", ".join(fact if holds else f"NOT {fact}" for fact, holds in facts.items())


class Identifiers:
    """Numbers random values by their first appearance, which shows whether they are unique and when they change."""

    def __init__(self) -> None:
        self._numbers: dict[str, int] = {}

    def describe(self, value: Any) -> Any:
        if isinstance(value, list):
            return [self.describe(item) for item in value]
        if isinstance(value, dict):
            return {key: self.describe(item) for key, item in value.items()}
        if isinstance(value, str) and (shape := TIME.sub("<time>", TOKEN.sub("<token>", value))) != value:
            return f"{shape} #{self._numbers.setdefault(value, len(self._numbers))}"
        return value


def read_message(kind: type[Message], message: NatsMessage) -> dict[str, Any]:
    """Return all that a message contains, without the fields that have their default value."""
    decoded = kind.FromString(message.data)
    fields = {field.name: value for field, value in decoded.ListFields()} | {
        "unknown fields": [[field.field_number, repr(field.data)] for field in UnknownFieldSet(decoded)],
        "unusual encoding": decoded.SerializeToString() != message.data,
        "NATS reply": message.reply,
        "NATS headers": message.headers,
    }
    return {key: one.decode("latin-1") if isinstance(one, bytes) else one for key, one in fields.items() if one}


def read_page(reply: Reply, before_s: float, after_s: float) -> dict[str, Any]:
    """Return a monitoring page that was requested between these two times."""
    page: dict[str, Any] = {"status": reply.status, "type": reply.headers.get("Content-Type"), "body": reply.text}
    if reply.text.startswith("{"):
        body = page["body"] = json.loads(reply.text)
        page["is_indented"] = reply.text == json.dumps(body, indent=2)
        if TIME.fullmatch(body.get("now", "")):
            is_current = before_s - 0.001 <= datetime.fromisoformat(body["now"]).timestamp() <= after_s + 0.001
            body["now"] = "<now>" if is_current else "<not now>"
        if re.fullmatch(r"(\d+m)?\d+s", body.get("uptime", "")):
            body["uptime"] = "<duration>"
        if 0 < body.get("open_fds", 0) <= body.get("max_fds", 0):
            body["open_fds"], body["max_fds"] = "<count>", "<limit>"
    return page
