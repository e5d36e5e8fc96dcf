"""The promise about damage holds in every state of the model of three nodes."""

from pathlib import Path

import pytest

from server.node.repair import healing
from server.node.repair.healing import HealingStage
from tests.model.healing import explore

DESIGN = Path(__file__).parents[2] / "internals" / "design" / "damage.md"

pytestmark = pytest.mark.slow


@pytest.mark.full
@pytest.mark.spec("O911", "O912", "O930")
@pytest.mark.timeout(600)  # it needs about 25 s of CPU, and shares its core with other tests
def test_damage_remains_only_where_the_design_says_so():
    stages, reasons = explore()
    assert stages == set(HealingStage)
    assert len(reasons) == 4
    text = DESIGN.read_text()
    assert [stage for stage in HealingStage if f"| `{stage.name}` |" not in text] == []
    assert [reason for reason in reasons if f"| {reason} |" not in text] == []


@pytest.mark.parametrize(
    "ignored",
    [{"obstacle": ""}, {"successor": ""}, {"has_set_aside": False}, {"is_damaged": False}],
    ids=lambda ignored: next(iter(ignored)),
)
def test_model_finds_a_node_that_ignores_an_observation(monkeypatch, ignored):
    correct = healing.next_state
    monkeypatch.setattr(healing, "next_state", lambda state, seen: correct(state, seen._replace(**ignored)))
    with pytest.raises(AssertionError):
        explore()
