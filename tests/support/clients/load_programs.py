"""Builds and runs the load programs in benchmarks/, and reads the CPU time and memory use of a process."""

import json
import os
import shutil
import subprocess
import tempfile
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import Any, Final, Self

SOURCES: Final = Path(__file__).resolve().parents[3] / "benchmarks"
OUT: Final = SOURCES / "out"
CPUCLOCK_SCHED: Final = 2
GO_MODULE: Final = "module applications\n\ngo 1.19\n\nrequire github.com/nats-io/stan.go v0.10.4\n"

GENERATOR_TIMEOUT_S: Final = 1800
SETTLE_STEP_S: Final = 0.05
SETTLE_STEPS: Final = 7
"""The number of consecutive quiet steps after which a process is idle. They outlast the store's write interval."""
SETTLE_CPU_S: Final = 0.005
"""CPU time per step up to which a process counts as quiet, seconds."""
SETTLE_MAX_S: Final = 15.0


def build() -> None:
    """Compile the C programs into `out/` unless they are up to date. Raises CalledProcessError."""
    _compile("generator", "tally", "session", "wire")
    _compile("traffic", "session", "wire", options=("-lm",))
    _compile("crowd", "session", "wire")


def _compile(program: str, *parts: str, options: Sequence[str] = ()) -> None:
    OUT.mkdir(exist_ok=True)
    sources = [str(SOURCES / f"{name}.c") for name in (program, *parts)]
    built = OUT / program
    if built.exists() and built.stat().st_mtime > max(file.stat().st_mtime for file in SOURCES.glob("*.[ch]")):
        return
    partial = OUT / f"{program}.{os.getpid()}"  # Another process may be building or running the same program.
    subprocess.run(["gcc", "-O2", "-Wall", "-Wextra", "-o", str(partial), *sources, *options], check=True)
    partial.replace(built)


def build_applications() -> None:
    """Compile `applications.go` into `out/` unless it is up to date. Raises GeneratorError.

    Go downloads stan.go as a module, or finds it in GOPATH with GO111MODULE=off.
    """
    source, built = SOURCES / "applications.go", OUT / "applications"
    if built.exists() and built.stat().st_mtime > source.stat().st_mtime:
        return
    if not shutil.which("go"):
        raise GeneratorError(f"{source.name} could not be built: go is not installed")
    OUT.mkdir(exist_ok=True)
    with tempfile.TemporaryDirectory(dir=OUT) as directory:
        shutil.copy(source, directory)
        Path(directory, "go.mod").write_text(GO_MODULE)
        # Unlike on the command line, -mod is accepted in GOFLAGS when modules are off.
        environment = {**os.environ, "GOFLAGS": f"{os.environ.get('GOFLAGS', '')} -mod=mod"}
        command = ["go", "build", "-o", built.name, source.name]
        done = subprocess.run(command, cwd=directory, env=environment, capture_output=True, text=True, check=False)
        if done.returncode:
            raise GeneratorError(f"{source.name} could not be built: {done.stderr}")
        Path(directory, built.name).replace(built)


def cpu_s(pid: int) -> float:
    """The user and system seconds of a process, including its threads but not its children.

    The value comes from the process's CPU-time clock (see clock_getcpuclockid(3)), which has nanosecond resolution.
    /proc/PID/stat reports the same time only in ticks of 10 ms.
    """
    return time.clock_gettime(~pid << 3 | CPUCLOCK_SCHED)


def _tree(pid: int) -> Iterator[int]:
    """Yield a process and its running descendants."""
    yield pid
    with suppress(OSError):
        for task in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):
                for child in (task / "children").read_text().split():
                    yield from _tree(int(child))


def tree_cpu_s(pid: int) -> float:
    """The CPU seconds of a process and its descendants, including those that have exited, such as database sessions."""
    total_s = 0.0
    for one in _tree(pid):
        with suppress(OSError):  # The time of a process that exits now is added to its parent's.
            fields = Path(f"/proc/{one}/stat").read_text().rpartition(")")[2].split()
            total_s += cpu_s(one) + (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")  # cutime and cstime
    return total_s


def tree_written_bytes(pid: int) -> int:
    """The bytes that a process and its descendants have caused to be written to disks. A tmpfs does not count."""
    total = 0
    for one in _tree(pid):
        with suppress(OSError):
            total += int(Path(f"/proc/{one}/io").read_text().partition("\nwrite_bytes:")[2].split()[0])
    return total


@dataclass(frozen=True, slots=True)
class Memory:
    """Resident bytes of a process: all of it, and the part that is not backed by files (no mapped store pages)."""

    resident_bytes: int
    anonymous_bytes: int


def memory(pid: int) -> Memory:
    """Resident memory right now."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    values = {name: value for name, _, value in (line.partition(":") for line in lines)}
    return Memory(int(values["VmRSS"].split()[0]) * 1024, int(values["RssAnon"].split()[0]) * 1024)


def settle(*pids: int) -> None:
    """Wait until each process and its descendants have finished their deferred writes, for at most SETTLE_MAX_S."""
    deadline = time.monotonic() + SETTLE_MAX_S
    before = [tree_cpu_s(pid) for pid in pids]
    quiet_steps = 0
    while quiet_steps < SETTLE_STEPS and time.monotonic() < deadline:
        time.sleep(SETTLE_STEP_S)
        now = [tree_cpu_s(pid) for pid in pids]
        is_quiet = all(after - earlier <= SETTLE_CPU_S for earlier, after in zip(before, now, strict=True))
        quiet_steps = quiet_steps + 1 if is_quiet else 0
        before = now


class GeneratorError(Exception):
    """A program could not run. The message contains its command and output."""


class LoadProgram:
    """One of the programs that put load on a server: registered, and waiting for `go`."""

    def __init__(self, program: str, *words: str, prefix: Sequence[str] = (), **options: object) -> None:
        """`prefix` is prepended to the command, to run it in another place."""
        self.command = [*prefix, str(OUT / program), *words]
        for name, value in options.items():
            self.command.append(f"--{name.replace('_', '-')}")
            if value is not True:
                self.command.append(str(value))
        self._process = subprocess.Popen(
            self.command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
        )
        self._watchdog = threading.Timer(GENERATOR_TIMEOUT_S, self._process.kill)
        self._watchdog.daemon = True
        self._watchdog.start()
        self.wait_ready()

    def wait_ready(self) -> None:
        """Wait for the next "ready" line. A subscriber that does not ack prints it again after the last message."""
        assert self._process.stdout is not None
        line = self._process.stdout.readline()
        if line != "ready\n":
            _, errors = self._process.communicate()
            self._watchdog.cancel()
            raise GeneratorError(f"{' '.join(self.command)}: {line}{errors}")

    def exchange(self, line: str) -> str:
        """Send a line and return the line that the program prints in response. Raises GeneratorError if it exits."""
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        with suppress(BrokenPipeError):  # `finish` reports why the program has exited.
            os.write(self._process.stdin.fileno(), f"{line}\n".encode())
        response: str = self._process.stdout.readline()
        if not response:
            self.finish()
        return response

    def finish(self) -> None:
        """End the program's input and wait until it exits. Raises GeneratorError unless its status is 0."""
        if self._process.returncode is None:
            _, errors = self._process.communicate()
            self._watchdog.cancel()
            if self._process.returncode:
                raise GeneratorError(f"{' '.join(self.command)}: status {self._process.returncode}: {errors}")

    def kill(self) -> None:
        """Kill the program unless it has finished."""
        if self._process.returncode is None:
            self._process.kill()
            self._process.communicate()
        self._watchdog.cancel()

    def go(self) -> None:
        """Lets it pass its barrier."""
        assert self._process.stdin is not None
        self._process.stdin.write("go\n")
        self._process.stdin.flush()

    def result(self) -> dict[str, Any]:
        """Its line of JSON; `status` 0 means every answer came and none was an error."""
        output, errors = self._process.communicate()
        self._watchdog.cancel()
        if not output:
            raise GeneratorError(f"{' '.join(self.command)}: status {self._process.returncode}: {errors}")
        return {**json.loads(output.splitlines()[-1]), "status": self._process.returncode}


class Generator(LoadProgram):
    """A publisher or subscriber: `generator.c`."""

    def __init__(self, mode: str, **options: object) -> None:
        super().__init__("generator", mode, "--barrier", **options)


class Crowd(LoadProgram):
    """Many idle clients and subscriptions: `crowd.c`. As a context manager it closes them at the end."""

    def __init__(self, **options: object) -> None:
        super().__init__("crowd", **options)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.leave()

    def leave(self) -> dict[str, Any]:
        """Closes the clients; raises GeneratorError if the server refused a request of theirs."""
        self.go()
        result = self.result()
        if result["status"]:
            raise GeneratorError(f"{' '.join(self.command)}: {result['errors']}")
        return result
