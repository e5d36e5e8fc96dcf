"""The version and commit that a build reports."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from noxfile import VERSION_PLACES
from server.version import COMMIT_FILE, COMMIT_VARIABLE, VERSION, checked_out, short_commit

ROOT = Path(__file__).parents[3]


def stated_versions(root: Path, files: str) -> set[str]:
    text = "".join(path.read_text(encoding="utf-8") for path in root.glob(files))
    return set(re.findall(rf"(?m)(?:{VERSION_PLACES[files]})([\w.]+)", text))


@pytest.mark.parametrize("files", VERSION_PLACES)
def test_package_images_chart_and_manual_have_the_same_version(files: str) -> None:
    assert stated_versions(ROOT, files) == {VERSION}


@pytest.mark.slow
@pytest.mark.parametrize(("argument", "status", "expected"), [("77.88.99", 0, "77.88.99"), ("v1.2", 1, VERSION)])
def test_one_command_sets_a_valid_version(tmp_path: Path, argument: str, status: int, expected: str) -> None:
    patterns = ("noxfile.py", *VERSION_PLACES)
    copies = {path: tmp_path / path.relative_to(ROOT) for files in patterns for path in ROOT.glob(files)}
    for path, copy in copies.items():
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, copy)
    assert subprocess.call([sys.executable, "-m", "nox", "-s", "version", "--", argument], cwd=tmp_path) == status
    for files in VERSION_PLACES:
        assert stated_versions(tmp_path, files) == {expected}
    for path, copy in copies.items():
        assert copy.read_text(encoding="utf-8").replace(expected, VERSION) == path.read_text(encoding="utf-8")


def test_version_is_newer_than_every_release_in_the_changelog() -> None:
    """Until the section "Unreleased" gets its number, the checkout may keep the version of the last release."""
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    released = re.findall(r"(?m)^## ([\d.]+) \(\w+\) - [\d-]+$", changelog)
    newest = max(tuple(map(int, version.split("."))) for version in released)
    current = tuple(map(int, VERSION.split(".")))
    if "\n## Unreleased\n" in changelog:
        assert current >= newest
    else:
        assert current > newest


@pytest.mark.spec("O203")
@pytest.mark.parametrize(
    ("commit", "shown"),
    [
        ("0123456789abcdef0123456789abcdef01234567", "0123456"),
        ("0123456", "0123456"),
        ("", "not set"),
        ("HEAD", "not set"),
        ("0123456\n", "not set"),
    ],
)
def test_commit_hash_is_shortened_and_other_values_are_ignored(commit: str, shown: str) -> None:
    assert short_commit({COMMIT_VARIABLE: commit}, Path("/nowhere/server")) == shown


@pytest.mark.spec("O203")
def test_installed_package_reads_its_commit_from_a_file_unless_overridden(tmp_path: Path) -> None:
    (tmp_path / COMMIT_FILE).write_text("89abcdef" * 5 + "\n")
    assert short_commit({COMMIT_VARIABLE: ""}, tmp_path) == "89abcde"
    assert short_commit({COMMIT_VARIABLE: "0123456"}, tmp_path) == "0123456"


@pytest.mark.spec("O203")
@pytest.mark.skipif(shutil.which("git") is None, reason="git is not installed")
def test_commit_of_a_git_checkout_is_found(tmp_path: Path) -> None:

    def git(*words: str) -> str:
        identity = ("-c", "user.name=n", "-c", "user.email=e")
        done = subprocess.run(["git", "-C", root, *identity, *words], capture_output=True, text=True, check=True)
        return done.stdout.strip()

    root = tmp_path / "first"
    root.mkdir()
    git("init", "-q")
    assert checked_out(root) == ""
    git("commit", "-q", "--allow-empty", "-m", "one")
    first = git("rev-parse", "HEAD")
    assert checked_out(root) == first
    git("pack-refs", "--all")
    assert checked_out(root) == first
    git("worktree", "add", "-q", "-b", "topic/two", str(tmp_path / "second"))
    git("commit", "-q", "--allow-empty", "-m", "two")
    assert (checked_out(root), checked_out(tmp_path / "second")) == (git("rev-parse", "HEAD"), first)
    git("checkout", "-q", "--detach", first)
    assert checked_out(root) == first
    assert short_commit({}, root / "server") == first[:7]
    assert short_commit({}, root / "further" / "server") == "not set"
