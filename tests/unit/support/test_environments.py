"""The setting that selects an environment, and the combinations that seeds draw."""

import itertools

import pytest

from tests.support import environments
from tests.support.environments import CONDITIONS, VARIABLE


def test_setting_is_a_list_of_words(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, "overlayfs, server=../other,")
    assert environments.selected().words == ("overlayfs", "server=../other")


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("distant,overlay", "unknown word 'overlay', allowed: overlayfs, "),
        ("server=", "unknown word 'server='"),
        ("small-memory,medium-memory", "'small-memory' cannot be combined with 'medium-memory'"),
        ("server=a,server=b", "'server=a' cannot be combined with 'server=b'"),
    ],
)
def test_wrong_word_is_named(text: str, error: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, text)
    with pytest.raises(ValueError, match=f"{VARIABLE}: {error}"):
        environments.selected()


def test_seeds_draw_every_pair_of_words() -> None:
    drawn = [environments.draw(seed) for seed in range(40)]
    assert drawn[7] == environments.draw(7)
    for pair in itertools.combinations(CONDITIONS, 2):
        assert any(set(pair) <= set(one.words) for one in drawn), pair
