"""Generates tokens: random, unguessable names that are valid in a NATS subject."""

import secrets
import string
from typing import Final

TOKEN_LENGTH: Final = 22
"""Number of characters in a random ID, such as that of an ack inbox. The original uses the same (B16)."""

_ALPHABET: Final = string.ascii_letters + string.digits


def new_token() -> str:
    """Return 22 random letters and digits, to name an ack inbox, a cluster's inboxes or a process (B16, B17)."""
    number = secrets.randbelow(len(_ALPHABET) ** TOKEN_LENGTH)  # one system call instead of one per character
    letters: list[str] = []
    for _ in range(TOKEN_LENGTH):
        number, letter = divmod(number, len(_ALPHABET))
        letters.append(_ALPHABET[letter])
    return "".join(letters)
