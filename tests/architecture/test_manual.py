"""The users' manual describes the current release, and does not depend on the pages for contributors."""

import re

from server.version import VERSION
from tests.architecture.checkout import ROOT, files, relative

PAGES_THAT_NAME_RELEASES = ("docs/operate/upgrade.md", "docs/reference/upgrades.md", "docs/reference/clients.md")
MEASURED_VERSION = re.compile(r"[Vv]ersion [\d.]+ (\(commit `\w+`\) was measured )?on \d{4}-")
"""A benchmark result names the release that it was measured on, which need not be the current one."""


def pages() -> dict[str, str]:
    paths = (ROOT / "README.md", ROOT / "SECURITY.md", *files("docs", suffix=".md"))
    return {relative(path): path.read_text(encoding="utf-8") for path in paths}


def test_old_releases_are_named_only_for_upgrades_and_test_results() -> None:
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    old_releases = set(re.findall(r"(?m)^## ([\d.]+)", changelog)) - {VERSION}
    assert "0.1.0" in old_releases
    named = [
        f"{name}: {number}"
        for name, text in pages().items()
        for number in re.findall(r"\d+(?:\.\d+)+", MEASURED_VERSION.sub("", text))
        if number in old_releases and name not in PAGES_THAT_NAME_RELEASES
    ]
    assert named == []


def test_no_page_links_to_the_internals_or_cites_the_specification() -> None:
    reference = re.compile(r"\]\([./]*internals/[^)]*|\b[BO]\d{2,3}\b")
    assert [f"{name}: {found}" for name, text in pages().items() for found in reference.findall(text)] == []


def test_pipx_installs_a_path_and_never_a_bare_name() -> None:
    """For pipx, a directory's bare name is that of a package, which it downloads."""
    sources = re.findall(r"pipx install (?:--python \S+ |--\S+ )*([^\s`]+)", "\n".join(pages().values()))
    assert sources
    assert [source for source in sources if source != "." and "/" not in source] == []


def test_security_policy_warns_that_raft_subjects_need_a_cluster_secret() -> None:
    (row,) = re.findall(r"(?m)^\|.*`_STAN\.raft\.>`.*", pages()["SECURITY.md"])
    assert re.search(r"Without a cluster secret.* data and .*members, whatever the `allow` options", row)


def test_pm2_is_told_not_to_run_the_server_with_node() -> None:
    """By default, pm2 passes a script without an extension to Node.js."""
    commands = re.findall(r"pm2 start .*", "\n".join(pages().values()))
    assert commands
    assert [command for command in commands if "--interpreter none" not in command.partition(" -- ")[0]] == []
