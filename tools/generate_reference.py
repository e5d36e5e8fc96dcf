"""Generates the pages in `docs/reference` from the code. With `--check`, only verifies that they are up to date.

The script writes nothing and exits with status 1 if the code and its descriptions disagree: an option, key, field,
metric or subject is undocumented, or there is advice for a message that does not occur in the source. With `--check`,
it also exits with status 1 if a page is out of date.
"""

import sys
import tomllib
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parent.parent
sys.path.insert(0, str(ROOT))

# The checkout must be on the module path before these imports.
from tools.reference import admin, configuration, endpoints, errors, metrics, options, subjects  # noqa: E402
from tools.reference.markdown import FaultError  # noqa: E402

FOLDER: Final = "docs/reference"

Page = Callable[[], str]


def pages(root: Path) -> Mapping[str, Page]:
    """Map each file name to the function that renders the page. The error advice is read from under `root`."""
    advice = root / errors.ADVICE_PATH
    return {
        options.NAME: options.page,
        configuration.NAME: configuration.page,
        endpoints.NAME: endpoints.page,
        metrics.NAME: metrics.page,
        errors.NAME: lambda: errors.page(tomllib.loads(advice.read_text(encoding="utf-8"))),
        subjects.NAME: subjects.page,
        admin.NAME: admin.page,
    }


def main(argv: list[str], root: Path = ROOT) -> int:
    """Write the pages under `root`, or compare them when `argv` is `--check`."""
    if argv not in ([], ["--check"]):
        print("usage: generate_reference.py [--check]", file=sys.stderr)
        return 2
    texts: dict[Path, str] = {}
    problems: list[str] = []
    for name, page in pages(root).items():
        try:
            texts[root / FOLDER / name] = page()
        except FaultError as error:
            problems += error.faults
    if argv:
        problems += [
            f"{path.relative_to(root)} is out of date: run tools/generate_reference.py"
            for path, text in texts.items()
            if not path.exists() or path.read_text(encoding="utf-8") != text
        ]
    for problem in problems:
        print(problem, file=sys.stderr)
    if not problems and not argv:
        for path, text in texts.items():
            path.write_text(text, encoding="utf-8")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
