"""Runs the servers of a test session where users run them. internals/testing.md describes the words of the setting."""

import functools
import os
import random
import shutil
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from unittest import mock

from tests.support.disks import hosts
from tests.support.servers import installations
from tests.support.servers.processes import LoggedProcess

VARIABLE: Final = "TEST_ENVIRONMENT"
CONDITIONS: Final = (
    "overlayfs",
    "slow-volume",
    "small-memory",
    "cpu-limit",
    "distant",
    "expiry",
    "compression",
    "deferred-acks",
)
MEMORY_LIMITS: Final = ("small-memory", "medium-memory")
"""Seeds draw only the first, which is also one of the CONDITIONS."""

WORDS: Final = tuple(dict.fromkeys((*CONDITIONS, *MEMORY_LIMITS)))
SERVER: Final = "server="
"""The prefix of a word that selects another server: a commit, a checkout, or a virtual environment that has one."""

COMMAND: Final = "nats-streaming-server"
IMAGES: Final = tempfile.gettempdir()
"""The directory for the images of volumes, which must not move to a volume with the other temporary files."""

VOLUME_BYTES: Final = 4 << 30
FULL_SHARE: Final = 0.8
OPERATIONS_PER_S: Final = 100
"""The speed of a slow volume. Source: AWS gp2 up to 33 GiB, without burst credits."""

LIMITS: Final = {
    "small-memory": ("memory", "memory.limit_in_bytes", 128 << 20),
    "medium-memory": ("memory", "memory.limit_in_bytes", 256 << 20),
    "cpu-limit": ("cpu", "cpu.cfs_quota_us", 50_000),  # of each period of 100 ms
}
"""The controller, file and value of each limit, which applies to one server and its embedded nats-server."""


@dataclass(frozen=True, slots=True)
class Environment:
    """A combination of words. Raises ValueError if one is unknown, or contradicts another."""

    words: tuple[str, ...]

    def __post_init__(self) -> None:
        for word in self.words:
            if word not in WORDS and not (word.startswith(SERVER) and word != SERVER):
                allowed = ", ".join((*WORDS, f"{SERVER}COMMIT", f"{SERVER}DIRECTORY"))
                raise ValueError(f"{VARIABLE}: unknown word {word!r}, allowed: {allowed}")
        for prefixes in (MEMORY_LIMITS, SERVER):
            if len(found := [word for word in self.words if word.startswith(prefixes)]) > 1:
                raise ValueError(f"{VARIABLE}: {found[0]!r} cannot be combined with {found[1]!r}")

    def __contains__(self, word: str) -> bool:
        return word in self.words

    def __str__(self) -> str:
        return ",".join(self.words)

    @property
    def has_memory_limit(self) -> bool:
        return any(word in self for word in MEMORY_LIMITS)

    def missing_prerequisite(self) -> str:
        """Return why this machine cannot provide the environment, or "" if it can."""
        return hosts.missing_prerequisite((*hosts.CONTROLLERS, "cpu"))

    @contextmanager
    def activated(self) -> Iterator[None]:
        """Install the server, and run it instead of forks of the checkout. Temporary files go to the volume."""
        with ExitStack() as stack:
            # The installation is not in memory, so that the kernel can evict its pages as on a user's machine.
            program = self._install(Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp"))))
            stack.enter_context(mock.patch.object(tempfile, "tempdir", str(self.mount_volume(stack))))
            command = functools.partial(self._command, program, stack)
            stack.enter_context(mock.patch.object(LoggedProcess, "server_command", command))
            yield

    def _install(self, directory: Path) -> Path:
        """Return the path of the server's command."""
        server = next((word.removeprefix(SERVER) for word in self.words if word.startswith(SERVER)), None)
        if server and Path(server, "bin", COMMAND).exists():
            return Path(server, "bin", COMMAND).absolute()
        if server and Path(server).is_dir():
            return installations.install(directory / "venv", checkout=Path(server).resolve()) / COMMAND
        return installations.install(directory / "venv", server) / COMMAND

    def mount_volume(self, stack: ExitStack) -> Path:
        """Return the directory of a new volume. It is never tmpfs, whose pages would count against a memory limit."""
        image = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=IMAGES)), "image")
        hosts.create_image(image, VOLUME_BYTES)
        host = stack.enter_context(hosts.running_host(image, memory_bytes=-1, has_overlay="overlayfs" in self))
        if "slow-volume" in self:
            usage = shutil.disk_usage(host.directory)
            with (host.directory / "ballast").open("wb") as ballast:
                os.posix_fallocate(ballast.fileno(), 0, int(usage.total * FULL_SHARE) - usage.used)
            stack.enter_context(host.slowed(OPERATIONS_PER_S))
        return host.overlay or host.directory

    def limit_cgroups(self, stack: ExitStack) -> dict[str, Path]:
        """Return a new cgroup for each selected limit, by its controller."""
        cgroups = {}
        for word, (controller, file, value) in LIMITS.items():
            if word in self:
                cgroups[controller] = stack.enter_context(hosts.new_cgroup(controller))
                (cgroups[controller] / file).write_text(str(value))
        return cgroups

    def _command(self, program: Path, stack: ExitStack, arguments: Sequence[str]) -> list[str]:
        """Return a command for one start, with new cgroups as a restarted container has."""
        unset = ["--unset=PYTHONPATH"]
        if self.has_memory_limit:
            unset.append("--unset=NATS_STREAMING_MEMORY_LIMIT")  # the server must find the cgroup's limit itself
        if "compression" in self and "FILE" in arguments:
            arguments = ["-file_compress", *arguments]
        if "deferred-acks" in self and "FILE" in arguments:
            arguments = ["-ack_flush_interval", "500ms", *arguments]
        return hosts.command_in(self.limit_cgroups(stack).values(), ["env", *unset, str(program), *arguments])


def selected() -> Environment:
    """Return the environment that the variable selects. It has no words if the variable is not set."""
    return Environment(tuple(word for part in os.environ.get(VARIABLE, "").split(",") if (word := part.strip())))


def draw(seed: int) -> Environment:
    """Return the combination of a seed. It is never empty, because that would select the checkout's server."""
    chance = random.Random(f"environment {seed}")
    words = tuple(word for word in CONDITIONS if chance.random() < 0.6)
    return Environment(words or CONDITIONS[:1])
