"""What a repair saves of the entries that follow an unreadable one."""

import pytest

from raft.journal.log import LogEntry
from raft.journal.replay import Salvage
from server.storage.damage.stranded_entries import rescue
from store.entries import entry
from store.entries.operations import BeginLeadership, CleanStop, CloseClient, CreateChannel, DeleteChannel
from store.machine.apply import apply_entry
from tests.unit.store.builders import SETUP, UNLIMITED, Machine, NoReader, append, log_entry, messages, subscribe


def repair(machine, operations, blocks=()):
    """Apply what is saved of an entry whose predecessor is lost, and return the losses."""
    salvage = Salvage("", machine.index, 1)
    salvage.stranded.append(LogEntry(b"\0" + bytes(log_entry(0, operations, blocks).data), machine.index + 2, 1))
    for command, index, _ in rescue(machine.state.channels.values(), [], salvage):
        apply_entry(machine.state, entry.decode(memoryview(command)[1:]), index, NoReader())
    machine.apply(BeginLeadership(1))
    return salvage.losses


@pytest.mark.spec("O556", "B394")
@pytest.mark.parametrize("before", [(), (CloseClient("me"),), (CloseClient("me"), CleanStop())])
@pytest.mark.parametrize("has_messages", [True, False])
def test_whatever_a_durable_may_have_received_in_the_dropped_entries_is_flagged(before, has_messages):
    machine = Machine(*SETUP, subscribe(1, durable="d"), subscribe(2, durable="d", queue_group="q"))
    machine.publish(1, messages(1, 5))
    machine.apply(*before)
    operation, block = append(1, 6, messages(6, 3))
    repair(machine, *(([operation], [block]) if has_messages else ([subscribe(1, durable="d")],)))
    state = machine.state
    assert state.subscriptions[1].maybe_sent_to == state.groups[2].maybe_sent_to == (8 if has_messages else 5)


@pytest.mark.spec("O556")
@pytest.mark.parametrize("creation", [(), (CreateChannel(2, "foo", UNLIMITED),)])
def test_messages_are_reported_if_their_channel_depends_on_the_lost_entry(creation):
    """The lost entry has created the channel, or deleted an earlier one of that name."""
    (one, first), (two, second) = append(2, 1, messages(1, 3)), append(2, 4, messages(4, 2))
    losses = repair(Machine(*SETUP), [*creation, one, two], [first, second])
    assert "messages 1 to 5 of channel foo are lost, because its creation could not be saved" in losses


def test_channel_that_is_deleted_and_created_again_is_saved():
    machine, (operation, block) = Machine(*SETUP), append(2, 1, messages(1, 3))
    losses = repair(machine, [DeleteChannel(1), CreateChannel(2, "foo", UNLIMITED), operation], [block])
    assert machine.state.channels["foo"].last_seq == 3
    assert "are lost" not in str(losses)
