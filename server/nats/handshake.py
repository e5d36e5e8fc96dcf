"""Builds the CONNECT line for this server's connections to NATS. Pure."""

import json
from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from .address import Login

if TYPE_CHECKING:
    from .credentials import UserKey

STEP_TIMEOUT_S: Final = 5.0
"""Timeout for each step of the handshake (TCP, INFO, TLS, PONG), in seconds."""


def connect_line(
    login: Login, key: "UserKey | None", info: Mapping[str, object], options: Mapping[str, object]
) -> bytes:
    """Return the CONNECT line for a NATS server that sent `info`. It contains `options` and the credentials."""
    # The NATS server needs both options to report that a client has disconnected (B51). A server without header
    # support rejects them.
    has_headers = bool(info.get("headers"))
    announced = {**options, "headers": has_headers, "no_responders": has_headers}
    if login.user is not None:
        announced |= {"user": login.user, "pass": login.password}
    if login.token is not None:
        announced["auth_token"] = login.token
    if key is not None:
        announced |= key.proof(str(info.get("nonce") or ""))
    return b"CONNECT %b\r\n" % json.dumps(announced, sort_keys=True).encode()
