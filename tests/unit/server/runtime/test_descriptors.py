"""Counting file descriptors, and explaining their limit to the operator."""

import errno
import os
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from server.runtime.descriptors import SOFT_LIMIT_MIN, describe, open_count, soft_limit, warning

ROOT = Path(__file__).parents[4]
ON_LINUX = pytest.mark.skipif(sys.platform != "linux", reason="/proc is Linux's")

OUT_OF_DESCRIPTORS = """
import os, resource
from server.runtime import descriptors
resource.setrlimit(resource.RLIMIT_NOFILE, (64, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
try:
    while True:
        os.dup(0)
except OSError as error:
    print(descriptors.open_count(), descriptors.soft_limit(), descriptors.describe(error), sep=chr(10))
"""


@pytest.mark.spec("O317")
@ON_LINUX
def test_open_descriptors_are_counted() -> None:
    before = open_count()
    opened = [os.dup(0) for _ in range(10)]
    during = open_count()
    for descriptor in opened:
        os.close(descriptor)
    assert before > 0
    assert (during - before, open_count() - before) == (10, 0)


@pytest.mark.spec("O317")
def test_count_is_zero_without_proc(tmp_path: Path) -> None:
    assert open_count(tmp_path / "proc" / "self" / "fd") == 0


@pytest.mark.spec("O317")
def test_soft_limit_is_that_of_the_process() -> None:
    assert soft_limit() == resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def test_unlimited_is_reported_as_zero(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _kind: (resource.RLIM_INFINITY, resource.RLIM_INFINITY))
    assert soft_limit() == 0


@pytest.mark.spec("O261")
@pytest.mark.parametrize("limit", [0, SOFT_LIMIT_MIN, 1 << 20])
def test_no_warning_if_the_limit_is_high_enough_or_unknown(limit: int) -> None:
    assert warning(limit) is None


@pytest.mark.spec("O261")
@pytest.mark.parametrize("limit", [1, SOFT_LIMIT_MIN - 1])
def test_warning_for_a_low_limit_names_the_remedy(limit: int) -> None:
    text = warning(limit)
    assert text is not None
    assert f"only {limit} files" in text
    assert "1024" in text
    assert "ulimit -n" in text
    assert "LimitNOFILE=" in text


@pytest.mark.spec("O261")
@ON_LINUX
def test_exhausted_descriptors_are_counted_and_explained() -> None:
    done = subprocess.run(
        [sys.executable, "-c", OUT_OF_DESCRIPTORS], cwd=ROOT, capture_output=True, text=True, check=True, timeout=60
    )
    count, limit, text = done.stdout.splitlines()
    assert (count, limit) == ("64", "64")
    assert "its open file limit of 64: raise it with ulimit -n, or LimitNOFILE=" in text


@pytest.mark.parametrize("filename", [None, "/var/data/x", b"/var/data/x"])
@pytest.mark.parametrize(
    ("number", "words"),
    [(errno.EMFILE, ["this process", str(soft_limit()), "ulimit -n"]), (errno.ENFILE, ["machine", "fs.file-max"])],
)
def test_error_names_the_limit_the_remedy_and_the_file(
    number: int, words: list[str], filename: str | bytes | None
) -> None:
    text = describe(OSError(number, os.strerror(number), filename))
    assert [word for word in words if word not in text] == []
    assert text.endswith("; while opening /var/data/x") is (filename is not None)


def test_other_errors_keep_their_text() -> None:
    error = FileNotFoundError(errno.ENOENT, "No such file or directory", "x")
    assert describe(error) == str(error)
