"""A replaced file is freed in steps, unless anyone could still read it."""

import os

import pytest

from store.files import unlinked

SIZE = 3 * unlinked.STEP_BYTES + 1


@pytest.fixture
def sizes(monkeypatch):
    """The sizes to which files are cut."""
    found, truncate = [], os.ftruncate
    monkeypatch.setattr(os, "ftruncate", lambda descriptor, size: (found.append(size), truncate(descriptor, size)))
    return found


@pytest.mark.parametrize("user", ["none", "descriptor", "hard link"])
def test_only_a_file_without_other_users_is_cut(tmp_path, sizes, user):
    """A backup that has mapped the file would crash, and an operator's hard link would lose its content."""
    path = tmp_path / "file"
    path.touch()
    os.truncate(path, SIZE)
    descriptor = os.open(path, os.O_RDWR)
    with (path if user == "descriptor" else tmp_path / "other").open("rb" if user == "descriptor" else "wb"):
        if user == "hard link":
            (tmp_path / "link").hardlink_to(path)
        path.unlink()
        unlinked.close_gradually(descriptor)
    assert sizes == ([2 * unlinked.STEP_BYTES + 1, unlinked.STEP_BYTES + 1, 1] if user == "none" else [])
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)
