"""What a leader does in each phase of a switch, and which requests it refuses, while JetStream is unreachable."""

import pytest

from server.config.models.jetstream import JetStreamOptions
from server.extensions.jetstream.directions.crossing_room import Chunk
from server.extensions.jetstream.records.binding import Binding
from server.extensions.jetstream.records.states import CLOSED, SOURCED, phase_of
from server.extensions.jetstream.records.status import BINDING_KEY
from server.extensions.jetstream.requests.commands import handlers
from server.extensions.jetstream.requests.publisher_moves import stream_refusal
from server.protocol.publisher_requests import MovePublishers, PlanPublishersMove
from store.entries.operations import SetExtensionState, SetPublishers
from store.machine.state import Refusal
from tests.support.leader.bridged_leader import extension, leader
from tests.support.leader.harness import Leader

__all__ = ["leader"]


def restart_in(leader: Leader, phase: bytes, binding: Binding) -> None:
    """Store a phase and a binding for a channel `foo` with three messages, and begin the next leadership."""
    leader.client().publish("foo", 3)
    port, channel_id = extension(leader).port, leader.channel("foo").channel_id
    leader.loop.call_soon(port.propose, SetExtensionState(channel_id, BINDING_KEY, binding.encode()))
    leader.loop.call_soon(port.propose, SetPublishers(channel_id, phase))
    leader.loop.move(0.01)
    leader.crash()
    leader.restart()
    leader.loop.move(1)


def directions(leader: Leader) -> list[tuple[str, str]]:
    statuses = (one.bridge_status() for one in extension(leader).mirrors_and_sources())
    return [(status.direction, status.stream) for status in statuses]


def ask(leader: Leader, request: MovePublishers | PlanPublishersMove) -> list[object]:
    """Return a list that receives the reply."""
    replies: list[object] = []
    handlers(extension(leader))[type(request)](request, replies.append)
    leader.loop.move(10)
    return replies


@pytest.mark.spec("O1320")
@pytest.mark.parametrize(
    "leader", [JetStreamOptions(mirror=("foo",)), JetStreamOptions(mirror=("other",))], indirect=True
)
@pytest.mark.parametrize(
    ("phase", "binding", "next_phase", "direction"),
    [
        pytest.param(CLOSED, Binding("S"), CLOSED, "to", id="not drained"),
        pytest.param(CLOSED, Binding("S", blocked_at=2), SOURCED, "from", id="blocked"),
        pytest.param(SOURCED, Binding("S"), SOURCED, "from", id="source"),
    ],
)
def test_new_leader_continues_from_the_phase_whatever_the_patterns_match(
    leader: Leader, phase: bytes, binding: Binding, next_phase: bytes, direction: str
) -> None:
    restart_in(leader, phase, binding)
    assert (phase_of(leader.channel("foo")), directions(leader)) == (next_phase, [(direction, "S")])


@pytest.mark.spec("O1322", "O1323")
@pytest.mark.parametrize(("phase", "force"), [(CLOSED, False), (SOURCED, True)])
def test_reopened_channel_is_mirrored(leader: Leader, phase: bytes, force: bool) -> None:
    restart_in(leader, phase, Binding("S"))
    (reply,) = ask(leader, MovePublishers(channel="foo", back=True, force=force))
    assert (reply.is_done, reply.phase, directions(leader)) == (True, "", [("to", "S")])
    assert extension(leader).port.feeds == {}


def test_source_runs_again_if_the_log_refuses_to_reopen_its_channel(leader: Leader) -> None:
    restart_in(leader, SOURCED, Binding("S"))
    stopped = extension(leader).runners.source_of(leader.channel("foo"))
    leader.log.is_applying_at_once = False
    replies = ask(leader, MovePublishers(channel="foo", back=True, force=True))
    leader.log.refuse_next("no")
    leader.loop.move(10)

    assert (replies, directions(leader)) == ([Refusal("no")], [("from", "S")])
    assert extension(leader).runners.source_of(leader.channel("foo")).state.error
    assert extension(leader).runners.source_of(leader.channel("foo")) is not stopped


@pytest.mark.spec("O1321", "O1323")
@pytest.mark.parametrize("phase", [b"", SOURCED])
def test_phase_of_a_moving_channel_does_not_change(leader: Leader, phase: bytes) -> None:
    restart_in(leader, phase, Binding("S"))
    extension(leader).port.state.offered["foo"] = "us"
    (reply,) = ask(leader, MovePublishers(channel="foo", back=bool(phase), force=bool(phase)))
    assert "is moving to another cluster group" in reply.text
    assert phase_of(leader.channel("foo")) == phase


@pytest.mark.spec("O1321")
@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({}, ""),
        ({"max_msgs": 10, "max_bytes": 1000}, ""),
        ({"discard": "new", "max_msgs": 12, "max_bytes": 1200}, ""),
        ({"discard": "new", "max_msgs": 11}, "is full"),
        ({"discard": "new", "max_bytes": 1199}, "is full"),
    ],
)
def test_stream_must_accept_messages(changes: dict[str, object], reason: str) -> None:
    config = {"name": "S", "retention": "limits", "discard": "old", "max_msgs": -1, "max_bytes": -1} | changes
    refusal = stream_refusal({"config": config, "state": {"messages": 10, "bytes": 1000}}, Chunk(2, 200))
    assert reason in refusal if reason else not refusal
