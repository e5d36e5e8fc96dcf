"""Reads the validity period of a certificate or a JWT, and decides when its end deserves a warning (O1102). Pure.

It also reads whether a certificate may authenticate a TLS client.

Nothing is verified here. `cryptography.x509` cannot replace this parser, because it rejects certificates that OpenSSL
accepts: `TRUSTED CERTIFICATE` blocks, and those that deviate from DER or RFC 5280. Their expiry must be known too.
"""

import binascii
import json
from contextlib import suppress
from datetime import datetime
from typing import Final, NamedTuple

WARNING_MAX_S: Final = 14 * 24 * 3600

WARNING_SHARE: Final = 1 / 6
"""The share of a short life with a warning. Issuers renew with a third left, and the file takes time to arrive."""

_VERSION_TAG: Final = 0xA0
_EXTENSIONS_TAG: Final = 0xA3
_UTC_TIME_TAG: Final = 0x17
_LONG_LENGTH: Final = 0x80
_LAST_DATE_S: Final = 253_402_300_799
"""The end of the year 9999."""

# Object identifiers, in DER (RFC 5280, section 4.2.1.12).
_EXTENDED_KEY_USAGE: Final = bytes.fromhex("551d25")
_ANY_USAGE: Final = bytes.fromhex("551d2500")
_CLIENT_AUTH: Final = bytes.fromhex("2b06010505070302")


class Validity(NamedTuple):
    """A validity period, in seconds since the Unix epoch."""

    start_s: int
    end_s: int

    def is_ending(self, now_s: float) -> bool:
        """Return whether the period is nearly over, or has ended."""
        life_s = max(self.end_s - self.start_s, 0)
        return self.end_s - now_s <= min(life_s * WARNING_SHARE, WARNING_MAX_S)


def of_certificate(base64: bytes) -> Validity | None:
    """Return the period of an X.509 certificate (RFC 5280, section 4.1), or None if it is malformed."""
    try:
        _serial, _algorithm, _issuer, period, *_ = (body for tag, body in _fields(base64) if tag != _VERSION_TAG)
        start, end = _elements(period)
        return Validity(_seconds(*start), _seconds(*end))
    except ValueError, IndexError:
        return None


def lacks_client_auth(base64: bytes) -> bool:
    """Return whether an X.509 certificate lists extended key usages, and none of them allows a TLS client."""
    with suppress(ValueError, IndexError, KeyError):  # it has no extensions, or is malformed
        _, extensions = _elements(dict(_fields(base64))[_EXTENSIONS_TAG])[0]
        for _, extension in _elements(extensions):
            identifier, *_critical, value = (body for _, body in _elements(extension))
            if identifier == _EXTENDED_KEY_USAGE:
                _, usages = _elements(value)[0]
                return not any(usage in (_CLIENT_AUTH, _ANY_USAGE) for _, usage in _elements(usages))
    return False


def of_jwt(jwt: str) -> Validity | None:
    """Return the period of a JWT, or None if it never expires. Raises ValueError if it is malformed."""
    _, payload, _ = jwt.split(".")
    claims = json.loads(binascii.a2b_base64(payload.replace("-", "+").replace("_", "/") + "=="))
    if isinstance(claims, dict):
        start_s = claims.get("nbf") or claims.get("iat") or 0
        end_s = claims.get("exp") or 0
        if isinstance(start_s, int) and isinstance(end_s, int):
            return Validity(start_s, end_s) if 0 < end_s <= _LAST_DATE_S else None
    raise ValueError


def _fields(base64: bytes) -> list[tuple[int, bytes]]:
    """Return the elements of a certificate's signed part."""
    _, certificate = _elements(binascii.a2b_base64(base64))[0]
    _, signed_part = _elements(certificate)[0]
    return _elements(signed_part)


def _elements(der: bytes) -> list[tuple[int, bytes]]:
    """Split consecutive DER elements into their tags and contents."""
    elements = []
    offset = 0
    while offset < len(der):
        tag, length = der[offset : offset + 2]
        offset += 2
        if length >= _LONG_LENGTH:
            width = length - _LONG_LENGTH
            length = int.from_bytes(der[offset : offset + width])
            offset += width
        elements.append((tag, der[offset : offset + length]))
        offset += length
    return elements


def _seconds(tag: int, content: bytes) -> int:
    text = content.decode("ascii")
    if tag == _UTC_TIME_TAG:  # its year has two digits
        text = ("19" if text >= "50" else "20") + text
    return int(datetime.fromisoformat(f"{text[:8]}T{text[8:]}").timestamp())
