"""Runs the steps of a check side by side. It reports progress, and prints a step's output only if the step fails.

`nox --parallel` counts sessions, whereas these steps have weights: a cluster test on an overloaded machine fails.
"""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

PROGRESS_S: Final = 10.0
POLL_S: Final = 0.1
NICENESS_MAX: Final = 19
CORES: Final = len(os.sched_getaffinity(0)) if sys.platform == "linux" else os.cpu_count() or 1
MEMORY: Final = Path("/dev/shm")

ORIGINAL_VARIABLE: Final = "TEST_ORIGINAL_SERVER"
"""The environment variable that names the binary of the original, which no package provides."""


@dataclass(frozen=True, slots=True)
class Step:
    """A command that passes if it exits with status 0. While it runs, it takes `slots` of those that the check has."""

    name: str
    command: Sequence[str]
    environment: Mapping[str, str] = field(default_factory=dict)
    slots: int = 1
    """A step without slots runs at the lowest priority, so it must not depend on real time."""
    is_optional: bool = False
    """Whether status 2 means that this machine lacks a prerequisite. That is a failure only if CI is set."""
    needs: str = ""
    """An environment variable without which the step does not run. That is never a failure."""
    is_verbose: bool = False
    """Whether the whole output is printed even if the step passes."""

    def report_if_not_run(self) -> dict[str, str]:
        """Print and return the verdict of a step that cannot run. The result is empty if it can."""
        if not self.needs or os.environ.get(self.needs):
            return {}
        print(f"NOT RUN {self.name}: {self.needs} is not set", flush=True)
        return {self.name: "NOT RUN"}


def lower_priority(session: int) -> None:
    """Give a new session only the CPU time that other processes leave."""
    with contextlib.suppress(OSError):
        os.setpriority(os.PRIO_PGRP, session, NICENESS_MAX)
        # With Linux's autogroups, the priority of a process counts only within its session.
        Path(f"/proc/{session}/autogroup").write_text(str(NICENESS_MAX))


def children_cpu_s() -> float:
    times = os.times()
    return times.children_user + times.children_system


class Run:
    """A step that has been started. Its output goes to a file, because an orphaned process could hold a pipe open."""

    def __init__(self, step: Step) -> None:
        self.step = step
        self.failed_tests: list[str] = []
        self._started_s = time.monotonic()
        self._cpu_s = 0.0
        self._output = tempfile.TemporaryFile("ab+")  # noqa: SIM115  closed by `finish`
        self.process = subprocess.Popen(
            step.command,
            env={**os.environ, **step.environment},
            stdin=subprocess.DEVNULL,
            stdout=self._output,
            stderr=subprocess.STDOUT,
            process_group=0 if step.slots else None,
            start_new_session=not step.slots,
        )
        if not step.slots:
            lower_priority(self.process.pid)

    def output(self) -> str:
        self._output.seek(0)
        return self._output.read().decode(errors="replace").strip()

    def progress(self) -> str:
        """The step's name, and the last percentage that pytest has printed."""
        return " ".join([self.step.name, *re.findall(r"\[ *(\d+%)\]", self.output())[-1:]])

    def has_exited(self) -> bool:
        """Poll the process, and record the CPU time of it and of the descendants that were waited for."""
        # The counter grows only when a child is reaped, so the difference belongs to this step alone.
        before_s = children_cpu_s()
        status = self.process.poll()
        self._cpu_s += children_cpu_s() - before_s
        return status is not None

    def finish(self) -> str:
        """Print the result, and return the verdict: `passed`, `LEFT OUT` or `FAILED`."""
        status, output = self.process.wait(), self.output()
        self._output.close()
        is_left_out = status == 2 and self.step.is_optional and not os.environ.get("CI")
        verdict = "passed" if status == 0 else "LEFT OUT" if is_left_out else "FAILED"
        if verdict == "FAILED":
            self.failed_tests = re.findall(r"(?m)^(?:FAILED|ERROR) \S+\.py.*", output)
        last_line = re.sub(r"(?m)^nox > .*", "", output).strip().rpartition("\n")[2]
        details = f"\n{output}\n" if status or self.step.is_verbose else f"  {last_line}"
        times = f"{time.monotonic() - self._started_s:.0f} s, CPU {self._cpu_s:.0f} s"
        print(f"{verdict} {self.step.name} ({times}){details}", flush=True)
        return verdict


def run_steps(steps: Iterable[Step], slots: int) -> dict[str, str]:
    """Start the steps in order, each as soon as its slots are free. Return the verdicts by name."""
    running, verdicts, failed_tests = list[Run](), dict[str, str](), list[str]()
    started_s = reported_s = time.monotonic()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.default_int_handler)

    def wait_until_used(slots_max: int) -> None:
        nonlocal reported_s
        while running and sum(run.step.slots for run in running) > slots_max:
            time.sleep(POLL_S)
            for run in [run for run in running if run.has_exited()]:
                running.remove(run)
                verdicts[run.step.name] = run.finish()
                failed_tests.extend(run.failed_tests)
            if running and time.monotonic() >= reported_s + PROGRESS_S:
                reported_s = time.monotonic()
                print(f"{reported_s - started_s:4.0f} s {', '.join(run.progress() for run in running)}", flush=True)

    try:
        for step in steps:
            if not_run := step.report_if_not_run():
                verdicts |= not_run
                continue
            wait_until_used(slots - step.slots)
            running.append(Run(step))
            wait_until_used(slots - 1)  # so that the next step is drawn only when it can start
        wait_until_used(-1)  # also for the steps without slots
    finally:
        for run in running:
            os.killpg(run.process.pid, signal.SIGINT)
        for run in running:
            run.process.wait()
    for line in failed_tests:  # repeated, because a log may be cut to its end
        print(line)
    return verdicts


@contextlib.contextmanager
def scratch_directory(gigabytes: int) -> Iterator[Path]:
    """Set TMPDIR to a new directory, and remove it at the end.

    It is in memory if there is room. On a shared disk, one test's writes stall another's fsync beyond a leader's lease.
    """
    has_room = os.access(MEMORY, os.W_OK) and shutil.disk_usage(MEMORY).free > gigabytes << 30
    is_in_memory = has_room and not os.statvfs(MEMORY).f_flag & os.ST_NOEXEC
    disk = "/private/tmp" if sys.platform == "darwin" else None  # its TMPDIR is long, and behind a symbolic link
    directory = Path(tempfile.mkdtemp(prefix="c", dir=MEMORY if is_in_memory else disk))  # socket paths must be short
    directory.chmod(0o1777)  # the database servers run under their own accounts
    os.environ["TMPDIR"] = str(directory)
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)
