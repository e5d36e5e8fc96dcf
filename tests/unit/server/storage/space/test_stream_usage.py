"""The disk usage of JetStream streams. tests/conformance/test_small_volumes.py tests a full volume."""

from pathlib import Path

import pytest

from server.storage.streams import usage
from store.files.volume import Volume


@pytest.mark.spec("O614")
def test_streams_are_named_only_if_they_fill_the_volume(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:

    def described(used_bytes: int, *volumes: Path) -> str:
        monkeypatch.setattr(usage, "read_volume", lambda _directory: Volume(1000, 1000 - used_bytes))
        return usage.describe_streams(usage.measure_streams(tmp_path, volumes))

    for size, account in enumerate(("A", "B", "C", "$G", "D"), 1):
        stream = tmp_path / "jetstream" / account / "streams" / "s"
        (stream / "msgs").mkdir(parents=True)
        (stream / "meta.inf").touch()
        (stream / "msgs" / "1.blk").write_bytes(bytes(size))
    assert '"D/s" (5 B), "s" (4 B), "C/s" (3 B) and 2 more (3 B).' in described(149, tmp_path)
    assert described(151, tmp_path) == described(149) == ""
