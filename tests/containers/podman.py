"""Runs podman commands, and containers of the image under test. `engine` and `log_of` also work with Docker."""

import os
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from types import TracebackType
from typing import Final, Self

ENGINE: Final = os.environ.get("CONTAINER_ENGINE", "podman")
IMAGE: Final = os.environ.get("STREAMING_IMAGE", "")
DROP_IN: Final = "localhost/nats-streaming-server:drop-in"
TIMEOUT_S: Final = 120.0
"""The timeout of a command or of a wait for a container. Exporting an image can take 60 s on a loaded machine."""

READY: Final = "Streaming Server is ready"
ROOT: Final = Path(__file__).parents[2]
POLL_S: Final = 0.2

_pause: Final = threading.Event()


def run(*words: str, check: bool = True, timeout_s: float = TIMEOUT_S) -> subprocess.CompletedProcess[str]:
    """Run one command from the checkout. Its output becomes the failure message."""
    done = subprocess.run(
        words,
        cwd=ROOT,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
        timeout=timeout_s,
    )
    assert not check or done.returncode == 0, f"{' '.join(words)}: {done.returncode}\n{done.stdout}{done.stderr}"
    return done


def podman(*words: str) -> str:
    """Run a podman command and return its output."""
    return run("podman", *words).stdout.strip()


def engine(*words: str) -> str:
    """Run a command that podman and Docker have in common, on the engine under test, and return its output."""
    return run(ENGINE, *words).stdout.strip()


def log_of(name: str) -> str:
    """Return everything that a container has printed."""
    done = run(ENGINE, "logs", name)
    return done.stdout + done.stderr


def retry[T](look: Callable[[], T]) -> T:
    """Call `look` until it raises neither AssertionError nor OSError, and return its result.

    After `TIMEOUT_S`, the last error is raised.
    """
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return look()
        except AssertionError, OSError:
            if time.monotonic() > deadline:
                raise
        _pause.wait(POLL_S)


class Container:
    """A container that is started with `podman run`, and removed with its volumes at the end of the block."""

    def __init__(self, *arguments: str, options: Sequence[str] = (), image: str = IMAGE) -> None:
        self.name = ""
        self._command = ("run", "--detach", *options, image, *arguments)

    def __enter__(self) -> Self:
        self.name = podman(*self._command).splitlines()[-1]
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        podman("rm", "--force", "--volumes", "--time", "0", self.name)

    @property
    def address(self) -> str:
        """Return the container's IP address."""
        return podman("inspect", "--format", "{{.NetworkSettings.IPAddress}}", self.name)

    def wait_log(self, text: str, *, times: int = 1) -> str:
        """Wait until the log contains `text` the given number of times, and return the log."""

        def look() -> str:
            log = log_of(self.name)
            assert log.count(text) >= times, f"not in the log: {text}\n{log}"
            return log

        return retry(look)

    def health(self) -> tuple[int, str]:
        """Return the exit status and output of the image's health check."""
        check = ("python", "-E", "-P", "-m", "server.cli.alive_command")
        text = run("podman", "exec", self.name, *check, check=False).stdout.strip()
        return run("podman", "healthcheck", "run", self.name, check=False).returncode, text

    def stop(self) -> int:
        """Send SIGTERM and return the exit status."""
        podman("stop", "--time", "30", self.name)
        return int(podman("inspect", "--format", "{{.State.ExitCode}}", self.name))
