"""The content of a load payload can be verified from its ID."""

import pytest

from tests.support.clients.load import id_of, payload_of


@pytest.mark.parametrize("unique_id", ["pub0-0", "pub1-99999", "marker-1"])
def test_intact_payload_yields_its_id(unique_id: str) -> None:
    assert id_of(payload_of(unique_id)) == unique_id


@pytest.mark.parametrize(
    "damage", [lambda p: p[:-1], lambda p: p + b"x", lambda p: p.replace(b"|", b"-"), lambda _: b""]
)
def test_corrupt_payload_is_not_mistaken_for_a_published_message(damage: object) -> None:
    """R2."""
    assert callable(damage)
    assert id_of(damage(payload_of("pub0-1"))).startswith("damaged payload")
