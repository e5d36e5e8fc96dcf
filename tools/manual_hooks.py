"""MkDocs hooks that build the manual from Markdown that is written for a repository host.

The site has the layout of the repository, so a relative link leads to the same page in both.
"""

import posixpath
import re
from pathlib import Path
from typing import Final

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

ROOT: Final = Path(__file__).resolve().parents[1]
PAGES_OUTSIDE_DOCS: Final = (
    "README.md",
    "CHANGELOG.md",
    "SECURITY.md",
    "clients/*/*.md",
    "examples/*.md",
    "examples/*/*.md",
)
SEARCH_BOOSTS: Final = {
    "docs/": 2,
    "docs/benchmarks.md": 1,
    "docs/reference/": 1,
    "docs/reference/clients.md": 2,
    "docs/operate/admin.md": 4,
    "docs/operate/troubleshoot.md": 5,
    "docs/reference/errors.md": 4,
    "docs/reference/options.md": 2,
    "SECURITY.md": 3,
    "CHANGELOG.md": 0.3,
}
"""Search ranks guides above the long tables that use the same terms. The last matching prefix applies."""

RELATIVE_LINK: Final = re.compile(r"\[([^\[\]]*)\]\(([^)\s#:]+)(?:#[^)]*)?\)")
LIST_MARKER: Final = re.compile(r"(?:[-*]|\d+\.) +")


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the pages outside docs/, and a copy of each source file that a page links to."""

    def file(name: str) -> File:
        return File(name, str(ROOT), config.site_dir, config.use_directory_urls)

    site = Files([file(f"docs/{one.src_uri}") if one.src_dir == config.docs_dir else one for one in files])
    for pattern in PAGES_OUTSIDE_DOCS:
        for path in sorted(ROOT.glob(pattern)):
            site.append(file(path.relative_to(ROOT).as_posix()))
    for page in site.documentation_pages():
        for _, target in RELATIVE_LINK.findall(page.content_string):
            name = posixpath.normpath(posixpath.join(posixpath.dirname(page.src_uri), target))
            if name not in site.src_uris and not name.startswith(("/", "../")) and (ROOT / name).is_file():
                source = file(name)
                if not source.is_documentation_page():
                    # The suffix makes browsers display the file, and the byte order mark gives them its encoding.
                    source.dest_uri = f"{name}.txt"
                    source.content_bytes = source.content_string.encode("utf-8-sig")
                    site.append(source)
    return site


def on_page_markdown(markdown: str, page: Page, files: Files, **_: object) -> str:
    """Set the page's search rank, convert its lists, and turn its links that leave the site into plain text."""

    def convert_link(link: re.Match[str]) -> str:
        name = posixpath.normpath(posixpath.join(posixpath.dirname(page.file.src_uri), link[2]))
        if name in files.src_uris or not (ROOT / name).exists():
            return link[0]
        return link[1] if (ROOT / name).is_dir() or name in link[1] else f"{link[1]} (`{name}` in the repository)"

    for prefix, boost in SEARCH_BOOSTS.items():
        if page.file.src_uri.startswith(prefix):
            page.meta["search"] = {"boost": boost}
    return _convert_lists(RELATIVE_LINK.sub(convert_link, markdown))


def _convert_lists(markdown: str) -> str:
    """Give each list level four spaces, and each item a blank line, which Python-Markdown needs unlike CommonMark."""
    lines = []
    columns = [0]  # where the text of the page and of each open list item begins
    in_code = False
    for line in markdown.splitlines():
        text = line.lstrip()
        indent = len(line) - len(text)
        while text and indent < columns[-1]:
            columns.pop()
        converted = "    " * (len(columns) - 1) + line[columns[-1] :]
        if text.startswith("```"):
            in_code = not in_code
        elif not in_code and (marker := LIST_MARKER.match(text)):
            lines.append("")
            columns.append(indent + marker.end())
        lines.append(converted)
    return "\n".join(lines)


def on_page_content(html: str, **_: object) -> str:
    """Unescape pipes in tables. Each cell becomes a paragraph, or a search result would quote the whole table."""
    return re.sub(r"(<td\b[^>]*>)(.+?)</td>", lambda cell: f"{cell[1]}<p>{cell[2]}</p></td>".replace(r"\|", "|"), html)
