"""The changes to an incomplete store's channels, for every overlap with the leader's."""

from itertools import combinations_with_replacement, product

import pytest

from store.entries import block
from store.entries.operations import CreateChannel, DeleteChannel, Expire
from store.errors import CorruptionError, InvariantError
from store.lmdb.writing.completion import PreparedRecords
from store.machine import catch_up
from store.machine.catch_up import FetchedPart, MissingRange, PartKind
from store.machine.state import Changes, Splice, State
from tests.unit.store.builders import SETUP, UNLIMITED, Machine, messages

SPANS = [range(start, stop) for start, stop in combinations_with_replacement(range(1, 8), 2)]


def holding(seqs):
    """Return a state without unwritten changes, and its channel, which has these messages."""
    machine = Machine(*SETUP)
    if seqs.stop > 1:
        machine.publish(1, messages(1, seqs.stop - 1))
        machine.apply(Expire(1, seqs.start))
    machine.state.changes = Changes()
    return machine.state, machine.state.channels["foo"]


def part_of(seqs, size=7):
    return FetchedPart(PartKind.BLOCK, len(seqs), block.encode(messages(seqs.start, len(seqs), size=size)))


def test_exactly_the_missing_messages_are_fetched():
    for own_seqs, their_seqs in product(SPANS, SPANS):
        (state, own), (catalog, theirs) = holding(own_seqs), holding(their_seqs)
        assert catch_up.is_ahead(own, catalog) == (own_seqs.stop > their_seqs.stop)
        catch_up.make_room(state, own, catalog)
        if not state.channels:
            catch_up.create(state, theirs, catalog)
        own, estimate = state.channels["foo"], 0
        for want in catch_up.missing_ranges(own, theirs):
            estimate += catch_up.estimated_bytes(want, catalog)
            for done in range(0, len(want.seqs), 2):
                rest = want.after(done) if done else want
                catch_up.add(state, rest, part_of(rest.nearest(2)))
        fetched = [splice for splice in state.changes.splices if splice.data]
        assert sorted(seq for one in fetched for seq in one.seqs) == sorted(set(their_seqs) - set(own_seqs))
        assert estimate == sum(block.message_bytes(one.data) for one in fetched)
        assert (own.first_seq, own.last_seq, own.total_bytes) == (theirs.first_seq, theirs.last_seq, theirs.total_bytes)


def test_flag_is_written_with_the_cluster_record():
    state = State()
    catch_up.flag(state)
    assert (state.is_incomplete, state.changes.is_cluster_changed) == (True, True)


@pytest.mark.parametrize("operations", [(), (CreateChannel(1, "other", UNLIMITED),)])
def test_channel_that_the_leader_lacks_is_deleted(operations):
    state, own = holding(range(1, 4))
    catch_up.make_room(state, own, Machine(*operations).state)
    assert not state.channels


@pytest.mark.parametrize(("seqs", "expected"), [(range(1, 4), True), (range(2, 5), False), (range(4, 4), False)])
def test_newest_message_is_read_unless_its_time_decides(seqs, expected):
    assert catch_up.must_compare(holding(seqs)[1], holding(range(1, 5))[1]) is expected


@pytest.mark.parametrize(
    ("their_copy", "counts"),
    [
        (part_of(range(3, 4)), [3]),
        (FetchedPart(PartKind.DAMAGED, 1), [3]),
        (FetchedPart(PartKind.REMOVED, 1), [0]),
        (part_of(range(3, 4), size=8), []),
    ],
)
def test_only_a_different_message_deletes_the_channel(their_copy, counts):
    state, own = holding(range(1, 4))
    assert catch_up.compare(state, own, part_of(range(3, 4)), their_copy) == (not counts)
    assert [channel.count for channel in state.channels.values()] == counts


@pytest.mark.parametrize(("kind", "first_seq", "recounts"), [(PartKind.REMOVED, 6, []), (PartKind.DAMAGED, 1, [1])])
def test_copy_passes_messages_that_the_leader_cannot_send(kind, first_seq, recounts):
    state, own = holding(range(1, 4))
    catch_up.add(state, MissingRange(1, range(4, 9)), FetchedPart(kind, 2))
    assert (own.first_seq, own.last_seq, list(state.recounts)) == (first_seq, 5, recounts)


def test_block_with_other_sequences_changes_nothing():
    state, own = holding(range(1, 4))
    with pytest.raises(CorruptionError, match="2 messages from 5"):
        catch_up.add(state, MissingRange(1, range(4, 9)), part_of(range(5, 7)))
    assert (own.last_seq, state.changes) == (3, Changes())


def test_unverified_channel_keeps_no_message_that_is_not_equal_or_replaced():
    for own_seqs, (before, after) in product(SPANS, [(range(1, 3), range(5, 7)), (range(2, 4), range(5, 6))]):
        state, own = holding(own_seqs)
        for want in catch_up.keep_equal(state, own, [before, after]):
            catch_up.replace(state, want, part_of(want.seqs))
        equal = {*before, *after} & {*own_seqs}
        if not equal:
            assert not state.channels
            continue
        splices = state.changes.splices
        assert (own.first_seq, own.last_seq) == (min(equal), max(equal))
        assert {seq for one in splices if not one.data for seq in one.seqs} == {*own_seqs} - equal
        assert {seq for one in splices if one.data for seq in one.seqs} == {*range(min(equal), max(equal))} - equal


def test_unverified_messages_that_the_leader_has_removed_are_deleted_at_once():
    state, own = holding(range(1, 8))
    catch_up.replace(state, MissingRange(1, range(3, 5)), FetchedPart(PartKind.REMOVED, 2))
    assert (own.first_seq, state.changes.splices) == (5, [Splice(1, range(1, 5))])


def test_channel_that_the_catalog_lacks_is_ahead_unless_the_leader_has_deleted_it():
    _, own = holding(range(1, 3))
    assert catch_up.is_ahead(own, State())
    assert not catch_up.is_ahead(own, Machine(*SETUP, DeleteChannel(1)).state)


@pytest.mark.parametrize("seqs", [range(1, 4), range(2, 5)])
def test_store_that_lacks_messages_cannot_be_completed(seqs):
    own, _ = holding(seqs)
    leader, _ = holding(range(1, 5))
    with pytest.raises(InvariantError, match="its messages differ"):
        PreparedRecords({}, leader, 9, 1).match(own)
