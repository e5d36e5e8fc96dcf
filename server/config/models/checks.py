"""Validation helpers and the base class that the option models share. Pure."""

import re
from typing import Final

from pydantic import BaseModel, ConfigDict

from server.config.units import is_utf8, quote
from server.errors import OptionError
from server.protocol.names import SUBJECT_MAX_BYTES

SUBJECT_ALLOWED: Final = "a name without spaces, wildcards or empty tokens between dots"
"""The description of a name that is valid as part of a NATS subject, for error messages (B67)."""

SECRET_MAX_BYTES: Final = 1024
"""Maximum length of the cluster secret, in UTF-8 bytes."""

_SUBJECT = re.compile(r"[^\s*>.\x00-\x20\x7f]+(?:\.[^\s*>.\x00-\x20\x7f]+)*")


class Frozen(BaseModel):
    """Base class of the option models: immutable and strictly typed.

    Values come from this package's parsers, so a wrong type is a bug and not invalid input.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", strict=True)


def check_subject(name: str, kind: str, option: str) -> None:
    """Raise OptionError unless `name` can be part of a NATS subject: no spaces, wildcards or empty tokens (B67)."""
    if not is_utf8(name) or _SUBJECT.fullmatch(name) is None:
        raise OptionError(f"invalid {kind} {quote(name)}: it must be {SUBJECT_ALLOWED}", option=option)
    if (size := len(name.encode())) > SUBJECT_MAX_BYTES:
        raise OptionError(f"{kind} is too long: it has {size} bytes, at most {SUBJECT_MAX_BYTES} fit", option=option)
