"""The progress of a command whose stderr is a log."""

import io
import threading

import pytest

from server.admin.terminal import progress
from server.admin.terminal.progress import Phase, shown_phases


def test_line_has_what_is_known_of_the_phase():
    assert Phase("Waiting", None, 0).line(10) == "Waiting: running for 0:00:10"
    assert Phase("Reading", None, 0, 2048).line(10) == "Reading: 2.00 KB after 0:00:10"
    assert Phase("Reading", 8192, 0, 2048).line(70) == "Reading: 2.00 KB of 8.00 KB (25%) after 0:01:10"


@pytest.mark.spec("O667")
def test_stalled_phase_is_logged_repeatedly(monkeypatch):
    repeated = threading.Event()

    class Log(io.StringIO):
        def flush(self):
            if self.getvalue().count("(50%)") > 1:
                repeated.set()

    monkeypatch.setattr(progress, "LOG_INTERVAL_S", 0.001)
    monkeypatch.setattr("sys.stderr", Log())
    with shown_phases(is_logged=True) as begin:
        begin("Writing", 10)(5)
        assert repeated.wait(60)
