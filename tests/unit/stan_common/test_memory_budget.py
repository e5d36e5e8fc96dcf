"""Covers stan_common/memory_budget.py, with imitations of /proc and of the cgroup file systems."""

import pytest

from server.config.units import parse_size
from stan_common.memory_budget import BUDGET_MAX_BYTES, LIMIT_VARIABLE, MIB, budget_for, find_limit, parse_limit

V1 = "cgroup cgroup rw,memory"
V2 = "cgroup2 cgroup2 rw"
NONE = 9223372036854771712
STAT = "cache 1\nhierarchical_memory_limit {}\nhierarchical_memsw_limit 2\ntotal_cache 3"


@pytest.mark.spec("O880")
@pytest.mark.parametrize(
    ("kind", "cgroup", "root", "files", "limit"),
    [
        (V2, "0::/", "/", {"memory.max": 100, "memory.high": "max"}, 100),
        (V2, "0::/", "/", {"memory.max": "max"}, 0),
        (V2, "0::/a/b", "/", {"a/b/memory.max": 200, "a/memory.max": 100, "c/memory.max": 1}, 100),
        (V2, "0::/a:b", "/", {"a:b/memory.max": 200, "a:b/memory.high": 100}, 100),
        (V1, "4:memory:/docker/a\n0::/", "/docker/a", {"memory.limit_in_bytes": 100}, 100),
        (V1, "4:memory:/", "/docker/a", {"memory.limit_in_bytes": 100}, 100),
        (V1, "4:cpu,memory:/a\n3:pids:/b", "/", {"a/memory.limit_in_bytes": 100}, 100),
        (V1, "4:memory:/", "/", {"memory.limit_in_bytes": NONE, "memory.stat": STAT.format(NONE)}, 0),
        (V1, "4:memory:/ecs/a", "/ecs/a", {"memory.limit_in_bytes": NONE, "memory.stat": STAT.format(100)}, 100),
        (V1, "4:memory:/a", "/", {"a/memory.stat": STAT.format(100), "memory.stat": STAT.format(NONE)}, 100),
        (V1, "4:memory:/a", "/", {"memory.stat": STAT.format(100)}, 100),
        (V1, "4:memory:/", "/", {"memory.limit_in_bytes": 100, "memory.stat": "cache 1"}, 100),
        (V1, "nonsense", "/", {}, 0),
    ],
)
def test_the_lowest_limit_of_the_cgroups_applies(tmp_path, kind, cgroup, root, files, limit):
    mounts = f"1 0 8:1 / / rw - ext4 /dev/a rw\n2 1 0:2 {root} {tmp_path} ro shared:1 - {kind}"
    for name, content in (files | {"cgroup": cgroup, "mountinfo": mounts}).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{content}\n")
    assert find_limit({}, tmp_path) == find_limit({LIMIT_VARIABLE: "much"}, tmp_path) == limit
    assert find_limit({LIMIT_VARIABLE: "1MB"}, tmp_path) == MIB
    assert find_limit({LIMIT_VARIABLE: "0"}, tmp_path) == 0


def test_there_is_no_limit_without_cgroups(tmp_path):
    assert find_limit({}, tmp_path) == 0


def test_the_variable_has_the_units_of_options():
    for text in ("104857600", "100M", "100MB", "100Mi", "1 GiB"):
        assert parse_limit(text) == parse_size(text)


def test_the_budget_is_bounded():
    assert 0 < budget_for(1) < budget_for(100 * MIB) < budget_for(1 << 30) == budget_for(1 << 40) == BUDGET_MAX_BYTES
    assert budget_for(0) == BUDGET_MAX_BYTES
