"""Options for encryption at rest, and the handling of the key."""

import platform

import pytest

from server.config.models.encryption import KEY_VARIABLE, OLD_KEYS_VARIABLE, EncryptionOptions, take_keys
from server.errors import OptionError
from store.encryption.ciphers import Cipher


def options(*, environ: dict[str, str] | None = None, **fields: object) -> EncryptionOptions:
    """Return validated encryption options."""
    made = EncryptionOptions.from_fields(fields, environ or {})
    made.check()
    return made


@pytest.mark.spec("O36", "O38", "O571", "O578")
@pytest.mark.parametrize(
    ("fields", "variable", "must_encrypt"),
    [
        ({}, "", "no key"),
        ({}, "v", None),
        ({"encrypt": True}, "v", True),
        ({"key": "k"}, "", True),
        ({"key": "k"}, "v", True),
        ({"key": "k", "encrypt": False}, "", False),
        ({"encrypt": False}, "v", False),
        ({"encrypt": False}, "", "no key"),
    ],
)
def test_key_option_implies_encryption_unless_it_is_disabled_but_a_key_in_the_environment_does_not(
    fields: dict[str, object], variable: str, must_encrypt: bool | str | None
) -> None:
    made = options(environ={KEY_VARIABLE: variable}, **fields).operator_key()
    assert (made.must_encrypt if made else "no key") == must_encrypt


@pytest.mark.spec("O37", "O571")
def test_missing_key_and_unknown_cipher_are_refused() -> None:
    with pytest.raises(OptionError, match=r"^encryption key required$"):
        options(encrypt=True)
    with pytest.raises(OptionError, match=r"^encryption cipher not supported$"):
        options(key="k", cipher="CHAHA")


@pytest.mark.spec("O37")
def test_cipher_name_ignores_case_and_the_default_depends_on_the_cpu(monkeypatch: pytest.MonkeyPatch) -> None:
    for machine, name, expected in (
        ("x86_64", "", Cipher.AES),
        ("aarch64", "", Cipher.CHACHA),
        ("x86_64", "ChaCha", Cipher.CHACHA),
        ("aarch64", "aes", Cipher.AES),
    ):
        monkeypatch.setattr(platform, "machine", lambda machine=machine: machine)
        made = options(key="k", cipher=name).operator_key()
        assert made is not None
        assert made.cipher == expected


@pytest.mark.spec("O38", "O571")
def test_key_variable_overrides_the_option_and_old_keys_follow_it() -> None:
    made = options(key="given", environ={KEY_VARIABLE: "variable", OLD_KEYS_VARIABLE: "a b\n\nc\n"})
    assert made.key.texts == [b"variable", b"a b", b"c"]


@pytest.mark.spec("O572")
def test_encryption_key_is_wiped_from_memory_and_from_the_environment() -> None:
    """A placeholder replaces the key, so that a configuration reload does not report the key as changed."""
    environ = {KEY_VARIABLE: "secret", "PATH": "/bin"}
    made = options(encrypt=True, environ=environ)
    (text,) = made.key.texts
    assert "secret" not in f"{made} {made!r}"
    placeholders = take_keys(environ)
    assert environ == {"PATH": "/bin"}
    made.key.forget()
    assert (text, made.operator_key()) == (bytes(6), None)
    assert options(encrypt=True, environ=environ | placeholders) == made


@pytest.mark.spec("O227")
def test_options_with_different_encryption_keys_compare_unequal_even_after_a_key_is_wiped() -> None:
    """A reload relies on this comparison to report that a changed key needs a restart."""
    first = options(key="a")
    first.key.forget()
    assert options(key="a") == first
    assert options(key="b") != first
