"""NKey seed and credentials files. tests/integration/nats/test_security.py uses them with real NATS servers."""

import base64
from pathlib import Path

import nkeys
import pytest

from server.errors import OptionError
from server.nats.credentials import CREDENTIALS_KEY, SEED_KEY, KeyFile, UserKey
from tests.support.network.nats_jwt import Key, Operator, user_key


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "key"


def read(path: Path, content: str, key: str) -> UserKey:
    """Write `content` to the file, and read it as a key file."""
    path.write_bytes(content.encode())
    return KeyFile(str(path), key).read()


def refusal(path: Path, content: str, key: str) -> OptionError:
    """Return the error for a key file with this content."""
    with pytest.raises(OptionError) as caught:
        read(path, content, key)
    return caught.value


@pytest.mark.spec("O162")
@pytest.mark.parametrize(
    "layout", ["{}", "{}\n", "  {}\r\n", "# of the server\n\n{}\n\n", "-----BEGIN-----\n{}\n---END---"]
)
def test_bare_and_decorated_seeds_are_read(path: Path, layout: str) -> None:
    key = user_key()
    found = read(path, layout.format(key.seed), SEED_KEY)
    assert (found.seed.decode(), found.public_key, found.jwt) == (key.seed, key.public, "")


@pytest.mark.spec("O160", "O162")
@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"])
def test_files_with_a_bom_or_in_utf16_are_read(path: Path, encoding: str) -> None:
    key, content = user_key(), Operator().credentials("bob")
    path.write_bytes(f"{key.seed}\r\n".encode(encoding))
    assert KeyFile(str(path), SEED_KEY).read().seed.decode() == key.seed
    path.write_bytes(content.encode(encoding))
    assert KeyFile(str(path), CREDENTIALS_KEY).read().jwt in content.split("\n")


@pytest.mark.spec("O162")
def test_comment_in_latin_1_is_ignored(path: Path) -> None:
    key = user_key()
    path.write_bytes(f"# café\n{key.seed}\n".encode("latin-1"))
    assert KeyFile(str(path), SEED_KEY).read().public_key == key.public


@pytest.mark.spec("O160")
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
def test_credentials_file_yields_jwt_and_seed(path: Path, newline: str) -> None:
    content = Operator().credentials("bob")
    found = read(path, content.replace("\n", newline), CREDENTIALS_KEY)
    assert found.jwt in content.split("\n")
    assert found.jwt.count(".") == 2
    assert found.seed.decode() in content.split("\n")


@pytest.mark.parametrize("nonce", ["", "a nonce"])
def test_authentication_proof_has_the_public_key_and_the_signed_nonce(path: Path, nonce: str) -> None:
    key = user_key()
    proof = read(path, key.seed, SEED_KEY).proof(nonce)
    assert set(proof) == {"nkey", "sig"}
    assert proof["nkey"] == key.public
    signature = base64.urlsafe_b64decode(proof["sig"] + "==")
    assert nkeys.from_seed(key.seed.encode()).verify(nonce.encode(), signature)
    assert "=" not in proof["sig"]


def test_proof_of_a_credentials_file_has_the_jwt_instead_of_the_public_key(path: Path) -> None:
    found = read(path, Operator().credentials("bob"), CREDENTIALS_KEY)
    proof = found.proof("n")
    assert set(proof) == {"jwt", "sig"}
    assert proof["jwt"] == found.jwt


def test_file_is_reread_on_each_call(path: Path) -> None:
    first, second = user_key(), user_key()
    path.write_text(first.seed)
    file = KeyFile(str(path), SEED_KEY)
    assert file.read().public_key == first.public
    path.write_text(second.seed)
    assert file.read().public_key == second.public


def test_tilde_and_environment_variables_in_the_path_are_expanded(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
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


@pytest.mark.spec("O162")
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
def test_invalid_content_is_refused_and_not_shown(path: Path, content: str, key: str, kind: str, reason: str) -> None:
    error = refusal(path, content, key)
    assert str(error) == f'{kind} file "{path}" {reason}'
    assert error.option == key
    assert error.__context__ is None


def test_nkey_seed_with_a_wrong_checksum_is_refused(path: Path) -> None:
    """The library does not verify the checksum, so NATS would report only an authorization error."""
    seed = user_key().seed
    wrong = seed[:20] + ("A" if seed[20] != "A" else "B") + seed[21:]
    assert str(refusal(path, wrong, SEED_KEY)).endswith("contains a corrupt NKey seed")


def test_repr_contains_no_secret(path: Path) -> None:
    found = read(path, Operator().credentials("bob"), CREDENTIALS_KEY)
    assert found.public_key in repr(found)
    assert found.seed.decode() not in repr(found)
    assert found.jwt not in repr(found)
