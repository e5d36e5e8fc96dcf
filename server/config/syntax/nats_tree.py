"""The tree of plain values that holds NATS settings, with the keys and limits that several modules use. Pure.

The embedded NATS server is configured before the file parser is loaded (O1420), so this module must not import it.
"""

from collections.abc import Collection, Mapping
from typing import Final

lazy from server.config.syntax.lexer import Scalar

type PlainValue = Scalar | list[PlainValue] | dict[str, PlainValue]
NESTING_MAX: Final = 100

OPERATOR_KEYS: Final = (
    "operator", "operators", "root", "roots", "root_operator", "root_operators", "trusted", "trusted_keys",
)  # fmt: skip
"""The keys that put NATS in operator mode, in which JWTs define the accounts."""

ACCOUNT_KEYS: Final = ("accounts", *OPERATOR_KEYS)
"""The keys that define NATS accounts, or the operators who issue them."""

CREDENTIAL_KEYS: Final = {
    "user": "nats_login.user",
    "username": "nats_login.user",
    "pass": "nats_login.password",
    "password": "nats_login.password",
    "token": "nats_login.token",
}
"""The keys of `authorization` that define a single user or token, mapped to the settings that store their values."""


JETSTREAM_KEY_NAMES: Final = ("key", "ek", "encryption_key")
JETSTREAM_OLD_KEY_NAMES: Final = ("prev_key", "prev_ek", "prev_encryption_key")

WRITE_DEADLINE_S: Final = 10
"""The default and minimum time that the embedded NATS server waits for a client that is not reading.

A shorter time could disconnect this server during a pause in reading. With a longer one, a subscriber on a slow link
keeps its backlog, behind which the replies to its pings wait until it gives up its session.
"""


MAX_PENDING_BYTES: Final = 256 * 1024 * 1024
"""Maximum number of bytes that the embedded NATS server buffers for one slow client.

This server would exceed the NATS default of 64 MiB when it pauses reading for backpressure.
"""

UNLIMITED: Final = -1


class Variable(str):
    """A configuration key that is used as a variable, because a `$name` reference elsewhere refers to it.

    nats-server treats such a key as a setting if it recognises the name, and ignores it otherwise.
    """

    __slots__ = ()


def lower_keys(section: object) -> dict[str, object]:
    """Return a section of the NATS settings with lower-case keys, as NATS reads it. Anything but a map gives {}."""
    return {str(key).lower(): value for key, value in section.items()} if isinstance(section, Mapping) else {}


def max_payload(settings: Mapping[str, object]) -> int | None:
    """Return the `max_payload` in `settings` in bytes, or None if it is unset, 0, unlimited or not an integer."""
    value = settings.get("max_payload")
    return value if type(value) is int and value not in (0, UNLIMITED) else None


def without(section: Mapping[str, PlainValue], names: Collection[str]) -> dict[str, PlainValue]:
    return {key: value for key, value in section.items() if key.lower() not in names}
