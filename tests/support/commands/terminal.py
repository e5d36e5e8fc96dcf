"""Types commands into a shell, as a reader of the manual does.

The shell has private network and PID namespaces, so the default ports are free, and no process outlives the test.
"""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import IO

import pytest

from tests.support.servers.log_reader import LogReader
from tests.support.servers.server_process import REPOSITORY

TIMEOUT_S = 90.0
UNSHARE = ("unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")


class Terminal:
    """One bash session. In expected lines, `…` matches anything, and spaces match any number of spaces."""

    def __init__(self, keyboard: IO[str], output: LogReader) -> None:
        self._keyboard = keyboard
        self._output = output
        self.run("""trap 'echo "command failed: $BASH_COMMAND"' ERR""")

    def run(self, commands: str, *expected: str) -> None:
        """Run the commands, and wait for each expected line, in any order and as often as it is listed.

        Every command must succeed, except `kill` and `wait`, which fail for a process that was killed.
        """
        start = len(self._output.lines)
        print(f"{{ {commands}\n}} </dev/null; echo 'end of commands'", file=self._keyboard, flush=True)
        self._output.wait_for("end of commands", timeout_s=TIMEOUT_S, start=start)
        assert not re.search(r"command failed: (?!kill|wait)", self._output.text), self._output.text
        for line, count in Counter(expected).items():
            print("waiting for:", line)
            pattern = re.compile(re.escape(" ".join(line.split())).replace("…", ".*"))
            position, found = start, 0
            while found < count:
                text = self._output.wait_for("", timeout_s=TIMEOUT_S, start=position)
                found += bool(pattern.fullmatch(" ".join(text.split())))
                position += 1

    def start(self, commands: str, *expected: str) -> None:
        """Like `run`, but leave the last command running, as if the reader continued in another terminal."""
        self.run(re.sub(r"\s+#.*\Z", "", commands) + " &", *expected)

    def stop(self) -> None:
        """Stop all commands that are still running."""
        self.run("kill $(jobs -p); wait")


def _install(directory: Path) -> None:
    """Create a checkout whose `tools/setup` does nothing, and put the package's executables in `bin`."""
    for name in ("tools", "bin", "tmp"):
        (directory / name).mkdir()
    for name in ("server", "store", "raft", "stan_common", "nats_streaming_commands.py", "tools/serve", "tools/stan"):
        (directory / name).symlink_to(REPOSITORY / name)
    (directory / ".venv").symlink_to(sys.prefix)
    scripts = {"tools/setup": "#!/bin/sh\n"}
    for name, target in tomllib.loads((REPOSITORY / "pyproject.toml").read_text())["project"]["scripts"].items():
        module, function = target.split(":")
        scripts[f"bin/{name}"] = (
            f"#!{sys.executable}\nfrom {module} import {function}\nraise SystemExit({function}())\n"
        )
    for name, text in scripts.items():
        (directory / name).write_text(text)
        (directory / name).chmod(0o755)


@contextmanager
def open_terminal(directory: Path) -> Iterator[Terminal]:
    """Start a shell in the empty `directory`. Skips the test if namespaces are unavailable."""
    unshare = [*UNSHARE, "--map-root-user"] if os.geteuid() else UNSHARE
    if (
        not shutil.which("unshare")
        or subprocess.run([*unshare, "ip", "link", "set", "lo", "up"], check=False).returncode
    ):
        pytest.skip("network namespaces require unshare, ip, and root or user namespaces")
    _install(directory)
    environment = {
        "PATH": f"{directory}/bin:{os.environ['PATH']}",
        "PYTHONPATH": str(directory),
        "TMPDIR": str(directory / "tmp"),
    }
    shell = subprocess.Popen(
        [*unshare, "bash"],
        cwd=directory,
        env=environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        encoding="utf-8",
    )
    assert shell.stdin is not None
    assert shell.stdout is not None
    output = LogReader(shell.stdout)
    with shell:
        try:
            terminal = Terminal(shell.stdin, output)
            terminal.run("ip link set lo up")
            yield terminal
        finally:
            shell.kill()
            output.join(TIMEOUT_S)
