"""Mutation testing: plants small faults in a copy of the checkout, and reports those that no test detects.

Each mutant faces the tests that execute its line, among those that count for its package in `coverage_floors.py`. The
mutations are Cosmic Ray's. Its runner is not used, because it edits the checkout and runs all tests for every mutant.
mutmut does not fit, because it skips decorated functions, and so every handler in store/machine.
"""

import argparse
import difflib
import os
import random
import re
import shutil
import subprocess
import sys
from contextlib import chdir
from importlib.util import cache_from_source
from pathlib import Path
from typing import Final, NamedTuple

from cosmic_ray.ast import ast_nodes, get_ast
from cosmic_ray.mutating import mutate_code
from cosmic_ray.plugins import get_operator, operator_names
from coverage import CoverageData
from coverage_floors import INTERPRETED, QUICK_PYTEST, TESTS, measure
from steps import scratch_directory

USEFUL: Final = re.compile(
    r"AddNot|NumberReplacer|ZeroIterationForLoop|Replace\w+With\w+|ReplaceUnaryOperator_Delete_Not"
    r"|ReplaceBinaryOperator_(Add_Sub|Sub_Add|Mul_FloorDiv|FloorDiv_Mul)"
    r"|ReplaceComparisonOperator_(Eq_NotEq|NotEq_Eq|Lt_LtE|LtE_Lt|Gt_GtE|GtE_Gt|Is_IsNot|IsNot_Is)"
)
"""The operators that resemble real mistakes. Most of the others, such as `+` to `<<`, fail any test."""

OPERATORS: Final = sorted(name for full in operator_names() if USEFUL.fullmatch(name := full.removeprefix("core/")))

TIMEOUT_S: Final = 60
"""A test that takes longer has detected its mutant, which probably loops forever."""


class Mutant(NamedTuple):
    """The change that an operator makes at the `occurrence`-th place of a file where it applies."""

    path: str
    operator: str
    occurrence: int

    def __str__(self) -> str:
        return f"{self.path}:{self.operator}:{self.occurrence}"


def places(path: str) -> dict[Mutant, int]:
    """Return all mutants of a file, each with its line."""
    nodes = list(ast_nodes(get_ast(Path(path).read_text())))
    mutants = {}
    for name in OPERATORS:
        operator = get_operator(f"core/{name}")()
        lines = (start[0] for node in nodes for start, _ in operator.mutation_positions(node))
        mutants |= {Mutant(path, name, occurrence): line for occurrence, line in enumerate(lines)}
    return mutants


def select(target: str, count: int, seed: int) -> list[tuple[Mutant, int]]:
    """Return the mutant that `target` names, or a sample of those in that file or directory."""
    path = target.partition(":")[0]
    files = sorted(Path(path).rglob("*.py")) if Path(path).is_dir() else [Path(path)]
    sources = [str(file) for file in files if file.is_file() and not file.name.endswith("_pb2.py")]
    found = [place for source in sources for place in places(source).items() if target in (path, str(place[0]))]
    return random.Random(seed).sample(found, min(count, len(found)))


def covering_tests(data: CoverageData, path: str, line: int) -> list[str]:
    """Return the tests that execute the line, or else the file: a constant's line is executed only on import."""
    by_line = data.contexts_by_lineno(str(Path(path).resolve()))
    tests = set(by_line.get(line, ())) - {""} or set().union(*by_line.values()) - {""}
    return sorted(tests, key=lambda test: (not test.startswith("tests/unit/"), test))  # the fastest first


def write_source(path: Path, text: str) -> None:
    """Also remove the bytecode, which Python would reuse if the size and the second of the last change are equal."""
    path.write_text(text)
    Path(cache_from_source(str(path))).unlink(missing_ok=True)


def first_failure(path: Path, mutated: str, tests: list[str]) -> str | None:
    """Run the tests with the mutated text in the file, and return what failed. The file is then restored."""
    original = path.read_text()
    command = [sys.executable, *QUICK_PYTEST, "-x", f"--timeout={TIMEOUT_S}", "--timeout-method=thread", *tests]
    write_source(path, mutated)
    try:
        # A mutant can allocate without bound, or hang on import, where pytest has no timeout.
        limits = ["timeout", "--foreground", str(10 * TIMEOUT_S), "prlimit", f"--data={4 << 30}"]
        done = subprocess.run([*limits, *command], capture_output=True, text=True, errors="replace", check=False)
    finally:
        write_source(path, original)
    if done.returncode == 0:
        return None
    failed = re.search(r"^(?:FAILED|ERROR) (tests/\S+)", done.stdout, re.MULTILINE)
    return failed[1] if failed else f"a timeout or crash (status {done.returncode})"


def survives(mutant: Mutant, line: int, data: CoverageData) -> bool:
    """Test one mutant, and print the result."""
    path = Path(mutant.path)
    original = path.read_text()
    mutated = mutate_code(original, get_operator(f"core/{mutant.operator}")(), mutant.occurrence)
    tests = covering_tests(data, mutant.path, line)
    if tests and (failure := first_failure(path, mutated, tests)):
        print(f"detected {path}:{line} by {failure}", flush=True)
        return False
    changes = list(difflib.unified_diff(original.splitlines(), mutated.splitlines(), n=0))[3:]
    command = f"python tools/checks/mutants.py {mutant}"
    print(f"SURVIVED {path}:{line} in {len(tests)} tests", *changes, command, sep="\n    ", flush=True)
    return True


def main() -> None:
    """A survivor is not a failure, because some mutants behave exactly as the original does."""
    parser = argparse.ArgumentParser(prog="python tools/checks/mutants.py", description=__doc__)
    parser.add_argument("target", nargs="?", help="a directory, a file or a mutant (default: the seed's package)")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--count", type=int, default=10, help="the number of mutants (default: 10)")
    options = parser.parse_args()
    target = options.target or list(TESTS)[options.seed % len(TESTS)]
    package = next((package for package in TESTS if f"{target}/".startswith(f"{package}/")), None)
    if package is None or options.count < 1 or not (mutants := select(target, options.count, options.seed)):
        parser.error(f"no mutants in {target!r}: name a part of {', '.join(TESTS)}, and a count of at least 1")
    os.environ["PYTHONPATH"] = str(Path(__file__).parent)  # for the plugin
    os.environ.update(INTERPRETED)  # a mutant of a compiled module would otherwise be detected as a stale build
    with scratch_directory(gigabytes=2) as scratch:
        copy = shutil.copytree(".", scratch / "copy", symlinks=True, ignore=shutil.ignore_patterns(".*"))
        with chdir(copy):
            data = measure(package, copy / ".coverage", "-p", "coverage_contexts").get_data()
            count = sum(survives(mutant, line, data) for mutant, line in mutants)
    print(f"{count} of {len(mutants)} mutants of {target} survived")


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit(130)
