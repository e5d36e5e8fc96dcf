"""Builds TLS contexts that accept the same certificates as the original, on every Python version (O631).

Go accepts short keys, a CA without the key usage extension, and an intermediate CA as a trust anchor.
`ssl.create_default_context` rejects short keys always, the missing extension from Python 3.13 on, and the intermediate
CA before 3.13. Cipher suites and TLS versions are Python's defaults.
"""

import ssl
from collections.abc import Callable
from typing import Final

LEVEL_SHORT_KEYS: Final = 1
"""The OpenSSL security level that accepts 1024-bit RSA keys. Python's default level, 2, requires 2048 bits."""

LEVEL_ANY: Final = 0
"""The OpenSSL security level that also accepts SHA-1 signatures."""

_WEAK: Final = ("TOO_SMALL", "TOO_WEAK")
"""The suffixes of the error reasons with which OpenSSL rejects a weak certificate."""


def client_context(*, verifies: bool = True, kind: type[ssl.SSLContext] = ssl.SSLContext) -> ssl.SSLContext:
    """Return a client context with no trusted CAs. With `verifies`, it checks the server's chain and host name."""
    context = kind(ssl.PROTOCOL_TLS_CLIENT)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    _set_level(context, LEVEL_SHORT_KEYS)
    if not verifies:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


def system_context() -> ssl.SSLContext:
    """Return a verifying client context that trusts the system's CAs, or those in SSL_CERT_FILE and SSL_CERT_DIR."""
    context = client_context()
    context.load_default_certs()
    return context


def load_certificate(context: ssl.SSLContext, cert: str, key: str, password: Callable[[], str] | str) -> None:
    """Load the local certificate and key, lowering the security level if the certificate is weak.

    Raises SSLError if the certificate cannot be used at any level.
    """
    try:
        context.load_cert_chain(cert, key, password)
    except ssl.SSLError as error:
        if not (error.reason or "").endswith(_WEAK):
            raise
        _set_level(context, LEVEL_ANY)
        context.load_cert_chain(cert, key, password)


def _set_level(context: ssl.SSLContext, level: int) -> None:
    names = [cipher["name"] for cipher in context.get_ciphers() if cipher["protocol"] != "TLSv1.3"]
    context.set_ciphers(f"{':'.join(names)}:@SECLEVEL={level}")
