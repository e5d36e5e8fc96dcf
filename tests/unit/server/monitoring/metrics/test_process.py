"""Reading the CPU time, memory and file descriptors of the process."""

import os
import resource
import subprocess
import sys

import pytest

from server.monitoring.metrics import process
from server.monitoring.metrics.process import STATM_PATH, ProcessStatistics, read_process

PAGE_BYTES = os.sysconf("SC_PAGE_SIZE")


class Used:
    """A result of getrusage."""

    ru_maxrss = 3000


@pytest.fixture
def told(monkeypatch):
    """Replace the operating system's process statistics with fixed values."""
    monkeypatch.setattr(resource, "getrusage", {resource.RUSAGE_SELF: Used}.__getitem__)
    monkeypatch.setattr(process.time, "process_time", lambda: 1.0)
    monkeypatch.setattr(process.os, "times", lambda: os.times_result((0, 0, 0.5, 0.25, 0)))
    monkeypatch.setattr(process.descriptors, "open_count", lambda: 12)
    monkeypatch.setattr(process.descriptors, "soft_limit", lambda: 4096)


def test_cpu_time_memory_and_descriptors_are_read(told, tmp_path):
    memory = tmp_path / "statm"
    memory.write_text("9000 120 40 1 0 80 0\n")
    assert read_process(memory) == ProcessStatistics(
        cpu_s=1.75, resident_bytes=120 * PAGE_BYTES, open_fds=12, max_fds=4096
    )


@pytest.mark.parametrize("content", [None, "", "9000\n", "9000 many 40\n", "9000 \u00b2\n"])
@pytest.mark.parametrize(("platform", "factor"), [("linux", 1024), ("darwin", 1)])
def test_peak_memory_is_used_if_statm_is_unreadable(told, tmp_path, monkeypatch, content, platform, factor):
    monkeypatch.setattr(process.sys, "platform", platform)
    memory = tmp_path / "statm"
    if content is not None:
        memory.write_text(content, encoding="utf-8")
    assert read_process(memory).resident_bytes == 3000 * factor


def test_statistics_of_the_real_process_are_plausible():
    figures = read_process()
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    assert figures.cpu_s > 0
    assert figures.open_fds > 0
    if STATM_PATH.exists():
        assert 1024 * 1024 < figures.resident_bytes <= peak * 1024 + 64 * 1024 * 1024
    assert figures.max_fds in (0, resource.getrlimit(resource.RLIMIT_NOFILE)[0])


def test_cpu_time_increases_with_work():
    before, start = read_process().cpu_s, process.time.process_time()
    while process.time.process_time() <= start + 0.001:
        pass
    assert read_process().cpu_s > before


@pytest.mark.spec("O317")
@pytest.mark.slow
def test_child_process_is_included_and_its_cpu_time_kept_after_exit():
    script = "import time; x = b'x' * (100 << 20)\nwhile time.process_time() < 0.3: pass\nprint(flush=True); input()"
    with subprocess.Popen([sys.executable, "-c", script], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        alone, both = read_process(), read_process(child_pid=child.pid)
        child.communicate(b"\n")
    assert both.resident_bytes > alone.resident_bytes + (90 << 20)
    assert read_process().cpu_s >= both.cpu_s - 0.02 > alone.cpu_s + 0.2
