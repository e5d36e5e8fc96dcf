"""The random tokens in the subjects that the server generates."""

import re

import pytest

from server.protocol.tokens import new_token


@pytest.mark.spec("B16", "B17")
def test_tokens_are_22_alphanumeric_characters_and_unique() -> None:
    tokens = {new_token() for _ in range(1000)}
    assert len(tokens) == 1000
    assert all(re.fullmatch(r"[A-Za-z0-9]{22}", token) for token in tokens)
    assert len(set("".join(tokens))) == 62
