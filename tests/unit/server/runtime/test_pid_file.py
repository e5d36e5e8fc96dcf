"""Covers server/runtime/pid_file.py where no server is needed: the file of a start that fails."""

import os

from server.runtime.pid_file import PidFile
from store.files.system import try_lock


def test_only_what_was_written_is_removed(tmp_path, caplog):
    """Not the file of a server that runs."""
    path = tmp_path / "pid"
    running = PidFile(str(path))
    with running:
        second = PidFile(str(path))
        with second:
            path.write_text("1")
            second.remove()
            assert path.read_text() == "1"
            second.take_over()
            assert path.read_text() == str(os.getpid())
            second.remove()
        assert not path.exists()
    assert caplog.records == []


def test_what_is_no_file_is_for_all(tmp_path):
    """Such as a device or a pipe: it is written, but neither locked nor removed."""
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    try:
        pid_file = PidFile(str(pipe))
        with pid_file:
            assert os.read(reader, 100) == str(os.getpid()).encode()
            assert try_lock(reader)
            pid_file.remove()
        assert pipe.exists()
    finally:
        os.close(reader)
