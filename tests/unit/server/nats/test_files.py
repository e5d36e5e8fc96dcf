"""Reading the key and certificate files for the NATS connection."""

from pathlib import Path

import pytest

from server.errors import OptionError
from server.nats import files


def test_content_is_neither_stripped_nor_decoded(tmp_path: Path) -> None:
    path = tmp_path / "f"
    path.write_bytes(b" \xff\r\n")
    assert files.read(str(path), "some", "--option") == b" \xff\r\n"


@pytest.mark.spec("O162")
def test_unreadable_file_is_refused_with_its_name_and_the_reason(tmp_path: Path) -> None:
    for path, reason in (
        (str(tmp_path / "missing"), "no such file or directory"),
        (str(tmp_path), "is a directory"),
        ("", "no such file or directory"),
        ("a\x00b", "embedded null byte"),
    ):
        with pytest.raises(OptionError) as caught:
            files.read(path, "some", "--option")
        assert str(caught.value).startswith('some file "')
        assert str(caught.value).endswith(f'" cannot be read: {reason}')
        assert caught.value.option == "--option"


def test_oversized_file_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(files, "FILE_MAX_BYTES", 10)
    path = tmp_path / "f"
    path.write_bytes(b"x" * 10)
    assert len(files.read(str(path), "some", "--option")) == 10
    path.write_bytes(b"x" * 11)
    with pytest.raises(OptionError, match="is larger than 10 bytes"):
        files.read(str(path), "some", "--option")
