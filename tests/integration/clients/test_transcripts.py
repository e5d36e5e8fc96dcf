"""Replays recorded client sessions of the original against this server."""

from pathlib import Path

import pytest

from tests.support.transcripts.comparison import ALLOWANCES
from tests.support.transcripts.rounds import RECORDINGS, load, replay


@pytest.mark.spec("B17", "B29", "B90", "B203", "B220", "O316", "O334", "O340")
@pytest.mark.asyncio
async def test_clients_observe_what_the_original_showed_except_for_the_listed_differences(tmp_path: Path) -> None:
    needed = set()
    for seed, path in RECORDINGS.items():
        print(f"replaying {path.name}")
        (directory := tmp_path / str(seed)).mkdir()
        needed |= await replay(load(path), directory)
    assert [one.words for one in ALLOWANCES if one not in needed] == []
