"""Creates keys, credentials and operator, account and user JWTs for a NATS server in operator mode."""

import base64
import json
import os

import nkeys

_UNLIMITED = {"subs": -1, "data": -1, "payload": -1, "imports": -1, "exports": -1, "wildcards": True, "conn": -1}


class Key:
    """An NKey with a random seed."""

    def __init__(self, prefix: int) -> None:
        self.seed: str = nkeys.encode_seed(os.urandom(32), prefix).decode()
        self._pair = nkeys.from_seed(self.seed.encode())
        self.public: str = self._pair.public_key.decode().rstrip("=")

    def sign(self, subject: str, name: str, claims: dict[str, object], expires_s: int = 0) -> str:
        """Return a JWT about the public key `subject`, signed with this key."""
        head = {"typ": "JWT", "alg": "ed25519-nkey"}
        body = {"jti": os.urandom(16).hex(), "iat": 1, "iss": self.public, "name": name, "sub": subject, "nats": claims}
        if expires_s:
            body["exp"] = expires_s
        text = f"{_encode(json.dumps(head).encode())}.{_encode(json.dumps(body).encode())}"
        return f"{text}.{_encode(self._pair.sign(text.encode()))}"


class Operator:
    """A NATS operator with one account other than the global one, which can issue any number of users."""

    def __init__(self) -> None:
        self._operator = Key(nkeys.PREFIX_BYTE_OPERATOR)
        self._account = Key(nkeys.PREFIX_BYTE_ACCOUNT)

    @property
    def configuration(self) -> str:
        """The nats-server configuration that admits the account's users."""
        own = self._operator.sign(self._operator.public, "operator", {"type": "operator", "version": 2})
        claims: dict[str, object] = {"type": "account", "version": 2, "limits": _UNLIMITED}
        account = self._operator.sign(self._account.public, "account", claims)
        preload = f"resolver_preload {{ {self._account.public}: {account} }}"
        return f"operator: {own}\nresolver: MEMORY\n{preload}\n"

    def credentials(self, name: str, *, subjects: list[str] | None = None, expires_s: int = 0) -> str:
        """Return the credentials file of a new user, who may use only `subjects`, or all subjects if that is None."""
        user = Key(nkeys.PREFIX_BYTE_USER)
        allowed: dict[str, object] = {} if subjects is None else {"allow": subjects}
        claims = {"type": "user", "version": 2, "subs": -1, "data": -1, "payload": -1, "pub": allowed, "sub": allowed}
        jwt = self._account.sign(user.public, name, claims, expires_s)
        return (
            f"-----BEGIN NATS USER JWT-----\n{jwt}\n------END NATS USER JWT------\n\n"
            "************************* IMPORTANT *************************\n"
            "NKEY Seed printed below can be used to sign and prove identity.\n"
            "NKEYs are sensitive and should be treated as secrets.\n\n"
            f"-----BEGIN USER NKEY SEED-----\n{user.seed}\n------END USER NKEY SEED------\n\n"
            "*************************************************************\n"
        )


def user_key() -> Key:
    return Key(nkeys.PREFIX_BYTE_USER)


def _encode(content: bytes) -> str:
    return base64.urlsafe_b64encode(content).rstrip(b"=").decode()
