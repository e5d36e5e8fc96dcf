"""Marks some of a test's parameters for a later tier than the others."""

from collections.abc import Iterable

import pytest


def slow(values: Iterable[object]) -> list[object]:
    """Return parameters that only the second tier runs, as in `["FILE", *slow(DRIVERS)]`."""
    return [pytest.param(value, marks=pytest.mark.slow) for value in values]


def full(values: Iterable[object]) -> list[object]:
    """Return parameters that the routine run leaves to `tools/check --all`."""
    return [pytest.param(value, marks=pytest.mark.full) for value in values]
