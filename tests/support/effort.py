"""The number of random inputs that tests draw. Long runs multiply it by the variable TEST_EFFORT."""

import os

import pytest


def examples(count: int) -> int:
    """The value for `max_examples`, which is `count` in a normal run."""
    return count * int(os.environ.get("TEST_EFFORT", "1"))


def seeds(*, quick: int, slow: int) -> pytest.MarkDecorator:
    """Run a test with `quick` values of `seed` in the quick tier, and with `slow` more in the second tier."""
    more = [pytest.param(seed, marks=pytest.mark.slow) for seed in range(quick, examples(quick + slow))]
    return pytest.mark.parametrize("seed", [*range(quick), *more])


def counts(*, quick: int, slow: int) -> pytest.MarkDecorator:
    """Run a test with a `count` of `quick` inputs in the quick tier, and again with `slow` in the second tier."""
    return pytest.mark.parametrize("count", [quick, pytest.param(examples(slow), marks=pytest.mark.slow)])
