"""Fails if the quick tests cover less of a core package than its floor. Lines and branches both count."""

import io
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from coverage import Coverage

FLOORS: Final = {"raft": 97.1, "store/machine": 97.0, "server/broker": 93.3}
"""The lowest coverage that passes, in percent. Raise a floor when new tests have raised the coverage."""

INTERPRETED: Final = {"STAN_PURE_PYTHON": "1"}
"""The environment of the measured tests, because coverage.py cannot trace a compiled module."""

TESTS: Final = {
    "raft": ("tests/unit/raft",),
    "store/machine": ("tests/unit/store",),
    "server/broker": ("tests/unit/server/broker", "tests/unit/server/extensions", "tests/conformance"),
}
"""The directories whose quick tests count for each package. Code that runs in a child process is not measured.

Tests that install a tracer of their own, such as `test_bounded_work.py`, would displace the one of coverage.py.
"""

QUICK_PYTEST: Final = ("-m", "pytest", "-q", "-p", "no:cacheprovider", "-m", "not slow")

IN_PROCESS: Final = ("-k", "not (conformance and asyncio)")
"""Deselects the conformance tests with the marker `asyncio`, because their server is a child process."""


def measure(package: str, data_file: Path, *arguments: str) -> Coverage:
    """Run the package's tests under coverage.py. If one fails, print their output and exit."""
    options = ("--branch", f"--source={package}", "--omit=*_pb2.py", f"--data-file={data_file}")
    command = [sys.executable, "-m", "coverage", "run", *options, *QUICK_PYTEST, *arguments, *TESTS[package]]
    done = subprocess.run(command, env=os.environ | INTERPRETED, stdout=subprocess.PIPE, text=True, check=False)
    if done.returncode:
        sys.exit(f"{done.stdout}\nThe tests of {package} failed under coverage.py.")
    coverage = Coverage(data_file)
    coverage.load()
    return coverage


def main(packages: Sequence[str]) -> int:
    """Return the exit status. The missing lines are listed for a package that is below its floor or was named."""
    if unknown := [package for package in packages if package not in FLOORS]:
        sys.exit(f"tools/check: unknown package {unknown[0]!r}, allowed: {', '.join(FLOORS)}")
    percentages = {}
    for package in packages or FLOORS:
        report = io.StringIO()
        with tempfile.TemporaryDirectory() as directory:
            coverage = measure(package, Path(directory, "coverage"), *IN_PROCESS)
            percentages[package] = coverage.report(file=report, show_missing=True, skip_covered=True)
        if packages or percentages[package] < FLOORS[package]:
            print(report.getvalue())
    print(", ".join(f"{name} {percent:.2f} % (floor {FLOORS[name]})" for name, percent in percentages.items()))
    return int(any(percent < FLOORS[name] for name, percent in percentages.items()))


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
