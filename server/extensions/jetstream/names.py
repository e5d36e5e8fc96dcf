"""Maps the names of channels and durables to names of JetStream streams and consumers. Pure."""

import hashlib
import re
from typing import Final

NAME_MAX_BYTES: Final = 255
"""JetStream's limit for the name of a stream or consumer."""

NAME_ALLOWED: Final = f"1 to {NAME_MAX_BYTES} bytes without whitespace or any of . * > / \\"

_ILLEGAL: Final = re.compile(r"[ \t\r\n\f\0.*>/\\]")
_UNUSUAL: Final = re.compile(r"[^A-Za-z0-9_]+")

_READABLE_MAX: Final = 64
_DIGEST_DIGITS: Final = 10


def is_legal(name: str) -> bool:
    """Return whether JetStream accepts `name` for a stream or consumer."""
    return 0 < len(name.encode()) <= NAME_MAX_BYTES and _ILLEGAL.search(name) is None


def candidates(name: str, *qualifiers: str) -> tuple[str, ...]:
    """Return the JetStream names for `name`, in order of preference. The caller uses the first that is not taken.

    The first is `name` with hyphens for dots, if that is legal. Different names can share it, as `a.b` and `a-b` do.
    The last ends with a digest of `name` and `qualifiers`, such as a durable's client ID, and so differs for each.
    """
    plain = name.replace(".", "-")
    digest = hashlib.sha256(b"".join(b"%d:%b" % (len(one), one) for one in map(str.encode, (name, *qualifiers))))
    readable = _UNUSUAL.sub("-", name).strip("-")[:_READABLE_MAX]
    distinct = f"{readable}-{digest.hexdigest()[:_DIGEST_DIGITS]}".lstrip("-")
    return (plain, distinct) if is_legal(plain) else (distinct,)
