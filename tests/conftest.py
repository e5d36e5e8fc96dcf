"""Setup for all tests: the signal handling of a foreground program, and less work for the garbage collector.

The environment variable TEST_FAILURES names a file that receives the reason for each failure. It is meant for checks
that consist of several pytest runs. If CI is set, a skip that is not in EXPECTED_SKIPS is a failure.
"""

import gc
import os
import signal
import sys
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import TypeVar

import pytest
from hypothesis import settings

from tests.support import log_allowances

EXPECTED_SKIPS = ("TEST_ORIGINAL_DATA is not set", "no kubectl on", "no systemd on", "the programs of Kubernetes")
"""Parts of the reasons for skips that remain after tools/setup has run as root on Debian."""

_Report = TypeVar("_Report", pytest.TestReport, pytest.CollectReport)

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


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Record the warnings that this test may provoke in a shared cluster, and reset a process-wide rate limit."""
    if lines := sys.modules.get("server.nats.lines"):
        lines._log_limit._admitted.clear()
    log_allowances.begin(item.name, [text for marker in item.iter_markers("may_log") for text in marker.args])


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Fail on an unexpected skip of a test."""
    return _without_unexpected_skip((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Fail on an unexpected skip of a whole module."""
    return _without_unexpected_skip((yield))


def _without_unexpected_skip(report: _Report) -> _Report:
    if os.environ.get("CI") and report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2]
        if not any(text in reason for text in EXPECTED_SKIPS):
            report.outcome, report.longrepr = "failed", f"Unexpected skip in continuous integration. {reason}"
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Write the beginning and end of each error to TEST_FAILURES, because those parts are the most informative."""
    if "TEST_FAILURES" not in os.environ or hasattr(config, "workerinput"):
        return
    with Path(os.environ["TEST_FAILURES"]).open("a", encoding="utf-8") as file:
        for report in terminalreporter.getreports("error") + terminalreporter.getreports("failed"):
            crash = getattr(report.longrepr, "reprcrash", None)
            text = " ".join((report.longreprtext if crash is None else crash.message).split())
            print(report.nodeid, text if len(text) < 500 else f"{text[:150]} [...] {text[-350:]}", sep=": ", file=file)
