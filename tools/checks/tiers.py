"""The steps of `tools/check`. That script runs this one at the top of the checkout, after the installation."""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from coverage_floors import TESTS
from steps import CORES, ORIGINAL_VARIABLE, Step, run_steps, scratch_directory

PYTHON: Final = (sys.executable, "-m")
PYTEST_OPTIONS: Final = ("-q", "-p", "no:cacheprovider")
PYTEST: Final = (*PYTHON, "pytest", *PYTEST_OPTIONS)

BASIC_PROGRAMS: Final = "sh basename cat dirname false grep head ls mkdir mv rm rmdir sed sleep touch true wc"
"""The only system programs on the PATH of the quick tier, so that a test that needs another fails on every machine."""

ORIGINAL_INPUTS: Final = {ORIGINAL_VARIABLE: "the original's binary", "TEST_ORIGINAL_DATA": "the original's data"}
"""The inputs that may be missing in CI. `EXPECTED_SKIPS` in tests/conftest.py allows them too."""

STATIC: Final = (
    Step("format", (*PYTHON, "ruff", "format", "--check", ".")),
    Step("lint", (*PYTHON, "ruff", "check", ".")),
    Step("types", (*PYTHON, "mypy")),
)

OWN_STEPS: Final = (
    "tests/integration",
    "tests/upgrades",
    "tests/python_client",
    "tests/deploy",
    "tests/containers",
    "tests/machines",
    "tests/environments",
)
"""The directories without quick tests."""

UNDER_COVERAGE: Final = tuple(path for paths in TESTS.values() for path in paths if path.startswith("tests/unit/"))
"""The step `coverage` runs all quick tests of these directories.

The quick tier leaves their Hypothesis tests to the second tier, because those few tests take a fifth of the time.
"""

QUICK_GROUPS: Final = {
    "conformance": ("tests/conformance",),
    "broker": ("tests/unit/server/broker",),
    "raft": ("tests/unit/raft",),
    "store": ("tests/unit/store",),
    "architecture and releases": ("tests/architecture", "tests/releases"),
    "proposer": ("tests/unit/server/node/leader/test_proposer.py",),
}
"""The paths of the quick tier, by step. The step `units` runs the quick tests that no other step runs.

Each group runs in one process, which, unlike a worker of xdist, collects only its own tests. The longest come first.
"""

IN_QUICK_TIER: Final = tuple(path for paths in QUICK_GROUPS.values() for path in paths)
IN_BOTH_TIERS: Final = tuple(path for path in UNDER_COVERAGE if path in IN_QUICK_TIER)
ONLY_UNDER_COVERAGE: Final = tuple(path for path in UNDER_COVERAGE if path not in IN_QUICK_TIER)

PYTHON_LOOP: Final = (
    *(f"tests/conformance/test_{name}.py" for name in ("publish", "acks", "wire_format", "inner_loop")),
    "tests/unit/server/broker/ingest/test_parser.py",
    "tests/unit/store/entries/test_block.py",
)
"""The tests that run again without the C modules. tests/fuzz/test_inner_loops.py compares the two modes directly."""

SIMULATION: Final = tuple(f"tests/simulation/test_{name}.py" for name in ("seeds", "scenarios", "settings"))
"""The longest tests that run entirely in virtual time."""

JOURNEY: Final = "tests/integration/jetstream/test_journey.py"
"""It runs alone, because its cluster with 60 replicated streams loses its quorum if it has to share two slow cores."""

ON_MYSQL: Final = tuple(f"tests/unit/store/sql/test_{name}.py" for name in ("plans", "survey", "chunked", "purge"))
"""The tests that run again on MySQL, whose query plans differ from MariaDB's. `tools/soak` runs the others there."""

UNFAVOURABLE: Final = "overlayfs,slow-volume,small-memory,cpu-limit,distant,expiry"
"""The environment of the step `environment`, unless TEST_ENVIRONMENT selects another."""

IN_ENVIRONMENT: Final = (
    *(f"tests/conformance/test_{name}.py" for name in ("publish", "acks", "delivery", "order", "durables", "restart")),
    "tests/environments",
)
"""The tests of that step. All conformance tests would add five minutes, so only `tools/soak` runs them there."""


ONLY_IN_FULL_RUN: Final = frozenset(
    {
        *("coverage", "journey", "original", "soak", "sanitizers", "environment"),
        *("mysql", "versions", "windows", "macos", "macos-tests", "machines"),
        *("images", "containers", "docker"),
    }
)
"""The steps that the routine run omits, so that continuous integration ends within 30 minutes on two slow cores."""

ROUTINE_DEPLOY: Final = tuple(f"tests/deploy/test_{name}.py" for name in ("chart", "pods"))
"""The tests that render the chart and run its pods."""

SLOTS: Final = 2 * CORES + 2
"""The slots that the steps of the second tier share."""


def ignoring(*paths: str) -> list[str]:
    return [f"--ignore={path}" for path in paths]


def quick_steps(scratch: Path) -> list[Step]:
    programs = scratch / "bin"
    programs.mkdir()
    for name in BASIC_PROGRAMS.split():
        (programs / name).symlink_to(shutil.which(name) or name)
    environment = {"PATH": os.pathsep.join((str(Path(sys.executable).parent), str(programs)))}
    steps = list(STATIC)
    for name, paths in QUICK_GROUPS.items():
        markers = "not slow and not hypothesis" if set(paths) <= set(UNDER_COVERAGE) else "not slow"
        steps.append(Step(name, (*PYTEST, "-m", markers, *paths), environment))
    return steps


def nox_session(name: str) -> tuple[str, ...]:
    """Return the command for a session of noxfile.py. Words that are appended to it go to the session."""
    return (*PYTHON, "nox", "--session", name, "--")


def for_platform(name: str) -> list[str]:
    return ["--cache-dir", f".mypy_cache/{name}", "--platform", name]


def full_steps() -> list[Step]:
    """The whole second tier. A slot is about half a core, because most of these steps wait for much of their time.

    The steps without slots use the CPU time that is left while the steps after them build images and wait for clusters.
    """
    workers = 2 * CORES + 1
    posix_only = "server/(admin/terminal/screen|nats/embedded/launcher).py"
    for_windows = ("--no-warn-unreachable", "--exclude", posix_only)
    like_macos = (*PYTHON, "tests.support.macos_site", *PYTEST_OPTIONS)
    slow = ("-m", "slow", "-n", str(workers), "--dist", "loadfile", "--no-loadscope-reorder")
    patient = ("--timeout=1800", "-o", "faulthandler_timeout=0")
    campaign = ("-m", "campaign or not slow", "--maxfail=5", "-o", "faulthandler_timeout=0")
    environment = {"TEST_ENVIRONMENT": os.environ.get("TEST_ENVIRONMENT") or UNFAVOURABLE}
    return [
        Step("journey", (*PYTEST, "-o", "faulthandler_timeout=0", JOURNEY), slots=SLOTS),
        Step("tests", (*PYTEST, *slow, *ignoring(*OWN_STEPS[1:], *SIMULATION, JOURNEY)), slots=workers),
        Step("coverage", (sys.executable, "tools/checks/coverage_floors.py")),
        Step("images", ("tools/checks/containers", "--install"), is_optional=True),
        Step("workflows", nox_session("workflows"), is_optional=True),
        Step("units", (*PYTEST, "-m", "not slow", *ignoring(*IN_QUICK_TIER, *UNDER_COVERAGE, *OWN_STEPS))),
        Step("python-loop", (*PYTEST, *PYTHON_LOOP), {"STAN_PURE_PYTHON": "1"}),
        Step("macos-tests", (*like_macos, "-m", "not slow", *IN_QUICK_TIER)),
        Step("mysql", (*nox_session("mysql"), *ON_MYSQL), is_optional=True),
        Step("calls", (sys.executable, "benchmarks/calls.py")),
        Step("soak", ("tools/soak", "--minutes", "0", "--seed", "1000", "--only", "simulation,small-memory,fuzz")),
        Step("original", ("tools/soak", "original"), slots=2 * CORES, needs=ORIGINAL_VARIABLE),
        Step("simulation", (*PYTEST, "-m", "slow", "-n", "2", *patient, *SIMULATION), slots=0),
        Step("windows", (*PYTHON, "mypy", *for_platform("win32"), *for_windows), slots=0),
        Step("macos", (*PYTHON, "mypy", *for_platform("darwin")), slots=0),
        Step("docs", nox_session("docs"), slots=0),
        Step("sanitizers", nox_session("sanitizers"), slots=0),
        Step("upgrades", (*PYTEST, "tests/upgrades")),
        Step("python-client", (*PYTEST, "tests/python_client")),
        Step("containers", ("tools/checks/containers",), slots=4, is_optional=True),
        Step("environment", (*PYTEST, *campaign, *IN_ENVIRONMENT), environment, slots=2),
        Step("machines", (*PYTEST, "-n", "2", "-o", "faulthandler_timeout=0", "tests/machines"), slots=4),
        Step("deploy", nox_session("deploy"), slots=2, is_optional=True),
        Step("docker", ("tools/checks/docker",), slots=4, is_optional=True),
        Step("versions", nox_session("versions"), slots=2),
    ]


def routine_steps() -> list[Step]:
    """A fixed selection from the second tier. tests/support/effort.py explains how TEST_EFFORT shrinks the tests."""
    steps = []
    for step in full_steps():
        if step.name == "coverage":
            # The quick tier has run the other tests of this step.
            steps.append(Step("properties", (*PYTEST, "-m", "hypothesis and not slow", *IN_BOTH_TIERS)))
            steps.append(Step("extensions", (*PYTEST, "-m", "not slow", *ONLY_UNDER_COVERAGE)))
        elif step.name == "deploy":
            steps.append(replace(step, command=(*step.command, *ROUTINE_DEPLOY)))
        elif step.name not in ONLY_IN_FULL_RUN:
            steps.append(step)
    return [replace(step, environment={**step.environment, "TEST_EFFORT": "0"}) for step in steps]


SELECTIONS: Final = {"--routine": routine_steps, "--all": full_steps}


def run_in_foreground(step: Step, arguments: Sequence[str]) -> dict[str, str]:
    status = subprocess.call([*step.command, *arguments], env={**os.environ, **step.environment})
    return {step.name: "FAILED" if status else "passed"}


def check(arguments: Sequence[str], scratch: Path) -> dict[str, str]:
    """Run what the arguments select, and return each step's verdict."""
    match arguments:
        case []:
            return run_steps(quick_steps(scratch), CORES + 1)
        case [option] if option in SELECTIONS:
            return run_steps(SELECTIONS[option](), SLOTS)
        case [option, name, *rest] if option in SELECTIONS:
            parts = {step.name: step for step in SELECTIONS[option]()}
            if name not in parts:
                sys.exit(f"tools/check: unknown part {name!r} after {option}, allowed: {', '.join(parts)}")
            return parts[name].report_if_not_run() or run_in_foreground(parts[name], rest)
        case _:
            verdicts = run_in_foreground(Step("tests", (*PYTHON, "pytest", "-m", "slow or not slow")), arguments)
            return verdicts if "FAILED" in verdicts.values() else verdicts | run_steps(STATIC, CORES)


def summary(verdicts: Mapping[str, str], seconds: float) -> str:
    """Name the steps that did not pass."""
    problems = [f"{verdict} {name}" for name, verdict in verdicts.items() if verdict != "passed"]
    return f"{len(verdicts) - len(problems)} of {len(verdicts)} steps passed in {seconds:.0f} s" + "".join(
        f"; {problem}" for problem in problems
    )


def main(arguments: Sequence[str]) -> int:
    """Return the exit status."""
    started_s, disk = time.monotonic(), tempfile.gettempdir()
    with scratch_directory(gigabytes=12 if SELECTIONS.keys() & arguments else 2) as scratch:
        verdicts = check(arguments, scratch)
        has_failed = "FAILED" in verdicts.values()
        if has_failed and any(path.is_file() for path in scratch.rglob("*") if not path.is_symlink()):
            kept = tempfile.mkdtemp(prefix="check-", dir=disk)
            subprocess.call(["cp", "-a", f"{scratch}/.", kept])  # keeps the holes of sparse files
            print(f"The files of the failed tests have been moved from {scratch} to {kept}.")
    print(summary(verdicts, time.monotonic() - started_s))
    if arguments in (["--routine"], ["--all"]):
        for variable, subject in ORIGINAL_INPUTS.items():
            if not os.environ.get(variable):
                print(f"NOT RUN: the tests that need {subject}, which no package provides. Set {variable} to run them.")
    if not arguments:
        if subprocess.call([sys.executable, "-c", "from store.compiled import IS_COMPILED; exit(not IS_COMPILED)"]):
            print("The C modules are not in use, so only the Python inner loop was checked.")
        print("To check other unit tests, databases, faults, upgrades and more, run: tools/check --routine")
    return int(has_failed)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        print("\nInterrupted.")
        sys.exit(130)
