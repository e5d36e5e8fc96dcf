"""`stan-admin manual`, and the error messages that refer to it."""

import re

import pytest

from server.admin.manual import moved_names, page_files, sections
from tests.architecture.checkout import PACKAGES, ROOT, files
from tests.support.commands.admin_process import in_process

NAMES_OF_0_13_0 = (ROOT / "tests/releases/be0a78b/manual.txt").read_text().splitlines()
"""Each line has a page that the release printed, followed by its sections."""


def current_names() -> set[str]:
    names = set(page_files())
    for name, path in page_files().items():
        names |= {f"{name} {anchor}" for anchor in sections(path.read_text(encoding="utf-8"))}
    return names


@pytest.mark.spec("O874")
def test_messages_refer_only_to_installed_manual_pages():
    paths = (*files(*PACKAGES, suffix=".py"), *files("deploy/monitoring", suffix=".yml"))
    source = "".join(path.read_text(encoding="utf-8") for path in paths)
    code = re.sub(r'(?s:""".*?""")|# .*', "", source)
    assert re.findall(r"docs/\S+\.md", code) == []


@pytest.mark.spec("O874")
def test_texts_cite_pages_and_sections_by_their_current_names():
    """The command also accepts former names, but does not list them."""
    paths = [
        path for suffix in (".py", ".yml", ".json", ".md") for path in files(*PACKAGES, "deploy", "docs", suffix=suffix)
    ]
    source = "".join(path.read_text(encoding="utf-8") for path in paths)
    cited = set(re.findall(r"`stan-admin manual ([a-z][^`]*)`", source))
    assert cited
    assert cited - current_names() == set()


@pytest.mark.spec("O874")
@pytest.mark.parametrize(
    ("page", "anchors"), [line.split(" ", 1) for line in NAMES_OF_0_13_0], ids=lambda text: text[:20]
)
def test_every_name_that_0_13_0_accepts_leads_to_a_text(page: str, anchors: str):
    for anchor in ("", *anchors.split()):
        result = in_process("manual", page, anchor)
        assert result.status == 0, f"{page} {anchor}: {result.err}"
        assert result.out.count("\n") > 2, f"{page} {anchor} leads to a heading without a text"


def test_no_moved_name_hides_a_current_one():
    assert set(moved_names()) & current_names() == set()


@pytest.mark.parametrize(
    ("link", "heading"),
    [
        ("../reference/sizing.md#cpu", "## CPU"),
        ("../operate/repair.md#a-full-disk", "## A full disk"),
        ("docs/tutorial.md", "# Tutorial"),
        ("../../CHANGELOG.md", "# Changelog"),
        ("../reference/earlier-releases.md#feature-levels", "## Feature levels"),
    ],
)
def test_links_between_pages_are_accepted(link: str, heading: str):
    assert in_process("manual", link).out.startswith(heading)


@pytest.mark.spec("O874")
@pytest.mark.parametrize(
    ("words", "heading"),
    [
        ("cluster catching-up", "Catching up"),
        ("cluster timeouts", "Timeouts"),
        ("damage", "Damaged data"),
        ("damage deleted-files", "Deleted files"),
        ("damage if-it-does-not-heal", "If it does not heal"),
        ("damage.md#check-now", "Scrubbing"),
        ("dead-letters", ""),
        ("groups/README", ""),
        ("groups/restore", ""),
        ("jetstream/storage move-streams-to-another-server-or-cluster", "Move streams"),
        ("jetstream/storage streams-fill-the-disk", "Streams fill the disk"),
        ("migrate", ""),
        ("monitor lost-messages", "Lost messages"),
        ("monitor stuck-consumers", "Stuck consumers"),
        ("monitor unresponsive-consumers", "Unresponsive consumers"),
        ("partitioning", ""),
        ("repair a-diverged-node", "A diverged node"),
        ("repair a-full-disk", "A full disk"),
        ("repair damaged-data", "Damaged data"),
        ("repair pods-without-persistent-volumes", "Pods without persistent volumes"),
        ("secure leaf-nodes", "Leaf nodes"),
        ("slow-consumers late-acks", "Late acks"),
        ("troubleshoot a-slow-disk", "A slow disk"),
        ("troubleshoot timestamps-in-the-future", "Timestamps in the future"),
        ("upgrade", ""),
        ("work-queues change-settings", "Change settings"),
    ],
)
def test_names_that_earlier_releases_cite_keep_working(words: str, heading: str):
    result = in_process("manual", *words.split())
    assert result.status == 0, result.err
    assert result.out.lstrip("# ").startswith(heading)


def test_a_section_has_its_subsections_and_code():
    body = "## It's `a`\n```sh\n# comment\n```\n### B\n"
    assert sections(f"# Title\n{body}## C\n")["its-a"] == body


def test_pages_and_sections_are_listed():
    assert "troubleshoot" in in_process("manual").out
    assert "allowed: README, admin, " in in_process("manual", "../typo").err
    assert "allowed: inspect-and-change-a-server, " in in_process("manual", "admin.md#typo").err
