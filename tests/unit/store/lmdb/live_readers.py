"""Starts `live_child` processes and reads their output."""

import subprocess
import sys


def child(directory, *arguments, prefix=(), stderr=None):
    """Start `live_child` in a new process."""
    command = [*prefix, sys.executable, "-m", "tests.unit.store.lmdb.live_child", str(directory), *map(str, arguments)]
    return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=stderr, text=True)


def answer(process):
    output, _ = process.communicate(timeout=60)
    assert process.returncode == 0
    return output.split()
