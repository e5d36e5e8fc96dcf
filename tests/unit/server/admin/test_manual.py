"""`stan-admin manual`, and the error messages that refer to it."""

import re

import pytest

from server.admin.manual import page_files, sections
from tests.architecture.checkout import PACKAGES, files
from tests.support.commands.admin_process import in_process

CITED_BY_PREVIOUS_RELEASE = (
    "dead-letters",
    "groups/README",
    "groups/README recover-a-stale-copy",
    "jetstream/README",
    "jetstream/storage after-a-full-disk",
    "jetstream/storage after-a-power-failure",
    "jetstream/storage back-up-jetstream",
    "jetstream/storage move-streams-to-another-server-or-cluster",
    "jetstream/storage streams-fill-the-disk",
    "kubernetes operate",
    "migrate",
    "monitor backups",
    "partitioning",
    "reference/cluster catching-up",
    "reference/cluster timeouts",
    "reference/security leaf-nodes",
    "repair a-diverged-node",
    "repair a-full-disk",
    "repair damaged-data",
    "repair deleted-files",
    "repair if-it-does-not-heal",
    "repair pods-without-persistent-volumes",
    "secure renew-certificates",
    "slow-consumers",
    "slow-consumers late-acks",
    "troubleshoot a-slow-disk",
    "troubleshoot lock-outs",
    "troubleshoot lost-messages",
    "troubleshoot timestamps-in-the-future",
    "upgrade",
    "work-queues change-settings",
)
"""The pages and sections to which the errors and alerts of 0.17.0 refer."""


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
def test_texts_cite_only_pages_and_sections_that_exist():
    paths = [
        path for suffix in (".py", ".yml", ".json", ".md") for path in files(*PACKAGES, "deploy", "docs", suffix=suffix)
    ]
    source = "".join(path.read_text(encoding="utf-8") for path in paths)
    cited = set(re.findall(r"`stan-admin manual ([a-z][^`]*)`", source))
    assert cited
    assert cited - current_names() == set()


@pytest.mark.spec("O874")
def test_pages_and_sections_that_the_previous_release_cites_still_exist():
    """During an upgrade, an operator follows the advice of an old server with the new `stan-admin`."""
    assert set(CITED_BY_PREVIOUS_RELEASE) - current_names() == set()


@pytest.mark.parametrize(
    ("link", "heading"),
    [
        ("../reference/sizing.md#cpu", "## CPU"),
        ("../operate/repair.md#a-full-disk", "## A full disk"),
        ("docs/tutorial.md", "# Tutorial"),
        ("../../CHANGELOG.md", "# Changelog"),
        ("../reference/upgrades.md#feature-levels", "## Feature levels"),
    ],
)
def test_links_between_pages_are_accepted(link: str, heading: str):
    assert in_process("manual", link).out.startswith(heading)


def test_a_section_is_named_by_the_second_argument():
    assert in_process("manual", "repair", "a-full-disk").out.startswith("## A full disk")


def test_a_section_has_its_subsections_and_code():
    body = "## It's `a`\n```sh\n# comment\n```\n### B\n"
    assert sections(f"# Title\n{body}## C\n")["its-a"] == body


def test_pages_and_sections_are_listed():
    assert "troubleshoot" in in_process("manual").out
    assert "allowed: README, admin, " in in_process("manual", "../typo").err
    assert "allowed: inspect-and-change-a-server, " in in_process("manual", "admin.md#typo").err
