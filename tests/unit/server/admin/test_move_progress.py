"""Covers server/admin/move_progress.py (O803)."""

import pytest

from server.admin import move_progress
from server.protocol.data_requests import MoveStatus

NAME = "[/red]{x}\x1b[2J"
STATUS = MoveStatus(state="moving", first=1001, last=5000, copied=2000, trouble="[/b]\x1b[2J")


@pytest.mark.parametrize("is_terminal", [True, False])
def test_progress_is_shown_safely(monkeypatch, capsys, is_terminal):
    """O803: names and errors are neither markup nor control sequences."""
    monkeypatch.setattr(move_progress, "LINE_INTERVAL_S", 0)
    for name in ("TTY_COMPATIBLE", "TTY_INTERACTIVE"):
        monkeypatch.setenv(name, str(int(is_terminal)))
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "100")
    with move_progress.move_progress(NAME, "eu") as report:
        report(MoveStatus(state="moving"))
        report(STATUS.model_copy(update={"copied": 0}))
        report(STATUS)
    out, err = capsys.readouterr()
    assert out == ""
    assert all(text in err for text in ("[/red]{x}", "1,000 of 4,000 messages", "[/b]\\x1b[2J"))
    assert "\x1b[2J" not in err
    assert ("25%" in err) == ("\x1b" in err) == is_terminal
    assert is_terminal or ": 0 of 4,000 messages" in err
