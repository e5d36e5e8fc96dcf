"""Checks that internals/spec and the tests agree, and exits with status 1 if they contradict each other.

A specification entry begins with `- **B13** `. A test cites entries with `@pytest.mark.spec("B13")`, whose arguments
may also be parts (`O90.3`) or ranges (`B40-B48`). Each entry needs either a test or a `- No test:` line with a reason.
"""

import ast
import re
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parent.parent

_ENTRY: Final = re.compile(r"^```[\s\S]*?^```|^- \*\*(?P<number>[BFOR][1-9]\d*)\*\*.*(?:\n+  .*)*", re.MULTILINE)
"""Matches a code block (which is skipped), or an entry with its continuation lines."""

_NAMED: Final = re.compile(
    r"\b([BFOR])([1-9]\d*)\b(?:\.\d+)?(?:(?: ?[-\N{EN DASH}\N{HORIZONTAL ELLIPSIS}] ?|\sto\s)\1([1-9]\d*)\b)?"
)

_NOT_OF_THE_SERVER: Final = frozenset({"architecture", "support", "tools"})
"""Test directories that cover the repository or the test helpers rather than the server."""


@dataclass(frozen=True, slots=True)
class Entry:
    """One behaviour. `page` is the file name."""

    number: str
    page: str
    text: str


@dataclass(frozen=True, slots=True)
class Test:
    """A test. Each item of `named` is one cited number or an expanded range, whose inner numbers need not exist."""

    path: str
    name: str
    named: tuple[list[str], ...]


def numbers_in(text: str) -> Iterator[list[str]]:
    """Yield the numbers that a text cites, as one list per number or range."""
    for letter, first, last in _NAMED.findall(text):
        ends = sorted((int(first), int(last or first)))
        yield [f"{letter}{number}" for number in range(ends[0], ends[1] + 1)]


def statements(owner: ast.Module | ast.ClassDef) -> Iterator[ast.stmt]:
    """Yield the statements of a module and then those of its classes, which is much faster than `ast.walk`."""
    yield from owner.body
    for node in owner.body:
        if isinstance(node, ast.ClassDef):
            yield from statements(node)


def cited_by(test: ast.FunctionDef | ast.AsyncFunctionDef) -> Iterator[list[str]]:
    for decorator in test.decorator_list:
        match decorator:
            case ast.Call(func=ast.Attribute(attr="spec"), args=arguments):
                yield from numbers_in(", ".join(map(ast.literal_eval, arguments)))


def read_tests(root: Path) -> Iterator[Test]:
    """Yield the tests of the server, with the numbers that their `spec` markers cite."""
    for path in sorted((root / "tests").rglob("test_*.py")):
        name = path.relative_to(root)
        if _NOT_OF_THE_SERVER.isdisjoint(name.parts):
            for node in statements(ast.parse(path.read_bytes(), name.as_posix())):
                if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test_"):
                    yield Test(name.as_posix(), node.name, tuple(cited_by(node)))


def read_entries(path: Path) -> Iterator[Entry]:
    """Yield the entries of a page."""
    for match in _ENTRY.finditer(path.read_text(encoding="utf-8")):
        if match["number"]:
            yield Entry(match["number"], path.name, match[0])


def complaints(entries: list[Entry], tests: list[Test]) -> Iterator[str]:
    """Yield one message for each contradiction between the specification and the tests."""
    cited_in = {number: test for test in tests for numbers in test.named for number in numbers}

    pages: dict[str, str] = {}
    for entry in entries:
        place = f"internals/spec/{entry.page}: {entry.number}"
        has_reason = "\n  - No test: " in entry.text
        citing = cited_in.get(entry.number)
        if entry.number in pages:
            yield f"{place} already has an entry in {pages[entry.number]}"
        if not has_reason and citing is None:
            yield f"{place} is not cited by any test: cite it in a marker, or add `- No test: …` with a reason"
        if has_reason and citing is not None:
            yield f"{place} has `- No test: …`, but {citing.path}::{citing.name} cites it: remove one of the two"
        if entry.text.count("**Ours:**") > 1:
            yield f"{place} has more than one `**Ours:**`: use only one, at the end of the entry"
        pages[entry.number] = entry.page

    for test in tests:
        for number in sorted({end for numbers in test.named for end in (numbers[0], numbers[-1])} - pages.keys()):
            yield f"{test.path}::{test.name}: {number} has no entry in internals/spec"


def main(root: Path = ROOT) -> int:
    """Print the contradictions in the checkout at `root`, and return the exit status."""
    pages = sorted((root / "internals" / "spec").glob("*.md"))
    entries = [entry for page in pages for entry in read_entries(page)]
    problems = list(complaints(entries, list(read_tests(root))))
    for problem in problems:
        print(problem, file=sys.stderr)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
