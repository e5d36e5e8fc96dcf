"""Runs a restore and dies at a given file system change, as if by kill -9.

usage: python -m tests.unit.server.storage.backup.restore_child <backup> <data directory> <log path or -> <changes>
[volume]

For each number of changes from 0 upwards it prints `killed`, with the state at that point and the state after a second,
uninterrupted restore. It prints `done` for the first number that is not reached.
"""

import json
import os
import shutil
import signal
import sys
from pathlib import Path

from server.errors import DataError
from server.storage.backup.restore import restore
from server.storage.new_directory import Clustered, check_finished

CHANGES = ("os.rename", "os.mkdir", "os.remove", "os.rmdir", "open")
"""Audit events. `open` has path, mode and flags, and counts when it may create the file."""


def restore_until(changes: int, file: Path, directory: Path, clustered: Clustered | None) -> bool:
    """Restore in a separate process, and return whether it was killed before change number `changes`."""
    pid = os.fork()
    if pid:
        return os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == -signal.SIGKILL
    left = changes

    def count(event: str, arguments: tuple[object, ...]) -> None:
        nonlocal left
        if event in CHANGES and (event != "open" or arguments[2] & os.O_CREAT):
            if not left:
                os.kill(os.getpid(), signal.SIGKILL)
            left -= 1

    sys.addaudithook(count)
    restore(file, directory, clustered)
    os._exit(0)


def main(file: Path, home: Path, *, is_clustered: bool, is_volume: bool) -> None:
    """Kill the restore before each change in turn."""
    if is_volume:
        os.path.ismount = lambda path: Path(path).name == "data"  # a real one needs rights that tests do not have
    directory = home / "data"
    clustered = Clustered(node_id="n", log_path=str(home / "log")) if is_clustered else None
    changes = 0
    while True:
        if is_volume:
            directory.mkdir(parents=True)
        was_killed = restore_until(changes, file, directory, clustered)
        names = sorted(path.name for path in directory.iterdir()) if directory.exists() else []
        try:
            check_finished(directory)
            may_start = True
        except DataError:
            may_start = False
        has_data = any(file.is_file() and file.name != "store.lock" for file in home.rglob("*"))

        again = ""
        if was_killed:
            try:
                restore(file, directory, clustered)
            except DataError as error:
                again = str(error)
        left = sorted(path.name for path in home.iterdir())
        print(json.dumps([was_killed, names, has_data, may_start, again, left]), flush=True)
        shutil.rmtree(home)
        home.mkdir()
        if not was_killed:
            return
        changes += 1


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]), is_clustered="clustered" in sys.argv, is_volume="volume" in sys.argv)
