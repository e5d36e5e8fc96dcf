"""The sizes that depend on the memory limit."""

import subprocess
import sys

import pytest

from stan_common.memory_budget import LIMIT_VARIABLE, MIB


@pytest.mark.slow
@pytest.mark.parametrize(("limit", "size_mib"), [("0", 32), ("2Gi", 32), ("1Gi", 32), ("1023Mi", 7), ("256Mi", 1)])
def test_read_cache_is_large_only_with_at_least_one_gibibyte(limit, size_mib):
    program = "from store.constants import READ_CACHE_MAX_BYTES; print(READ_CACHE_MAX_BYTES)"
    output = subprocess.check_output([sys.executable, "-c", program], env={LIMIT_VARIABLE: limit})
    assert int(output) // MIB == size_mib
