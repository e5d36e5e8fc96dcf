"""Fixtures for tests that run within one process."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from store.encryption import operator_key
from tests.support.clocks.steady_loop import SteadyLoop
from tests.support.stores.snapshot_threads import await_removals


def pytest_asyncio_loop_factories() -> dict[str, type[SteadyLoop]]:
    """Keep a stall of the test process from triggering the short timeouts of asynchronous tests."""
    return {"steady": SteadyLoop}


@pytest.fixture(scope="module", autouse=True)
def _cheap_key_derivation() -> Iterator[None]:
    """Make key derivation cheap, which saves 50 ms for each of a thousand keys.

    The setting is restored for other tests, which open data that real servers encrypted.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(operator_key, "SCRYPT_COST", 2)
        yield


@pytest.fixture
def tmp_path(tmp_path: Path) -> Iterator[Path]:
    """Let the threads that remove snapshots finish first. They would otherwise log a failure during the next test."""
    yield tmp_path
    await_removals()
