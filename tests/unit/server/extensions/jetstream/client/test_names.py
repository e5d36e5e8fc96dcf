"""Every STAN name has a legal JetStream name of its own."""

import pytest

from server.extensions.jetstream.client.names import candidates
from server.protocol.names import is_jetstream_name

NAMES = ("a.b", "a-b", "a b", "a/b", "a\\b", "<a>", "a*", "", " ", "é" * 200, "é" * 201, "a\r\nPUB x 0")


@pytest.mark.parametrize(("name", "released"), [("orders.eu", "orders-eu"), ("a<b", "a<b"), ("büro:1", "büro:1")])
def test_name_that_earlier_releases_used_is_the_first_candidate(name, released):
    assert candidates(name)[0] == released


def test_last_candidates_are_legal_and_distinct():
    qualifiers = [(), ("x",), ("x", "y"), ("xy",)]
    found = [candidates(name, *more) for name in NAMES for more in qualifiers]
    assert all(is_jetstream_name(one) for names in found for one in names)
    assert len({names[-1] for names in found}) == len(found)


def test_hash_suffix_of_generated_jetstream_names_does_not_change():
    """Existing streams and consumers are looked up by names that contain this hash."""
    assert candidates("a b.c", "client") == ("a-b-c-d0601d6f40",)
