"""Rules for all files, and for the source names and links in the documentation."""

import re
from typing import get_args

from server.admin.manual import sections
from store.entries.operations import Operation
from tests.architecture.checkout import ROOT, documents, package_modules, relative, texts

# Written with brackets so that this file does not find itself.
MACHINE_BOUND = re.compile(
    r"/wor[k]/|/far[m]/|/roo[t]/|/hom[e]/[a-z]|pypi\.or[g]|pythonhoste[d]|registry\.npmj[s]|deb\.debia[n]\.org"
)
RELATIVE_LINK = re.compile(r"\]\(([^)\s#:]*)(?:#([^)\s]*))?\)")
SOURCE_PATH = re.compile(r"(?<![\w./:-])(?:server|raft|store|stan_common|tests|tools)/[\w./-]*\w")


def test_no_file_contains_a_machine_specific_path_or_a_package_registry_host() -> None:
    found = [f"{name}: {hit.group()}" for name, text in texts() for hit in MACHINE_BOUND.finditer(text)]
    assert found == []


def test_only_one_module_quotes_words_for_a_shell() -> None:
    """`shlex.quote` keeps backticks and unprintable characters, and `shlex.join` lets a name pass for an option."""
    users = [place for place in package_modules() if re.search(r"(import|from) shlex\b", place.read_text("utf-8"))]
    assert list(map(relative, users)) == ["stan_common/shell.py"]


def test_files_that_git_ignores_are_not_checked(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr("tests.architecture.checkout.ROOT", tmp_path)
    for name in ("README.md", "uv.lock", "clients/python/uv.lock", "clients/python/.venv/pyvenv.cfg", "tools/check"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    assert [name for name, _ in texts()] == ["README.md", "tools/check"]


def missing_paths(text: str) -> list[str]:
    """Return the source paths that a text mentions but that do not exist."""
    return [path for path in SOURCE_PATH.findall(text) if not (ROOT / path).exists()]


def test_source_paths_mentioned_in_documents_and_modules_exist() -> None:
    places = [*documents(), *package_modules()]
    named = {relative(place): missing_paths(place.read_text(encoding="utf-8")) for place in places}
    assert {place: paths for place, paths in named.items() if paths} == {}


def test_relative_links_lead_to_existing_files_and_headings() -> None:
    """The site's build sees only the manual, so this is the only check of the pages for contributors."""
    pages = {page: page.read_text(encoding="utf-8") for page in (*documents(), *ROOT.glob("clients/*/*.md"))}
    anchors = {page: sections(text) for page, text in pages.items()}
    assert ROOT / "internals/design/architecture.md" in pages
    broken = []
    for page, text in pages.items():
        for name, anchor in set(RELATIVE_LINK.findall(text)):
            target = (page.parent / name).resolve() if name else page
            if not target.exists() or (anchor and anchor not in anchors.get(target, ())):
                broken.append(f"{relative(page)}: {name}#{anchor}")
    assert broken == []


def test_path_check_ignores_strings_that_only_resemble_paths() -> None:
    text = (
        "`server/broker/ingest`, raft/gone.py: `store/machine/` "
        "/etc/server/x https://example.org/store/x ./server/y data/store/z"
    )
    assert missing_paths(text) == ["raft/gone.py"]


def test_storage_document_lists_every_raft_log_operation_in_source_order() -> None:
    text = (ROOT / "internals/design/storage.md").read_text(encoding="utf-8")
    assert re.findall(r"^\| `(\w+)` \|", text, re.MULTILINE) == [one.__name__ for one in get_args(Operation)]
