"""Covers server/nats/credentials.py.

tests/integration/test_nats_security.py checks that real NATS servers accept the credentials.
"""

import base64
from pathlib import Path

import nkeys
import pytest

from server.errors import OptionError
from server.nats.credentials import CREDENTIALS_KEY, SEED_KEY, KeyFile, UserKey
from tests.support.nats_jwt import Key, Operator, user_key


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """A file to write."""
    return tmp_path / "key"


def read(path: Path, content: str, key: str) -> UserKey:
    """What a file with `content` holds."""
    path.write_bytes(content.encode())
    return KeyFile(str(path), key).read()


def refusal(path: Path, content: str, key: str) -> OptionError:
    """The refusal of a file with `content`."""
    with pytest.raises(OptionError) as caught:
        read(path, content, key)
    return caught.value


@pytest.mark.parametrize(
    "layout", ["{}", "{}\n", "  {}\r\n", "# of the server\n\n{}\n\n", "-----BEGIN-----\n{}\n---END---"]
)
def test_seed_is_found_whatever_is_around_it(path: Path, layout: str) -> None:
    """O162: a bare seed with or without newline, and a decorated one, as NATS's tools write them."""
    key = user_key()
    found = read(path, layout.format(key.seed), SEED_KEY)
    assert (found.seed.decode(), found.public_key, found.jwt) == (key.seed, key.public, "")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_files_of_windows(path: Path, encoding: str) -> None:
    """O160, O162: editors and shells there begin a file with a mark, or write two bytes for each character."""
    key, content = user_key(), Operator().credentials("bob")
    path.write_bytes(f"{key.seed}\r\n".encode(encoding))
    assert KeyFile(str(path), SEED_KEY).read().seed.decode() == key.seed
    path.write_bytes(content.encode(encoding))
    assert KeyFile(str(path), CREDENTIALS_KEY).read().jwt in content.split("\n")


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_credentials_hold_jwt_and_seed(path: Path, newline: str) -> None:
    """O160: both are found, also in a file that was edited on Windows."""
    content = Operator().credentials("bob")
    found = read(path, content.replace("\n", newline), CREDENTIALS_KEY)
    assert found.jwt in content.split("\n")
    assert found.jwt.count(".") == 2
    assert found.seed.decode() in content.split("\n")


@pytest.mark.parametrize("nonce", ["", "a nonce"])
def test_proof_is_the_signed_nonce(path: Path, nonce: str) -> None:
    """The signature is that of the key, in the alphabet of URLs without padding; the seed is not in the proof."""
    key = user_key()
    proof = read(path, key.seed, SEED_KEY).proof(nonce)
    assert set(proof) == {"nkey", "sig"}
    assert proof["nkey"] == key.public
    signature = base64.urlsafe_b64decode(proof["sig"] + "==")
    assert nkeys.from_seed(key.seed.encode()).verify(nonce.encode(), signature)
    assert "=" not in proof["sig"]


def test_proof_of_credentials_names_the_user_by_jwt(path: Path) -> None:
    """A server in operator mode knows no public keys of users."""
    found = read(path, Operator().credentials("bob"), CREDENTIALS_KEY)
    proof = found.proof("n")
    assert set(proof) == {"jwt", "sig"}
    assert proof["jwt"] == found.jwt


def test_file_is_read_at_each_call(path: Path) -> None:
    """Keys are renewed while we run."""
    first, second = user_key(), user_key()
    path.write_text(first.seed)
    file = KeyFile(str(path), SEED_KEY)
    assert file.read().public_key == first.public
    path.write_text(second.seed)
    assert file.read().public_key == second.public


def test_names_are_expanded_as_by_nats_clients(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`~` and variables of the environment."""
    key = user_key()
    path.write_text(key.seed)
    monkeypatch.setenv("HOME", str(path.parent))
    monkeypatch.setenv("KEY_NAME", path.name)
    for name in ("~/key", "$HOME/key", "~/${KEY_NAME}"):
        assert KeyFile(name, SEED_KEY).read().public_key == key.public


SEED = "NKey seed"
CREDENTIALS = "NATS credentials"
NO_SEED = "contains no user NKey seed (a line that begins with SU)"
NO_JWT = "contains no user JWT"


@pytest.mark.parametrize(
    ("content", "key", "kind", "reason"),
    [
        ("", SEED_KEY, SEED, NO_SEED),
        ("hidden", SEED_KEY, SEED, NO_SEED),
        (user_key().public, SEED_KEY, SEED, NO_SEED),
        (Key(nkeys.PREFIX_BYTE_ACCOUNT).seed, SEED_KEY, SEED, NO_SEED),
        (user_key().seed[:-1], SEED_KEY, SEED, "contains a corrupt NKey seed"),
        (user_key().seed[:10], SEED_KEY, SEED, "contains a corrupt NKey seed"),
        ("SU", SEED_KEY, SEED, "contains a corrupt NKey seed"),
        (user_key().seed + "AAAAAAAA", SEED_KEY, SEED, "contains a corrupt NKey seed"),
        (user_key().seed, CREDENTIALS_KEY, CREDENTIALS, NO_JWT),
        (Operator().credentials("bob").partition("*")[0], CREDENTIALS_KEY, CREDENTIALS, NO_SEED),
    ],
    ids=lambda value: value if value.startswith("holds") else "x",  # keys are new in every process
)
def test_unusable_content_is_refused_and_not_shown(path: Path, content: str, key: str, kind: str, reason: str) -> None:
    """O162: the text names the file, never what is in it, and neither does a cause."""
    error = refusal(path, content, key)
    assert str(error) == f'{kind} file "{path}" {reason}'
    assert error.option == key
    assert error.__context__ is None


def test_seed_with_a_wrong_letter_is_refused(path: Path) -> None:
    """Its checksum is looked at, which the library does not do: NATS would only say that we are not welcome."""
    seed = user_key().seed
    wrong = seed[:20] + ("A" if seed[20] != "A" else "B") + seed[21:]
    assert str(refusal(path, wrong, SEED_KEY)).endswith("contains a corrupt NKey seed")


def test_secrets_are_in_no_representation(path: Path) -> None:
    """What is logged by mistake shows the public key only."""
    found = read(path, Operator().credentials("bob"), CREDENTIALS_KEY)
    assert found.public_key in repr(found)
    assert found.seed.decode() not in repr(found)
    assert found.jwt not in repr(found)
