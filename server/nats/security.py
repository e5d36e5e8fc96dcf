"""Builds the credentials and TLS settings for connections to NATS (O73-O76, O160-O163, O171, O240-O246).

Every file is read once at startup, so that an invalid one prevents the server from starting (O162). Changes are picked
up at each connection attempt.
"""

from server.config.client_tls import ClientTls
from server.config.option_error import OptionError

from .address import Login
from .credentials import CREDENTIALS_KEY, SEED_KEY, KeyFile
from .dial import Security
from .tls import EmbeddedServerTls, TlsFiles


def build_security(
    *,
    login: Login,
    client_tls: ClientTls,
    credentials_file: str,
    nkey_seed_file: str,
    own_server: EmbeddedServerTls | None,
) -> Security:
    """Return the settings for all NATS connections of this process. An empty file name means "not configured".

    Raises OptionError for an unusable file. The message never contains the file's content.
    """
    if credentials_file and nkey_seed_file:
        raise OptionError(
            f"{CREDENTIALS_KEY} cannot be combined with {SEED_KEY}: a connection authenticates with only one key",
            option=SEED_KEY,
        )
    key_file = None
    if credentials_file:
        key_file = KeyFile(credentials_file, CREDENTIALS_KEY)
    elif nkey_seed_file:
        key_file = KeyFile(nkey_seed_file, SEED_KEY)
    if key_file is not None:
        key_file.read()
    tls = TlsFiles(client_tls, own_server)
    tls.context()
    return Security(
        login=login,
        key_file=key_file,
        tls_context=tls.context,
        tls_required=client_tls.is_required,
        server_name=client_tls.server_name,
        tls_first=own_server is not None and own_server.awaits_tls,
    )
