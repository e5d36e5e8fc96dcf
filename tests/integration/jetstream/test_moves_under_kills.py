"""Runs fixed rounds of the campaign that moves applications under kills. `tools/soak jetstream-moves` runs more."""

from pathlib import Path

import pytest

from tests.support.effort import sized
from tests.support.jetstream_moves.checker import PUBLISHERS, QUEUE
from tests.support.jetstream_moves.plan import plan
from tests.support.jetstream_moves.rounds import run_round

SEED = 2110
"""Its first four moves are both commands and their `--back`, with kills of the leader, the command and NATS."""


@pytest.mark.spec("O740", "O742", "O749", "O1320", "O1322")
@pytest.mark.timeout(600)
@pytest.mark.parametrize("topology", ["leaf", pytest.param("embedded", marks=pytest.mark.full)])
def test_every_acknowledged_message_is_processed_although_kills_interrupt_the_moves(
    topology: str, tmp_path: Path
) -> None:
    moves = plan(SEED, sized(routine=4, full=8))
    assert [move.subject for move in moves[:4]] == [PUBLISHERS, QUEUE, PUBLISHERS, QUEUE]
    assert {"leader", "nats"} <= {move.server for move in moves}
    assert any(move.kills_command for move in moves)

    result = run_round(topology, SEED, moves, tmp_path)
    assert not result.violations, f"see {result.directory}"
