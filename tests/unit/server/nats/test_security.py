"""Covers server/nats/security.py."""

from collections.abc import Callable
from pathlib import Path

import pytest

from server.config.client_tls import ClientTls
from server.config.option_error import OptionError
from server.nats.address import Login
from server.nats.credentials import CREDENTIALS_KEY, SEED_KEY, KeyFile
from server.nats.dial import Security
from server.nats.security import build_security
from server.nats.tls import EmbeddedServerTls
from tests.support.nats_jwt import Operator, user_key

LOGIN = Login(user="u", password="p")


def build(
    *,
    client_tls: ClientTls | None = None,
    credentials: str = "",
    seed: str = "",
    own_server: EmbeddedServerTls | None = None,
) -> Security:
    """Build the security settings with the credentials above."""
    return build_security(
        login=LOGIN,
        client_tls=client_tls or ClientTls(),
        credentials_file=credentials,
        nkey_seed_file=seed,
        own_server=own_server,
    )


def refusal(build_it: Callable[[], Security]) -> OptionError:
    """The refusal that calling raises."""
    with pytest.raises(OptionError) as caught:
        build_it()
    return caught.value


def test_without_options_there_is_the_login_alone() -> None:
    """O246: TLS only if the NATS server demands it, with the name of its address."""
    security = build()
    assert security.login == LOGIN
    assert (security.key_file, security.tls_required, security.server_name) == (None, False, "")


def test_options_of_tls_are_passed_on() -> None:
    """O73, O171."""
    security = build(client_tls=ClientTls(secure=True, server_name="n"))
    assert (security.tls_required, security.server_name) == (True, "n")
    assert security.tls_context() is security.tls_context()


def test_key_files_are_in_addition_to_the_login(tmp_path: Path) -> None:
    """O245: whichever is given."""
    seed, credentials = tmp_path / "seed", tmp_path / "creds"
    seed.write_text(user_key().seed)
    credentials.write_text(Operator().credentials("bob"))
    for security, key_file in (
        (build(seed=str(seed)), KeyFile(str(seed), SEED_KEY)),
        (build(credentials=str(credentials)), KeyFile(str(credentials), CREDENTIALS_KEY)),
    ):
        assert (security.login, security.key_file) == (LOGIN, key_file)


def test_files_are_looked_at_before_anything_is_dialled(tmp_path: Path) -> None:
    """O162: any unreadable file prevents the start, and the error names the file and the reason."""
    missing = str(tmp_path / "missing")
    reason = f'"{missing}" cannot be read: no such file or directory'
    cases = (
        (lambda: build(credentials=missing), f"NATS credentials file {reason}"),
        (lambda: build(seed=missing), f"NKey seed file {reason}"),
        (lambda: build(client_tls=ClientTls(ca=missing)), f"client CA file {reason}"),
        (lambda: build(client_tls=ClientTls(cert=missing, key=missing)), f"client certificate file {reason}"),
        (lambda: build(own_server=EmbeddedServerTls(((missing, missing),))), f"TLS certificate file {reason}"),
    )
    for build_it, text in cases:
        assert str(refusal(build_it)) == text


def test_one_key_only() -> None:
    """A NATS server takes one proof; which of both would be chance."""
    error = refusal(lambda: build(credentials="a", seed="b"))
    assert str(error).startswith("credentials cannot be combined with nkey_seed_file: ")
    assert error.option == "nkey_seed_file"
