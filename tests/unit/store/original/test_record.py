"""Covers store/original/record.py: reading records, reporting damage, and the published check values of the CRCs."""

import struct
import zlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.errors import CorruptionError
from store.original.record import CASTAGNOLI, IEEE, KOOPMAN, checksum, first_offset, guess, read_records
from tests.support.original.store import VERSION, record

payloads = st.lists(st.tuples(st.integers(1, 255), st.binary(max_size=40)), max_size=6)

CHECKED = b"123456789"


def read(data, *, is_typed=True, crc=zlib.crc32):
    """Return the kind and payload of each record in a file."""
    return [(parsed.kind, parsed.payload) for parsed in read_records(data, "file", crc, is_typed=is_typed)]


@pytest.mark.spec("O530")
@given(payloads, st.integers(0, 40))
def test_records_are_read_with_or_without_trailing_zeros(written, zeros):
    data = VERSION + b"".join(record(payload, kind) for kind, payload in written)
    assert read(data) == written
    if written and zeros >= 8:
        assert read(data + bytes(zeros)) == written


@pytest.mark.spec("O534")
@given(payloads.filter(bool), st.data())
def test_truncation_within_a_record_is_reported_with_its_offset(written, draw):
    whole = [record(payload, kind) for kind, payload in written]
    data = VERSION + b"".join(whole)
    size = draw.draw(st.integers(1, len(data) - 1))
    ends = [len(VERSION) + sum(map(len, whole[:number])) for number in range(len(whole) + 1)]
    if size in ends:
        assert read(data[:size]) == written[: ends.index(size)]
        return
    begin = max((end for end in ends if end < size), default=0)
    with pytest.raises(CorruptionError, match=rf"^file, byte {begin} is damaged"):
        read(data[:size])


@pytest.mark.spec("O533", "O534", "O547")
@pytest.mark.parametrize(
    ("data", "text"),
    [
        (struct.pack("<I", 2), "expected version 1 of the original's format, found version 2"),
        (VERSION + record(b"abc")[:-1] + b"x", "byte 4 is damaged: expected a record with checksum 352441c2, found"),
        (
            VERSION + bytes(20) + b"x" + bytes(9),
            "expected zeros up to the end of the file, found other data at byte 24",
        ),
        (
            VERSION + record(b"abc", crc=checksum(CASTAGNOLI)),
            "with checksum 364b3fb7, which matches with -file_crc_poly 2197175160, found 352441c2",
        ),
    ],
    ids=["version", "checksum", "zeros", "polynomial"],
)
def test_damage_is_reported_with_offset_expected_and_actual_value(data, text):
    with pytest.raises(CorruptionError) as caught:
        read(data, is_typed=False)
    assert text in str(caught.value)


def test_empty_file_has_no_records():
    assert first_offset(b"", "file") == 0
    assert read(b"") == []


@pytest.mark.spec("O547")
@pytest.mark.parametrize(("polynomial", "value"), [(IEEE, 0xCBF43926), (CASTAGNOLI, 0xE3069283), (KOOPMAN, 0x2D3DD0AE)])
def test_crc_polynomials_predefined_in_go_are_recognised(polynomial, value):
    assert checksum(polynomial)(CHECKED) == value
    assert guess(CHECKED, value) == polynomial


def test_custom_crc_polynomial_is_computed_but_not_guessed():
    value = checksum(0xD419CC15)(CHECKED)
    assert value == 0x87315576  # CRC-32D
    assert guess(CHECKED, value) is None
