"""Converting the state to rows and back: the loaded state equals the written one after any history."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from store.entries.entry import decode
from store.entries.operations import Progress, Unsubscribe
from store.machine import cluster
from store.machine.apply import apply_entry
from store.machine.state import State
from store.sql import rows_pb2 as pb
from store.sql.load import load
from tests.support.stores.store_digest import digest_state
from tests.unit.store.builders import SETUP, Machine, NoReader, append, messages, subscribe
from tests.unit.store.random_log import RandomLog
from tests.unit.store.sql.table_rows import begin


@pytest.mark.spec("O561")
@pytest.mark.slow
@pytest.mark.parametrize("is_caching", [True, False])
@settings(max_examples=40)
@given(random=st.randoms(use_true_random=False), count=st.integers(1, 40))
def test_loaded_state_equals_the_written_one_after_any_log(is_caching, random, count):
    entries = RandomLog(random).extend(count)
    rows, tables = begin(is_caching=is_caching)
    state = State()
    for entry in entries:
        if entry.is_configuration:
            cluster.configure(state, bytes(entry.data))
        elif entry.data:
            apply_entry(state, decode(entry.data), entry.index, NoReader())
        tables.collect_part(state, 1)
        if random.random() < 0.5:
            rows.write(tables.collect(state, entry.index, entry.term))
            loaded, loaded_tables = load(rows.stored(), is_caching=random.random() < 0.5)
            assert digest_state(loaded) == digest_state(state)
            position = pb.ServerInfo.FromString(rows.info).position
            assert (position.applied_index, position.applied_term) == (entry.index, entry.term)
            if random.random() < 0.3:
                loaded.tail = state.tail
                for channel in loaded.channels.values():
                    channel.tail = state.channels[channel.name].tail
                state, tables = loaded, loaded_tables


@pytest.mark.parametrize("is_caching", [True, False])
def test_collecting_in_parts_writes_the_same_rows(is_caching):
    rows, tables = begin(is_caching=is_caching)
    machine = Machine(*SETUP, *(subscribe(number, durable=f"d{number}") for number in range(1, 9)))
    operation, block = append(1, 1, messages(1, 6))
    machine.apply(operation, blocks=[block])
    rows.write(tables.collect(machine.state, 1, 1))
    machine.apply(*(subscribe(number, durable=f"d{number}") for number in range(9, 17)))
    for last_sent in (3, 4, 6):
        assert not any(machine.apply(*(Progress(number, last_sent, last_sent // 2, ()) for number in range(1, 17))))
        while tables.collect_part(machine.state, 1):
            pass
    machine.apply(*(Unsubscribe(number) for number in (1, 2, 9)))
    rows.write(tables.collect(machine.state, 2, 1))
    loaded, _ = load(rows.stored(), is_caching=is_caching)
    assert digest_state(loaded) == digest_state(machine.state)
    assert {key[0] for key in rows.pending} <= machine.state.subscriptions.keys()
