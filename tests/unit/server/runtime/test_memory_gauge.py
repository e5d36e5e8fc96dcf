"""Covers server/runtime/memory_gauge.py, with imitations of /proc and of the cgroup file systems."""

import mmap
import os

import pytest

from server.runtime.memory_gauge import find_gauge
from stan_common.memory_budget import LIMIT_VARIABLE, MIB

V1 = {
    "cgroup": "4:memory:/pod/server",
    "mountinfo": "2 1 0:2 / {} ro - cgroup cgroup rw,memory",
    "pod/memory.limit_in_bytes": "1000",
    "pod/memory.stat": "rss 1\nshmem 1\ntotal_cache 900\ntotal_rss 70\ntotal_rss_huge 50\ntotal_shmem 7",
    "pod/server/memory.limit_in_bytes": "2000",
    "pod/server/memory.stat": "total_rss 5",
}
V2 = {
    "cgroup": "0::/",
    "mountinfo": "2 1 0:2 / {} ro - cgroup2 cgroup2 rw",
    "memory.max": "1000",
    "memory.stat": "anon 60\nfile 900\nsock 6\nshmem 7\nslab_reclaimable 20\nslab_unreclaimable 4\nactive_anon 60",
}
WITHOUT_STATISTICS = V2 | {"memory.max": str(MIB), "memory.stat": "unreadable"}
PROCESSES = {
    "statm": "900 50 20 1 0 1 0",
    f"task/{os.getpid()}/children": "7 ",
    "../7/statm": "900 15 10 1 0 1 0",
}


def process(tmp_path, files):
    directory = tmp_path / "self"
    for name, content in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(content.format(directory) + "\n")
    return directory


@pytest.mark.spec("B485")
@pytest.mark.parametrize("environment", [{}, {LIMIT_VARIABLE: "500"}, {LIMIT_VARIABLE: "1MB"}])
@pytest.mark.parametrize("files", [V1, V2])
def test_cgroup_with_the_lowest_limit_is_measured_without_its_page_cache(tmp_path, files, environment):
    gauge = find_gauge(environment, process(tmp_path, files))
    assert (gauge.limit_bytes, gauge.used_bytes()) == (1000, 77)


@pytest.mark.spec("B485")
def test_server_and_its_children_are_measured_if_no_cgroup_reports_its_memory(tmp_path):
    gauge = find_gauge({}, process(tmp_path, PROCESSES | WITHOUT_STATISTICS))
    assert (gauge.limit_bytes, gauge.used_bytes()) == (MIB, 35 * mmap.PAGESIZE)


def test_memory_counts_as_free_without_proc(tmp_path):
    assert find_gauge({}, process(tmp_path, WITHOUT_STATISTICS)).used_bytes() == 0


@pytest.mark.spec("B485")
def test_configured_limit_alone_withholds_no_deliveries(tmp_path):
    """Many subscriptions can keep a server above that limit, and nothing kills it there."""
    assert find_gauge({LIMIT_VARIABLE: "1MB"}, process(tmp_path, PROCESSES)) is None


def test_there_is_no_gauge_without_a_limit(tmp_path):
    assert find_gauge({}, tmp_path) is None
    assert find_gauge({LIMIT_VARIABLE: "0"}, process(tmp_path, V2)) is None
