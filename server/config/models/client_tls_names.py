"""The names of the TLS options in messages. They are apart from `client_tls`, which imports pydantic. Pure."""

from typing import Final

CERT_OPTION: Final = "--tls_client_cert"
KEY_OPTION: Final = "--tls_client_key"
CA_OPTION: Final = "--tls_client_cacert"
