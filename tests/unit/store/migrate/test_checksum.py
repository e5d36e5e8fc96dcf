"""Covers store/migrate/checksum.py, using the published check values of the polynomials."""

import pytest

from store.migrate.checksum import CASTAGNOLI, IEEE, KOOPMAN, checksum, guess

CHECKED = b"123456789"


@pytest.mark.parametrize(("polynomial", "value"), [(IEEE, 0xCBF43926), (CASTAGNOLI, 0xE3069283), (KOOPMAN, 0x2D3DD0AE)])
def test_known_polynomials(polynomial, value):
    """O547: any polynomial may have been chosen; the ones that Go has a name for are recognised."""
    assert checksum(polynomial)(CHECKED) == value
    assert guess(CHECKED, value) == polynomial


def test_unknown_polynomial():
    """Computed as well, and not guessed."""
    value = checksum(0xD419CC15)(CHECKED)
    assert value == 0x87315576  # CRC-32D
    assert guess(CHECKED, value) is None
