"""The TLS options for this server's connections to NATS (O73-O76, O171). Pure.

The certificate and key files are read by `server.nats.tls`, not here.
"""

from typing import Final, Self

from pydantic import model_validator

from server.config.models.checks import Frozen
from server.config.models.client_tls_names import CERT_OPTION, KEY_OPTION
from server.config.table.option_table import default
from server.config.units import is_utf8, quote
from server.errors import OptionError

SERVER_NAME_OPTION: Final = "server_name"

_NAME_ALLOWED: Final = "a host name or an address"
_INSECURE_WARNING: Final = "TLS certificate chain and hostname will not be verified. DO NOT USE IN PRODUCTION!"
"""The original's warning about disabled certificate verification. It must stay unchanged (O171)."""


class ClientTls(Frozen):
    """The settings for TLS connections to NATS. Construction raises OptionError if they are invalid."""

    secure: bool = default("client_tls.secure")
    cert: str = default("client_tls.cert")
    key: str = default("client_tls.key")
    ca: str = default("client_tls.ca")
    """Path of the CA certificates that verify NATS servers, or empty to use the system's CAs."""
    server_name: str = default("client_tls.server_name")
    """The name expected in the NATS server's certificate, or empty to use the host in its URL."""
    skip_verify: bool = default("client_tls.skip_verify")

    @property
    def is_required(self) -> bool:
        """Whether connections to a NATS server that does not offer TLS are refused (O73, O74, O171)."""
        checks_name = bool(self.server_name) and not self.skip_verify
        return self.secure or checks_name or bool(self.cert or self.key or self.ca)

    @model_validator(mode="after")
    def _validate(self) -> Self:
        for option, path, other, other_path in (
            (CERT_OPTION, self.cert, KEY_OPTION, self.key),
            (KEY_OPTION, self.key, CERT_OPTION, self.cert),
        ):
            if path and not other_path:
                raise OptionError(
                    f"option {option} cannot be used without {other}: a client certificate needs its key", option=option
                )
        if self.server_name and not _is_name(self.server_name):
            raise OptionError(
                f"invalid server name {quote(self.server_name)}: it must be {_NAME_ALLOWED}", option=SERVER_NAME_OPTION
            )
        return self

    def warnings(self) -> tuple[str, ...]:
        return (_INSECURE_WARNING,) if self.skip_verify else ()


def _is_name(name: str) -> bool:
    """Return whether `name` can be used as the server name in a TLS handshake."""
    if not is_utf8(name) or name.startswith(".") or any(char.isspace() or not char.isprintable() for char in name):
        return False
    try:
        name.encode("idna")
    except UnicodeError:
        return False
    return True
