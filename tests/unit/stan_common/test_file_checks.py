"""An error is not mistaken for a missing file."""

import errno
import os
from unittest.mock import Mock

import pytest

from stan_common.file_checks import descendants, exists, glob, is_dir, is_file, is_symlink

CHECKS = (exists, is_dir, is_file, is_symlink)


@pytest.fixture
def tree(tmp_path):
    (tmp_path / "a/b").mkdir(parents=True)
    for name in ("file", ".hidden", "a/1.idx", "a/b/2.idx"):
        (tmp_path / name).touch()
    for name, target in (("link", "a"), ("dangling", "missing"), ("loop", "loop")):
        (tmp_path / name).symlink_to(target)
    return tmp_path


@pytest.mark.parametrize(
    "name", ["a", "file", "link", "dangling", "loop", "loop/below", "missing", "file/below", "null\0byte"]
)
def test_checks_agree_with_pathlib_if_there_is_no_error(tree, name):
    path = tree / name
    assert [check(path) for check in CHECKS] == [path.exists(), path.is_dir(), path.is_file(), path.is_symlink()]


@pytest.mark.parametrize("pattern", ["*", "file", "missing/*", "*/*.idx", "*/b/[0-9].idx", "[!.]*"])
def test_glob_agrees_with_pathlib_if_there_is_no_error(tree, pattern):
    assert sorted(glob(tree, pattern)) == sorted(tree.glob(pattern))


def test_literal_names_are_found_in_a_directory_that_cannot_be_listed(tree, monkeypatch):
    def list_names(directory):
        if directory == tree:
            raise PermissionError
        return [path.name for path in os.scandir(directory)]

    monkeypatch.setattr(os, "listdir", list_names)
    assert list(glob(tree, "a/*.idx")) == [tree / "a/1.idx"]
    assert list(glob(tree, "*/1.idx")) == []


def test_literal_name_of_a_dangling_link_does_not_match(tree):
    assert list(glob(tree, "dangling")) == []


def test_descendants_do_not_follow_links(tree):
    names = sorted(path.relative_to(tree).as_posix() for path in descendants(tree))
    assert names == [".hidden", "a", "a/1.idx", "a/b", "a/b/2.idx", "dangling", "file", "link", "loop"]


@pytest.mark.parametrize("check", CHECKS)
@pytest.mark.parametrize("code", [errno.EACCES, errno.EIO, errno.ESTALE])
def test_checks_raise_other_errors(check, code):
    path = Mock(stat=Mock(side_effect=OSError(code, os.strerror(code))))
    with pytest.raises(OSError, match=os.strerror(code)):
        check(path)


@pytest.mark.parametrize("search", [descendants, lambda directory: glob(directory, "*")])
def test_directory_that_cannot_be_listed_is_an_error(tmp_path, search):
    with pytest.raises(OSError, match=os.strerror(errno.ENAMETOOLONG)):
        list(search(tmp_path / ("x" * 300)))
