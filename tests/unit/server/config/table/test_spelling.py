"""The search for the nearest name, which serves both keys and flags."""

import pytest

from server.config.table.spelling import nearest


@pytest.mark.parametrize(
    ("one", "other"),
    [
        ("secure", "insecure"),
        ("advertise", "no_advertise"),
        ("sql_caching", "sql_no_caching"),
        ("tlsverify", "tls-skip-verify"),
        ("encrypt", "unencrypted"),
        ("encrypt", "decrypt"),
        ("allow_tls", "allow_non_tls"),
        ("enable_sublist_cache", "disable_sublist_cache"),
    ],
)
def test_opposites_are_not_suggested_for_each_other(one, other):
    assert nearest(one, [other]) == nearest(other, [one]) == (0, "")
