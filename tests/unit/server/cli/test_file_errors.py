"""`import` and `export` explain what is wrong with their target directory."""

import errno
import os
from pathlib import Path

import pytest

from server.cli.file_errors import explained_file_errors
from server.cli.main import main
from server.errors import DataError
from store.errors import WriteError
from tests.support.original.store import OriginalStore

FULL = OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


@pytest.fixture(params=["import", "export"])
def run(request, tmp_path, monkeypatch, capsys):
    """A function that runs the command on the directory `source`, and returns its exit status and standard error."""
    monkeypatch.chdir(tmp_path)
    old = "source" if request.param == "import" else "old"
    OriginalStore(tmp_path / old).channel("foo").slice(1, seqs=range(1, 4))
    if request.param == "export":
        assert main(["import", "stan-file", old, "--dir", "source"]) == 0
    return lambda target: (main([request.param, "stan-file", "source", "--dir", target]), capsys.readouterr().err)


def test_missing_parents_are_created(run):
    assert run("x/y/z") == (0, "")
    assert [path.name for path in Path("x/y").iterdir()] == ["z"]


@pytest.mark.parametrize("run", ["export"], indirect=True)
def test_export_target_may_be_inside_the_data_directory(run):
    """The data directory is often the root of the only writable volume."""
    assert run("source/back") == (0, "")


@pytest.mark.parametrize(
    ("target", "expected"),
    [
        ("source/store/x/y", "which must stay unchanged"),
        ("link/store/x", "which must stay unchanged"),
        ("file", "file"),
        ("file/x", 'cannot use "file/x": Not a directory'),
        ("loop/x", 'cannot use "loop/x": Too many levels of symbolic links'),
        ("n" * 300, "File name too long"),
    ],
    ids=lambda value: value[:12],
)
def test_an_unusable_target_is_refused_before_any_write(run, target, expected):
    Path("file").touch()
    Path("link").symlink_to("source")
    Path("loop").symlink_to("loop")
    before = set(Path().rglob("*"))
    status, text = run(target)
    assert (status, expected in text, "Errno" in text) == (1, True, False), text
    assert set(Path().rglob("*")) == before


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (FULL, 'cannot write "new": No space left on device: advice'),
        (WriteError("data.mdb", FULL), 'cannot write "new": No space left on device: advice'),
        (OSError(errno.EACCES, "Permission denied", "."), 'cannot use ".": Permission denied: .* belongs to user'),
        (OSError(errno.EROFS, "Read-only file system", "x"), "mount the volume read-write"),
    ],
)
def test_errors_come_with_advice(error, expected):
    with pytest.raises(DataError, match=expected), explained_file_errors(Path("new"), "advice"):
        raise error
