"""Maps the names of channels and durables to names of JetStream streams and consumers. Pure."""

import hashlib
import re
from typing import Final

from server.protocol.names import is_jetstream_name, with_hyphens

_UNUSUAL: Final = re.compile(r"[^A-Za-z0-9_]+")

_READABLE_MAX: Final = 64
_DIGEST_DIGITS: Final = 10


def candidates(name: str, *qualifiers: str) -> tuple[str, ...]:
    """Return the JetStream names for `name`, in order of preference. The caller uses the first that is not taken.

    The first is `name` with hyphens for dots, if that is legal. Different names can share it, as `a.b` and `a-b` do.
    The last ends with a digest of `name` and `qualifiers`, such as a durable's client ID, and so differs for each.
    """
    plain = with_hyphens(name)
    digest = hashlib.sha256(b"".join(b"%d:%b" % (len(part), part) for part in map(str.encode, (name, *qualifiers))))
    readable = _UNUSUAL.sub("-", name).strip("-")[:_READABLE_MAX]
    distinct = f"{readable}-{digest.hexdigest()[:_DIGEST_DIGITS]}".lstrip("-")
    return (plain, distinct) if is_jetstream_name(plain) else (distinct,)
