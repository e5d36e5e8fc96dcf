"""`stan-admin manual`: prints the operator's manual, which error messages and advice refer to (O874)."""

import re
from pathlib import Path
from typing import Annotated, Final

import typer

from server.admin.output import fail

_INSTALLED: Final = Path(__file__).with_name("pages")
_CHECKOUT_DOCS: Final = Path(__file__).parents[2] / "docs"

_MERGED_PAGES: Final = {"damage": ("repair", "damaged-data")}
"""The page and section that replace each former page. Messages and alerts of any release may cite its name."""

_MOVED_SECTIONS: Final = {
    ("monitor", "stuck-consumers"): "slow-consumers",
    ("monitor", "unresponsive-consumers"): "slow-consumers",
}
"""The new page of each section that has moved."""


def manual(
    page: Annotated[str, typer.Argument(metavar="[PAGE]", help="Page to print. Omit it to list the pages.")] = "",
    section: Annotated[str, typer.Argument(metavar="[SECTION]", help="Section to print, such as disk-space.")] = "",
) -> None:
    """Print a page of the manual, or list the pages."""
    texts = {name: path.read_text(encoding="utf-8") for name, path in sorted(page_files().items())}
    if not page:
        for name, text in texts.items():
            print(f"{name:<{max(map(len, texts))}}  {text.splitlines()[0].lstrip('# ')}")
        return
    name, _, anchor = page.partition("#")  # the form of the links between pages
    name = name.removeprefix("../reference/").removesuffix(".md")
    section = section or anchor
    if name in _MERGED_PAGES:
        name, whole = _MERGED_PAGES[name]
        section = section or whole
    name = _MOVED_SECTIONS.get((name, section), name)
    if name not in texts:
        fail(f"PAGE cannot be {name!r}, allowed: {', '.join(texts)}")
    by_anchor = sections(texts[name])
    if section and section not in by_anchor:
        fail(f"SECTION cannot be {section!r}, allowed: {', '.join(by_anchor)}")
    print((by_anchor[section] if section else texts[name]).rstrip())


def page_files() -> dict[str, Path]:
    """Return the file of each page by its name. The wheel and the images have all pages in one directory."""
    if _INSTALLED.is_dir():
        return _pages_in(_INSTALLED)
    earlier_releases = _CHECKOUT_DOCS / "reference" / "earlier-releases.md"
    return _pages_in(_CHECKOUT_DOCS / "operate") | {earlier_releases.stem: earlier_releases}


def _pages_in(directory: Path) -> dict[str, Path]:
    return {path.relative_to(directory).with_suffix("").as_posix(): path for path in directory.rglob("*.md")}


def sections(text: str) -> dict[str, str]:
    """Return each section of a Markdown page with its subsections, by the anchor of its heading."""
    headings = [match for match in re.finditer(r"(?m)^```(?s:.*?)^```|^(#+) (.*)", text) if match[1]]
    by_anchor = {}
    for number, heading in enumerate(headings, 1):
        end = next((later.start() for later in headings[number:] if len(later[1]) <= len(heading[1])), None)
        by_anchor[re.sub(r"[^\w -]", "", heading[2].lower()).replace(" ", "-")] = text[heading.start() : end]
    return by_anchor
