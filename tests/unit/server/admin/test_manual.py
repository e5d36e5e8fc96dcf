"""`stan-admin manual`, and the error messages that refer to it."""

import re

import pytest

from server.admin.manual import page_files, sections
from tests.architecture.checkout import PACKAGES, files
from tests.support.admin_process import in_process


@pytest.mark.spec("O874")
def test_messages_refer_only_to_installed_manual_pages():
    paths = (*files(*PACKAGES, suffix=".py"), *files("deploy/monitoring", suffix=".yml"))
    source = "".join(path.read_text(encoding="utf-8") for path in paths)
    code = re.sub(r'(?s:""".*?""")|# .*', "", source)
    assert re.findall(r"docs/\S+\.md", code) == []


@pytest.mark.spec("O874")
def test_texts_cite_pages_and_sections_by_their_current_names():
    """The command also accepts former names, but does not list them."""
    current = set(page_files())
    for name, path in page_files().items():
        current |= {f"{name} {anchor}" for anchor in sections(path.read_text(encoding="utf-8"))}

    paths = [
        path for suffix in (".py", ".yml", ".json", ".md") for path in files(*PACKAGES, "deploy", "docs", suffix=suffix)
    ]
    source = "".join(path.read_text(encoding="utf-8") for path in paths)
    cited = set(re.findall(r"`stan-admin manual ([a-z][^`]*)`", source))
    assert cited
    assert cited - current == set()


@pytest.mark.spec("O874")
@pytest.mark.parametrize("name", ["earlier-releases", "../reference/earlier-releases.md"])
def test_page_for_earlier_releases_is_printed(name: str):
    assert in_process("manual", name).out.startswith("# Earlier releases")


@pytest.mark.spec("O874")
@pytest.mark.parametrize(
    ("words", "heading"),
    [
        ("cluster catching-up", "Catching up"),
        ("cluster timeouts", "Timeouts"),
        ("damage", "Damaged data"),
        ("damage deleted-files", "Deleted files"),
        ("damage if-it-does-not-heal", "If it does not heal"),
        ("damage.md#check-now", "Check now"),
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
    assert "allowed: admin, " in in_process("manual", "../tutorial").err
    assert "allowed: inspect-and-change-a-server, " in in_process("manual", "admin.md#typo").err
