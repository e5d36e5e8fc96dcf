"""Setup for all tests: the signal handling of a foreground program, and less work for the garbage collector.

The environment variable TEST_FAILURES names a file that receives the reason for each failure. It is meant for checks
that consist of several pytest runs.
"""

import gc
import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import settings

settings.load_profile("ci")  # random tests draw the same inputs everywhere, each time

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # a shell does that to `command &`, and children inherit it
    signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Iterator[None]:
    """Keep the garbage collector from rescanning the collected tests, which would take a fifth of the CPU time.

    The thousands of tests and their modules stay alive until the end of the run.
    """
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Write the beginning and end of each error to TEST_FAILURES, because those parts are the most informative."""
    if "TEST_FAILURES" not in os.environ or hasattr(config, "workerinput"):
        return
    with Path(os.environ["TEST_FAILURES"]).open("a", encoding="utf-8") as file:
        for report in terminalreporter.getreports("error") + terminalreporter.getreports("failed"):
            crash = getattr(report.longrepr, "reprcrash", None)
            text = " ".join((report.longreprtext if crash is None else crash.message).split())
            print(report.nodeid, text if len(text) < 500 else f"{text[:150]} [...] {text[-350:]}", sep=": ", file=file)
