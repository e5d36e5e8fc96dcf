"""Runs `stan-admin` as operators do: as a process, with or without a terminal."""

import fcntl
import functools
import json
import os
import re
import select
import struct
import termios
import time
from collections.abc import Mapping
from types import TracebackType
from typing import Any, NamedTuple, Self

from typer import testing

from server.admin.main import app
from tests.support.servers.warm_python import WarmProcess, run

TIMEOUT_S = 60.0

# Building the commands takes longer than running one.
testing._get_command = functools.cache(testing._get_command)


class Done(NamedTuple):
    status: int
    out: str
    err: str

    @property
    def document(self) -> Any:
        """The output, parsed as JSON."""
        assert self.status == 0, self
        return json.loads(self.out)


def environment(**more: str) -> Mapping[str, str]:
    """Return the current environment without the variables that would change the command's output."""
    kept = {name: value for name, value in os.environ.items() if not name.startswith("STAN_") and name != "COLUMNS"}
    return {**kept, "TERM": "xterm", **more}


def stan_admin(*arguments: str, **variables: str) -> Done:
    """Run a command to completion, without a terminal."""
    done = run("server.admin", arguments, environment=environment(**variables), timeout_s=TIMEOUT_S)
    return Done(done.returncode, done.stdout, done.stderr)


def in_process(*arguments: str, **variables: str) -> Done:
    """Run a command in this process, which is ten times faster, for tests that do not need a separate process."""
    done = testing.CliRunner().invoke(app, arguments, env={"STAN_MONITOR": None, "STAN_SERVER": None, **variables})
    assert done.exception is None or isinstance(done.exception, SystemExit), done.exception
    return Done(done.exit_code, done.stdout, done.stderr)


class Terminal:
    """A command that runs on its own terminal, with all output recorded. Use it as a context manager."""

    def __init__(self, *arguments: str, columns: int = 80, lines: int = 24, module: str = "server.admin") -> None:
        self._ours, self._its = os.openpty()
        fcntl.ioctl(self._its, termios.TIOCSWINSZ, struct.pack("HHHH", lines, columns, 0, 0))
        self.modes = termios.tcgetattr(self._its)
        self.text = ""
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), self._its)
        self._process = WarmProcess(module, arguments, environment=environment(), **streams)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._process.kill()
        self._process.wait(TIMEOUT_S)
        os.close(self._its)
        os.close(self._ours)

    def press(self, keys: str) -> None:
        os.write(self._ours, keys.encode())

    def signal(self, number: int) -> None:
        self._process.send_signal(number)

    def wait_for(self, pattern: str) -> str:
        """Wait until the output matches `pattern`, and return all of the output."""
        deadline = time.monotonic() + TIMEOUT_S
        while not re.search(pattern, self.text):
            assert time.monotonic() < deadline, self.text
            self._read()
        return self.text

    def wait_end(self) -> int:
        """Wait for the command to exit, and return its exit status."""
        deadline = time.monotonic() + TIMEOUT_S
        while self._process.poll() is None:
            assert time.monotonic() < deadline, self.text
            self._read()
        while self._read():
            pass
        return self._process.returncode

    @property
    def is_restored(self) -> bool:
        """Whether the terminal's input mode, screen and cursor have been restored."""
        is_left = self.text.rfind("\x1b[?1049l") > self.text.rfind("\x1b[?1049h")
        has_cursor = self.text.rfind("\x1b[?25h") > self.text.rfind("\x1b[?25l")
        return termios.tcgetattr(self._its) == self.modes and is_left and has_cursor

    def _read(self) -> bool:
        if not select.select([self._ours], [], [], 0.05)[0]:
            return False
        self.text += os.read(self._ours, 65536).decode(errors="replace")
        return True
