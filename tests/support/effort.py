"""The size of tests, which the variable TEST_EFFORT selects.

The default of 1 is the full size. `tools/soak` sets a higher value, which multiplies the number of random inputs.
`tools/check --routine` sets 0, which shrinks the slow tests and deselects those with the marker `full`.
"""

import os
from typing import Final

import pytest

EFFORT: Final = int(os.environ.get("TEST_EFFORT", "1"))
IS_ROUTINE: Final = EFFORT == 0


def sized[T](*, routine: T, full: T) -> T:
    """Return a size, or a list of variants, for this run."""
    return routine if IS_ROUTINE else full


def examples(count: int) -> int:
    """Return the number of random inputs for this run, given that of the full size."""
    return sized(routine=max(1, count // 4), full=count * EFFORT)


def seeds(*, quick: int, slow: int) -> pytest.MarkDecorator:
    """Parametrize a test with `quick` values of `seed`, and with `slow` more that are marked as slow."""
    end = sized(routine=quick + examples(slow), full=examples(quick + slow))
    more = [pytest.param(seed, marks=pytest.mark.slow) for seed in range(quick, end)]
    return pytest.mark.parametrize("seed", [*range(quick), *more])


def counts(*, quick: int, slow: int) -> pytest.MarkDecorator:
    """Parametrize a test with two values of `count`: `quick`, and `slow`, which only the full size includes."""
    if IS_ROUTINE:
        return pytest.mark.parametrize("count", [quick])
    return pytest.mark.parametrize("count", [quick, pytest.param(examples(slow), marks=pytest.mark.slow)])
