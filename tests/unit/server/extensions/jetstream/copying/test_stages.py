"""The state transition tables of mirrors and sources."""

import pytest

from server.extensions.jetstream.copying.stages import SOURCE, BridgeEvent, BridgeStage, BridgeState
from server.extensions.jetstream.mirrors.mirror import Mirror
from server.extensions.jetstream.sources.source import Source


@pytest.mark.parametrize("runner", [Mirror, Source])
def test_only_a_check_leads_to_copying(runner):
    for stage, row in runner.TABLE.items():
        assert callable(getattr(runner, stage.value))
        assert set(row.values()) <= {*runner.TABLE, BridgeStage.ENDED}
        entries = {event for event, target in row.items() if target is BridgeStage.COPYING is not stage}
        assert entries <= {BridgeEvent.CHECKED}


def test_a_second_interruption_is_an_error_until_there_is_progress():
    state, found = BridgeState(BridgeStage.COPYING), []
    for event in (
        BridgeEvent.INTERRUPTED,
        BridgeEvent.INTERRUPTED,
        BridgeEvent.CHECK_DUE,
        BridgeEvent.CHECKED,
        BridgeEvent.PROGRESS,
    ):
        state = state.after(SOURCE, event, "lost")
        found.append(f"{state.stage.name} {state.error}")
    assert found == ["CHECKING ", "FAILED lost", "CHECKING lost", "COPYING lost", "COPYING "]
