"""Writes the configuration file of nats-server and starts its process, without an event loop (O112, O1420).

The supervisor uses these functions for every start. For a simple command line, the first start happens before the
supervisor is imported, as an `EarlyChild` that the supervisor adopts.
"""

import errno
import os
import re
import subprocess
import time
from pathlib import Path
from typing import Final, NamedTuple

from store.files.system import is_owned_by_user
from store.files.temporary import TemporaryDirectory

from .command import CONFIG_NAME, ChildConfig, arguments, collector_environment, config_text, environment
from .spawn import spawn, wait_readable

LISTENING: Final = re.compile(rb"\] Listening for client connections on \S*:(\d+)\r?\n")
"""Matches the line that nats-server logs just before it accepts clients, up to 25 ms before it reports readiness."""

DIRECTORY_PREFIX: Final = "nats-streaming-server-"
READ_BYTES: Final = 64 * 1024
CONFIG_MODE: Final = 0o600

EARLY_WAIT_MAX_S: Final = 5.0
"""How long the start blocks for the port. After that, the supervisor decides whether nats-server is slow or hung."""


class ConfigFile(NamedTuple):
    """The generated configuration file. Its text can contain secrets."""

    path: Path
    text: str

    def __repr__(self) -> str:
        return f"ConfigFile({self.path})"


class Spawned(NamedTuple):
    """A nats-server process that has just been started. Pass `guard_handle` to `spawn.release` after its exit."""

    process: subprocess.Popen[bytes]
    guard_handle: int
    config_file: ConfigFile


class EarlyChild:
    """A nats-server that is started before the event loop exists. Pass it to `Supervisor.start`, which then owns it."""

    def __init__(self, config: ChildConfig, program: Path) -> None:
        """Start `program`. Raises OSError."""
        self.program = program
        self.output = b""
        """What has been read from the process, and remains to be logged."""
        self.directory = TemporaryDirectory(DIRECTORY_PREFIX)
        try:
            self.spawned = start_process(program, config, self.directory.path)
        except BaseException:
            self.directory.remove()
            raise

    def wait_for_port(self) -> int:
        """Block until nats-server listens, and return its client port. Return 0 if it exits or is too slow."""
        assert self.spawned.process.stdout is not None
        pipe = self.spawned.process.stdout.fileno()
        deadline_s = time.monotonic() + EARLY_WAIT_MAX_S
        while not (listening := LISTENING.search(self.output)):
            remaining_s = deadline_s - time.monotonic()
            if remaining_s <= 0 or not wait_readable(pipe, remaining_s):
                return 0

            # The supervisor must find the line in its first read, so nothing is read beyond that size.
            data = os.read(pipe, READ_BYTES - len(self.output))
            if not data:
                return 0
            self.output += data
        return int(listening[1])


def start_process(program: Path, config: ChildConfig, directory: Path) -> Spawned:
    """Write `config` to `directory`, and start nats-server with it. Raises OSError."""
    config_file = write_config(directory, config)
    variables = environment(config) | collector_environment(os.environ)
    process, guard_handle = spawn([str(program), *arguments(str(config_file.path))], variables)
    return Spawned(process, guard_handle, config_file)


def write_config(directory: Path, config: ChildConfig) -> ConfigFile:
    """Write the configuration file that nats-server reads at a start or a reload. Raises OSError."""
    keep_private(directory)
    text = config_text(config, str(directory))
    path = directory / CONFIG_NAME
    write_private(draft := path.with_suffix(".new"), text)
    draft.replace(path)  # someone else's SIGHUP must not make nats-server load an incomplete file
    return ConfigFile(path, text)


def keep_private(directory: Path) -> None:
    """Recreate `directory` if it is missing, since cleaners of temporary files remove it after some days.

    Raises PermissionError if another user has created it in the meantime, because that user could replace its files.
    """
    directory.mkdir(mode=0o700, exist_ok=True)
    if not is_owned_by_user(directory):
        raise PermissionError(errno.EPERM, "is owned by another user", str(directory))


def write_private(path: Path, text: str) -> None:
    """Write a file that only this user can read, from the moment it is created."""
    path.unlink(missing_ok=True)
    with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, CONFIG_MODE), "w", encoding="utf-8") as file:
        file.write(text)
