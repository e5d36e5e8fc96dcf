"""Setup for all tests: their tiers, the signal handling of a foreground program, and less garbage collection.

A quick test is one without the marker `slow`, and fails if it is skipped. If CI is set, so does a slow test
whose reason is not in EXPECTED_SKIPS. On other systems than Linux, a test with the marker `linux` is slow and skipped.
In a selected environment, every test may be skipped like a slow one.

Without a path, `-m`, `-k` or `--spec`, pytest runs only the quick tests.
"""

import gc
import os
import resource
import signal
import sys
from collections.abc import Callable, Generator, Iterator
from contextlib import nullcontext

import pytest
from hypothesis import settings
from hypothesis.internal.conjecture import providers

from tests.support import environments, pinned_budget  # noqa: F401  it sets the memory budget
from tests.support.checkers import log_allowances
from tests.support.effort import IS_ROUTINE
from tools.specification import numbers_in

EXPECTED_SKIPS = ("TEST_ORIGINAL_DATA is not set", "TEST_ORIGINAL_SERVER is not set", "controller of cgroup v1")
"""The only reasons for a skip that CI allows: no package provides the original's binary and data, or cgroup v1."""

SLOW_DIRECTORIES = (
    "tests/integration/",
    "tests/upgrades/",
    "tests/python_client/",
    "tests/deploy/",
    "tests/containers/",
    "tests/machines/",
    "tests/environments/",
    "tests/fuzz/",
    "tests/unit/server/storage/migrate/",
)

settings.register_profile("seeded", settings.get_profile("ci"), derandomize=False)  # for tools/soak
settings.load_profile("ci")  # random tests draw the same inputs everywhere, each time
# Hypothesis also draws the literals of all imported modules, so inputs would depend on which tests ran before.
providers._get_local_constants = lambda: providers._local_constants

if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:  # a shell does that to `command &`, and children inherit it
    signal.signal(signal.SIGINT, signal.default_int_handler)

os.umask(0o022)  # databases and containers run as other users, and read files that the tests write

if sys.platform == "darwin":  # with its default of 256 open files, every server would log a warning
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard_limit, 4096), hard_limit))


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--spec", metavar="NUMBER", help="run only the tests of one specification entry, such as B126")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "linux: depends on Linux's system calls, files, error texts or page size")
    try:
        environments.selected()
    except ValueError as error:
        raise pytest.UsageError(str(error)) from None

    has_paths = config.args_source is pytest.Config.ArgsSource.ARGS
    if not (has_paths or config.option.markexpr or config.option.keyword or config.option.spec):
        config.option.markexpr = "not slow"
        # Some of these import packages that only `tools/check --all` installs.
        config.option.ignore = [
            *(config.option.ignore or ()),
            *(str(config.rootpath / path) for path in SLOW_DIRECTORIES),
        ]


@pytest.fixture(scope="session", autouse=True)
def _in_selected_environment() -> Iterator[None]:
    """Run all tests in the environment that TEST_ENVIRONMENT selects, if it is set."""
    environment = environments.selected()
    if environment.words and (reason := environment.missing_prerequisite()):
        pytest.skip(reason)
    with environment.activated() if environment.words else nullcontext():
        yield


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


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    if IS_ROUTINE:
        keep_only(config, items, lambda item: not item.get_closest_marker("full"))
    if config.option.spec:
        select_entry(config, items, config.option.spec)


def keep_only(config: pytest.Config, items: list[pytest.Item], is_selected: Callable[[pytest.Item], bool]) -> None:
    config.hook.pytest_deselected(items=[item for item in items if not is_selected(item)])
    items[:] = filter(is_selected, items)


def select_entry(config: pytest.Config, items: list[pytest.Item], number: str) -> None:
    """Keep only the tests that cite an entry of the specification, directly or through a part or a range."""

    def cites_it(item: pytest.Item) -> bool:
        cited = ", ".join(text for marker in item.iter_markers("spec") for text in marker.args)
        return any(number in numbers for numbers in numbers_in(cited))

    keep_only(config, items, cites_it)
    if not items:
        raise pytest.UsageError(f"--spec: no collected test cites {number!r}; give one entry's number, such as B126")


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark the tests of whole directories as slow, and those that have a prerequisite or the marker `full`."""
    if sys.platform != "linux" and item.get_closest_marker("linux"):
        item.add_marker(pytest.mark.skipif(True, reason="needs Linux"))
    has_slow_marker = item.get_closest_marker("skipif") or item.get_closest_marker("full")
    if item.nodeid.startswith(SLOW_DIRECTORIES) or has_slow_marker:
        item.add_marker("slow")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call(item: pytest.Item) -> None:
    """Record the warnings that this test may provoke in a shared cluster, and reset a process-wide rate limit."""
    if lines := sys.modules.get("server.nats.lines"):
        lines._log_limit._admitted.clear()
    log_allowances.begin(item.name, [text for marker in item.iter_markers("may_log") for text in marker.args])


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Fail on an unexpected skip."""
    report = yield
    if report.skipped and not hasattr(report, "wasxfail"):
        reason = report.longrepr[2]
        if not item.get_closest_marker("slow") and not environments.selected().words:
            report.outcome, report.longrepr = "failed", f"Only a test that is marked slow may be skipped. {reason}"
        elif os.environ.get("CI") and not any(text in reason for text in EXPECTED_SKIPS):
            report.outcome, report.longrepr = "failed", f"Unexpected skip in continuous integration. {reason}"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Fail on a module that skips itself, because its tests would be in no tier."""
    report = yield
    if report.skipped:
        report.outcome, report.longrepr = "failed", f"Use `pytestmark = pytest.mark.skipif(…)`. {report.longrepr[2]}"
    return report
