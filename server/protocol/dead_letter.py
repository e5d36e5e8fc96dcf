"""Encodes the origin of a dead letter in the message's reply field, where any STAN client can read it. Pure."""

from dataclasses import dataclass
from typing import Final
from urllib.parse import parse_qsl, urlencode

PREFIX: Final = "_STAN.dead?"

NUMBER_DIGITS_MAX: Final = 20


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """The origin of a message that a subscription or queue group did not acknowledge within `max_deliveries`."""

    channel: str
    """The channel to which the message was originally published."""
    sequence: int
    durable: str = ""
    group: str = ""
    """The name of the queue group, or empty for a plain subscription."""
    deliveries: int = 1
    reply: str = ""

    def encode(self) -> str:
        """Return the reply field for the dead letter: PREFIX and a URL query string without the empty fields."""
        fields = {
            "channel": self.channel,
            "sequence": self.sequence,
            "durable": self.durable,
            "group": self.group,
            "deliveries": self.deliveries,
            "reply": self.reply,
        }
        return PREFIX + urlencode({name: value for name, value in fields.items() if value != ""})

    @classmethod
    def decode(cls, text: str) -> DeadLetter | None:
        """Parse a reply field that `encode` produced, or return None for any other. Unknown fields are ignored."""
        if not text.startswith(PREFIX):
            return None
        fields = dict(parse_qsl(text.removeprefix(PREFIX)))
        channel, sequence, deliveries = (
            fields.get("channel"),
            _number(fields, "sequence"),
            _number(fields, "deliveries"),
        )
        if not channel or not sequence or not deliveries:
            return None
        return cls(
            channel, sequence, fields.get("durable", ""), fields.get("group", ""), deliveries, fields.get("reply", "")
        )


def _number(fields: dict[str, str], name: str) -> int:
    """Return the named field as an integer, or 0 if it is missing or not a valid number."""
    text = fields.get(name, "")
    return int(text) if text.isascii() and text.isdigit() and len(text) <= NUMBER_DIGITS_MAX else 0
