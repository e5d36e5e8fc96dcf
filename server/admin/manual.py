"""`stan-admin manual`: prints the manual, which error messages and advice refer to (O874)."""

import re
from pathlib import Path
from typing import Annotated, Final

import typer

from server.admin.terminal.output import fail
from stan_common.file_checks import descendants, glob, is_dir

_INSTALLED: Final = Path(__file__).with_name("pages")
_ROOT: Final = _INSTALLED if is_dir(_INSTALLED) else Path(__file__).parents[2]
"""The directory that contains `docs` and the changelog. The wheel and the images keep the checkout's layout."""


def manual(
    page: Annotated[str, typer.Argument(metavar="[PAGE]", help="Page to print. Omit it to list the pages.")] = "",
    section: Annotated[str, typer.Argument(metavar="[SECTION]", help="Section to print, such as a-full-disk.")] = "",
) -> None:
    """Print a page of the manual, or list the pages."""
    texts = {name: path.read_text(encoding="utf-8") for name, path in sorted(page_files().items())}
    if not page:
        for name, text in texts.items():
            title = re.findall(r"(?m)^# (.*)", text)[0]
            print(f"{name:<{max(map(len, texts))}}  {title}")
        return
    link, _, anchor = page.partition("#")
    name = _page_name(link)
    section = section or anchor
    if name not in texts:
        fail(f"PAGE cannot be {name!r}, allowed: {', '.join(texts)}")
    by_anchor = sections(texts[name])
    if section and section not in by_anchor:
        fail(f"SECTION cannot be {section!r}, allowed: {', '.join(by_anchor)}")
    print((by_anchor[section] if section else texts[name]).rstrip())


def page_files() -> dict[str, Path]:
    """Return the file of each page by its name."""
    in_docs = (path for path in descendants(_ROOT / "docs") if path.suffix == ".md")
    paths = (*glob(_ROOT, "CHANGELOG.md"), *in_docs)  # a build may have lacked the changelog
    return {_page_name(path.relative_to(_ROOT).as_posix()): path for path in paths}


def _page_name(link: str) -> str:
    """Return the name for a page's path, or for a link to it as the pages print it."""
    name = re.sub(r"^(\.\./)*(docs/)?(operate/)?", "", link).removesuffix(".md")
    return "changelog" if name == "CHANGELOG" else name


def sections(text: str) -> dict[str, str]:
    """Return each section of a Markdown page with its subsections, by the anchor of its heading."""
    headings = [match for match in re.finditer(r"(?m)^```(?s:.*?)^```|^(#+) (.*)", text) if match[1]]
    by_anchor = {}
    for number, heading in enumerate(headings, 1):
        end = next((later.start() for later in headings[number:] if len(later[1]) <= len(heading[1])), None)
        by_anchor[re.sub(r"[^\w -]", "", heading[2].lower()).replace(" ", "-")] = text[heading.start() : end]
    return by_anchor
