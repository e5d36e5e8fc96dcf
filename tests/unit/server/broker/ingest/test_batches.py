"""What a batch accepts, what it counts towards the backlog, and when it becomes due."""

import pytest

from server.broker.ingest.batches import BATCH_MAX_BYTES
from server.protocol import responses
from store.entries.operations import CreateChannel, Expire
from store.machine.state import Refusal
from tests.unit.store.builders import UNLIMITED, connect, subscribe

LONG = "x" * 10_000


@pytest.fixture
def batches(leader):
    return leader.leadership.components.batches


@pytest.mark.parametrize("operation", [connect(LONG, b"c"), connect("me", LONG.encode()), subscribe(1, client_id=LONG)])
def test_long_ids_count_towards_the_backlog(batches, operation):
    batches.add(operation)
    assert batches.waiting_bytes > len(LONG)


def test_progress_that_was_taken_early_does_not_become_due(leader, batches):
    before = len(leader.loop.timers())
    batches.want_progress()
    assert len(leader.loop.timers()) == before + 1
    batches.note_all_progress_taken()
    assert len(leader.loop.timers()) == before


def test_due_progress_is_included_once(batches):
    batches.want_progress(at_once=True)
    assert [batches.includes_progress(0) for _ in range(2)] == [True, False]


def test_operation_is_refused_until_its_feature_level_is_in_effect(batches):
    batches.feature_level.claim = lambda _level: False
    results = []
    batches.add(Expire(1, 1), results.append)
    assert (results, batches.is_due) == ([Refusal("waiting")], False)


def test_nothing_is_accepted_or_awaited_after_the_stop(batches):
    batches.stop()
    results = []
    load = object()
    batches.create_channel(CreateChannel(1, "foo", UNLIMITED))
    batches.add(Expire(1, 1), results.append)
    batches.add_sequentially(iter([load]), results.append)
    assert (results, batches.is_due) == ([Refusal(responses.NOT_LEADER)] * 2, False)


def test_unapplied_messages_include_those_of_full_batches(leader, batches):
    foo, bar = map(leader.leadership.components.channels.find_or_create, ("foo", "bar"))
    batches.publish(bar, "", b"other")
    batches.publish(foo, "", bytes(BATCH_MAX_BYTES))
    assert batches.close_if_full()
    batches.publish(foo, "", b"newer")
    assert [first_seq for first_seq, _ in batches.unapplied(foo)] == [2, 1]
