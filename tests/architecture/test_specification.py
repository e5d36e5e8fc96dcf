"""internals/spec is consistent with the tests, and tools/specification.py detects each kind of inconsistency."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.architecture.checkout import ROOT, texts
from tools.specification import main, numbers_in, read_entries

PAGE = """\
# Wire

## To & from

- **B1** One.
- **B2**
  As in the original.

  | a | table |
  |---|---|

  **Ours:** another
  table.
  - Not shown: the other half

```
- **B3** An example.
```

### Rest

- **B10** Ten. **Ours:** eleven.
  - No test: ten follows
"""
OTHER_PAGE = "# Process\n\n- **O4** Four.\n"
TESTS = '''
@pytest.mark.spec("B1")
def test_one(): ...

@pytest.mark.asyncio
@pytest.mark.spec("B2.3")
async def test_part(): ...

class TestMore:
    @pytest.mark.spec("B1-B2", "O4")
    def test_range(self): ...

@pytest.mark.spec("B10")
def helper(): ...

def test_without_marker():
    """B10."""
'''


@pytest.fixture
def spec(tmp_path: Path) -> Path:
    """Create a small checkout and return its specification directory."""
    files = {
        "internals/spec/wire.md": PAGE,
        "internals/spec/process.md": OTHER_PAGE,
        "tests/unit/test_a.py": TESTS,
        "tests/unit/support/test_helper.py": '@pytest.mark.spec("B10")\ndef test_helper(): ...\n',
    }
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text, encoding="utf-8")
    return tmp_path / "internals" / "spec"


def test_each_entry_has_a_test_or_says_why_it_has_none(capsys: pytest.CaptureFixture[str]) -> None:
    assert (main(ROOT), capsys.readouterr().err) == (0, "")


def test_index_lists_every_page() -> None:
    spec = ROOT / "internals" / "spec"
    listed = re.findall(r"^- \[.+\]\((.+)\)$", (spec / "README.md").read_text(encoding="utf-8"), re.MULTILINE)
    assert {*listed, "README.md"} == {page.name for page in spec.glob("*.md")}


def test_every_cited_specification_id_exists() -> None:
    """Code and documents cite the specification's entries by ID. Linter codes and percent escapes are ignored."""
    entries = {entry.number for page in (ROOT / "internals" / "spec").glob("*.md") for entry in read_entries(page)}
    named = {
        (end, name)
        for name, text in texts()
        for numbers in numbers_in(re.sub(r"# noqa: [A-Z\d, ]+|%[A-F\d]{2}", "", text))
        for end in (numbers[0], numbers[-1])
    }
    assert sorted(f"{name} names {end}" for end, name in named if end not in entries) == []


def test_consistent_specification_passes(spec: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert (main(spec.parents[1]), capsys.readouterr().err) == (0, "")


@pytest.mark.parametrize(
    ("old", "new", "complaint"),
    [
        ("**B2**", "**O4**", "internals/spec/wire.md: O4 already has an entry in process.md"),
        (
            "  - No test: ten follows\n",
            "",
            (
                "internals/spec/wire.md: B10 is not cited by any test: "
                "cite it in a marker, or add `- No test: …` with a reason"
            ),
        ),
        (
            "- Not shown",
            "- No test",
            (
                "internals/spec/wire.md: B2 has `- No test: …`, but tests/unit/test_a.py::test_range cites it: "
                "remove one of the two"
            ),
        ),
        (
            "eleven.",
            "**Ours:** x",
            "internals/spec/wire.md: B10 has more than one `**Ours:**`: use only one, at the end of the entry",
        ),
        (
            "**B1**",
            "B1",
            "tests/unit/test_a.py::test_one: B1 has no entry in internals/spec",
        ),
    ],
)
def test_check_fails_with_an_explanation_if_the_specification_is_inconsistent(
    spec: Path, capsys: pytest.CaptureFixture[str], old: str, new: str, complaint: str
) -> None:
    (spec / "wire.md").write_text(PAGE.replace(old, new, 1), encoding="utf-8")
    assert main(spec.parents[1]) == 1
    assert complaint in capsys.readouterr().err.splitlines()


@pytest.mark.parametrize(
    ("text", "numbers"),
    [
        ("B1-B3, O4", [["B1", "B2", "B3"], ["O4"]]),
        ("B1 \N{EN DASH} B2", [["B1", "B2"]]),
        ("R1 to R2", [["R1", "R2"]]),
        ("F1\N{HORIZONTAL ELLIPSIS}F2", [["F1", "F2"]]),
        ("B2-B1", [["B1", "B2"]]),
        ("(B1.2-3)", [["B1"]]),
        ("B1-O4", [["B1"], ["O4"]]),
        ("- B1\n- B3", [["B1"], ["B3"]]),
        ("AB1, b1, X1, B1x, B010", []),
    ],
)
def test_single_numbers_parts_and_ranges_are_recognised(text: str, numbers: list[list[str]]) -> None:
    assert list(numbers_in(text)) == numbers


@pytest.mark.slow
@pytest.mark.parametrize(
    ("number", "selected"), [("B2", ["test_part", "test_range"]), ("O4", ["test_range"]), ("B10", [])]
)
def test_pytest_selects_the_tests_of_one_entry(tmp_path: Path, number: str, selected: list[str]) -> None:
    (tmp_path / "test_a.py").write_text(f"import pytest\n{TESTS}", encoding="utf-8")
    options = [
        "-c",
        "pyproject.toml",
        "-p",
        "tests.conftest",
        "--collect-only",
        "-q",
        f"--spec={number}",
        str(tmp_path),
    ]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *options], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert re.findall(r"::(test_\w+)", done.stdout) == selected
    assert ("no collected test cites" in done.stderr) == (not selected)
