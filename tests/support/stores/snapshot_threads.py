"""Replaces or waits for the threads that write and remove snapshot files."""

import threading

from raft.snapshot.files import REMOVAL_THREAD


def at_once(work, done):
    """Run `work` synchronously, in place of a worker thread."""
    try:
        result = work()
    except OSError as error:
        result = error
    done(result)


def await_removals():
    for thread in threading.enumerate():
        if thread.name == REMOVAL_THREAD:
            thread.join()
