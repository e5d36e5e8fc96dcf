"""Updates the generated parts of internals/spec: the links to tests, and the index of numbers.

A specification entry begins with `- **B13** `. A test cites entries with `@pytest.mark.spec("B13")`, whose arguments
may also be parts (`O90.3`) or ranges (`B40-B48`). The script writes each entry's `- Tests:` line, and the table of
numbers in README.md.

It exits with status 1 if the specification and the tests contradict each other. With `--check` it writes nothing, and
also exits with status 1 if a file is out of date.
"""

import argparse
import ast
import itertools
import re
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parent.parent

LINKS_MAX: Final = 3
"""Maximum number of tests that an entry links to."""

_LINES: Final = re.compile(
    r"^```[\s\S]*?^```|^#+ (?P<heading>.+)|^- \*\*(?P<number>[BFOR][1-9]\d*)\*\*.*(?:\n+  .*)*", re.MULTILINE
)
"""Matches a code block (which is skipped), a heading, or an entry with its continuation lines."""

_NAMED: Final = re.compile(
    r"\b([BFOR])([1-9]\d*)\b(?:\.\d+)?(?:(?: ?[-\N{EN DASH}\N{HORIZONTAL ELLIPSIS}] ?|\sto\s)\1([1-9]\d*)\b)?"
)
_TESTS: Final = re.compile(r"\n+  - Tests: .*")
_TABLE: Final = re.compile(r"(?<=\| page \| numbers \|\n\|---\|---\|\n)(?:\|.*\n)*")

_NOT_OF_THE_SERVER: Final = frozenset({"architecture", "support", "tools"})
"""Test directories that cover the repository or the test helpers rather than the server."""

_TELLING: Final = ("/conformance/", "/integration/", "cluster", "/simulation/", "")
"""Fragments of test paths, ordered from the most to the least informative kind of test."""


@dataclass(frozen=True, slots=True)
class Entry:
    """One behaviour. `page` is the file name, and `title` its first heading."""

    number: str
    page: str
    title: str
    text: str

    @property
    def order(self) -> tuple[int, int]:
        """Sort key: client-visible behaviour comes first, and numbers sort numerically."""
        return "BORF".index(self.number[0]), int(self.number[1:])


@dataclass(frozen=True, slots=True)
class Test:
    """A test. Each item of `named` is one cited number or an expanded range, whose inner numbers need not exist."""

    path: str
    name: str
    named: tuple[list[str], ...]

    @property
    def order(self) -> tuple[int, int, str]:
        """Sort key: end-to-end tests come first, and among them the tests that cite the fewest entries."""
        kind = next(rank for rank, part in enumerate(_TELLING) if part in f"/{self.path}")
        return kind, sum(map(len, self.named)), self.path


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
    for path in (root / "tests").rglob("test_*.py"):
        name = path.relative_to(root)
        if _NOT_OF_THE_SERVER.isdisjoint(name.parts):
            for node in statements(ast.parse(path.read_bytes(), name.as_posix())):
                if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef) and node.name.startswith("test_"):
                    yield Test(name.as_posix(), node.name, tuple(cited_by(node)))


def read_entries(path: Path) -> Iterator[Entry]:
    """Yield the entries of a page."""
    title = ""
    for match in _LINES.finditer(path.read_text(encoding="utf-8")):
        title = title or match["heading"] or ""
        if match["number"]:
            yield Entry(match["number"], path.name, title, match[0])


def complaints(entries: list[Entry], tests: list[Test], shown: Mapping[str, list[Test]]) -> Iterator[str]:
    """Yield one message for each contradiction between the specification and the tests."""
    pages: dict[str, str] = {}
    for entry in entries:
        place, has_reason = f"internals/spec/{entry.page}: {entry.number}", "\n  - No test: " in entry.text
        if entry.number in pages:
            yield f"{place} already has an entry in {pages[entry.number]}"
        if not has_reason and not shown.get(entry.number):
            yield f"{place} is not cited by any test: cite it in a marker, or add `- No test: …` with a reason"
        for test in shown.get(entry.number, [])[:has_reason]:
            yield f"{place} has `- No test: …`, but {test.path}::{test.name} cites it: remove one of the two"
        if entry.text.count("**Ours:**") > 1:
            yield f"{place} has more than one `**Ours:**`: use only one, at the end of the entry"
        pages[entry.number] = entry.page
    for test in tests:
        for number in sorted({end for numbers in test.named for end in (numbers[0], numbers[-1])} - pages.keys()):
            yield f"{test.path}::{test.name}: {number} has no entry in internals/spec"


def with_tests(text: str, shown: Mapping[str, list[Test]]) -> str:
    """Return the text of a page with each entry's `- Tests:` line updated."""

    def written(match: re.Match[str]) -> str:
        tests = shown.get(match["number"], [])
        links = [f"[{test.name}](../../{test.path})" for test in tests[:LINKS_MAX]]
        links += [f"{len(tests) - LINKS_MAX} more"] if len(tests) > LINKS_MAX else []
        line = f"\n  - Tests: {', '.join(links)}" if links else ""
        return _TESTS.sub("", match[0]) + line if match["number"] else match[0]

    return _LINES.sub(written, text)


def places(entries: list[Entry]) -> str:
    """Render the rows of the table that lists the numbers on each page."""
    numbers = defaultdict(list)
    for (page, title, _), group in itertools.groupby(
        sorted(entries, key=lambda entry: entry.order), lambda entry: (entry.page, entry.title, entry.number[0])
    ):
        run = [entry.number for entry in group]
        numbers[f"[{title}]({page})"].append("\N{EN DASH}".join(dict.fromkeys((run[0], run[-1]))))
    return "".join(f"| {page} | {', '.join(runs)} |\n" for page, runs in numbers.items())


def main(argv: list[str], root: Path = ROOT) -> int:
    """Update the pages under `root`, or only compare them with `--check`."""
    parser = argparse.ArgumentParser(
        prog="specification.py", description="Update the generated parts of internals/spec."
    )
    parser.add_argument("--check", action="store_true", help="report outdated files without writing them")
    is_check = parser.parse_args(argv).check
    tests = sorted(read_tests(root), key=lambda test: test.order)
    shown = defaultdict(list)
    for test in tests:
        for number in {number for numbers in test.named for number in numbers}:
            shown[number].append(test)
    spec = root / "internals" / "spec"
    pages = filter(None, (list(read_entries(path)) for path in spec.glob("*.md")))
    entries = [entry for page in sorted(pages, key=lambda page: min(e.order for e in page)) for entry in page]
    problems = list(complaints(entries, tests, shown))
    new = {path: with_tests(path.read_text(encoding="utf-8"), shown) for path in spec.glob("*.md")}
    new[spec / "README.md"] = _TABLE.sub(places(entries), new[spec / "README.md"])
    for path, text in new.items():
        if path.read_text(encoding="utf-8") != text:
            if is_check:
                problems.append(f"internals/spec/{path.name} is out of date: run tools/specification.py")
            else:
                path.write_text(text, encoding="utf-8")
    print(*problems, sep="\n", end="\n" if problems else "", file=sys.stderr)
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
