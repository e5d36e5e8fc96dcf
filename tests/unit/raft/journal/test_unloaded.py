"""Tests the recovery of a log that is larger than the memory budget."""

import random

import pytest

from raft.engine import CONFIGURATION
from raft.errors import CorruptionError
from raft.journal.files import open_journal
from raft.journal.reader import read_journal
from raft.journal.unloaded import UNLOADED, load
from store.encryption.ciphers import Cipher
from store.encryption.keyring import Keyring
from tests.unit.raft.journal.journals import INCARNATION, append, command, open_small, segments, write
from tests.unit.raft.nodes import Nodes
from tests.unit.raft.replicas import founded


@pytest.mark.spec("O883")
@pytest.mark.parametrize("seed", range(10))
def test_unloaded_entries_equal_those_that_were_written(tmp_path, seed):
    """The log has trims, truncations, resets, several entries in a frame, and encryption for odd seeds."""
    chance, cipher = random.Random(seed), Keyring.new(Cipher.AES) if seed % 2 else None
    journal = open_journal(
        tmp_path, cluster_id="c", node_id="n", new_incarnation=INCARNATION, segment_bytes=8192, cipher=cipher
    )
    log = journal.log
    append(journal, 1, 3)
    for term in range(1, 41):
        action = chance.random()
        if action < 0.05:
            log.reset(log[-1].index + chance.randrange(-2, 3), term, term)
        elif action < 0.2:
            log.trim(log.first_index + chance.randrange(4))
        elif action < 0.4 and len(log) > 2:
            log.deleteEntriesFrom(chance.randrange(max(len(log) - 5, 2), len(log)))
        for index in range(log[-1].index + 1, log[-1].index + 4):
            log.add(command(index, term, chance.choice([10, 600, 1500])), index, term)
        write(journal)

        entries = read_journal(tmp_path, cipher, loaded_max_bytes=2000).log.entries
        assert list(map(load, entries)) == log[:]
        assert [len(entry.command) for entry in entries] == [len(entry.command) for entry in log]
        assert sum(len(one.command) for one in entries if one.command != UNLOADED and len(one.command) > 600) <= 2000
    journal.files.close()


def test_newest_commands_and_configurations_stay_in_memory(tmp_path):
    journal = open_small(tmp_path)
    journal.log.add(CONFIGURATION + bytes(999), 1, 1)
    append(journal, 2, 5, size=999)
    journal.files.close()
    entries = read_journal(tmp_path, loaded_max_bytes=2000).log.entries
    assert [entry.index for entry in entries if entry.command == UNLOADED] == [2, 3]


def test_command_that_has_changed_on_disk_is_reported(tmp_path):
    journal = open_small(tmp_path)
    append(journal, 1, 1, size=999)
    journal.files.close()
    (entry,) = read_journal(tmp_path, loaded_max_bytes=0).log.entries
    (file,) = segments(tmp_path)
    file.write_bytes(file.read_bytes().replace(b"1.1.x", b"1.1.y"))
    with pytest.raises(CorruptionError, match="entry 1"):
        load(entry)


@pytest.mark.spec("O883", "O920")
def test_commands_can_be_loaded_after_another_program_has_deleted_their_segment(tmp_path):
    journal = open_small(tmp_path)
    append(journal, 1, 2, size=999)
    journal.files.close()
    entries = read_journal(tmp_path, loaded_max_bytes=0).log.entries
    for file in segments(tmp_path):
        file.unlink()
    assert list(map(load, entries)) == journal.log[:]


@pytest.mark.spec("O883")
def test_leader_applies_and_replicates_unloaded_entries(tmp_path, loop):
    journal = open_small(tmp_path)
    for entry in founded("ab"):
        journal.log.add(*entry)
    journal.log.setCurrentTerm(1, None)
    append(journal, 3, 9, size=999)
    journal.files.close()
    nodes = Nodes(loop, "b", of="ab")
    nodes.start("a", read_journal(tmp_path, loaded_max_bytes=0).log.to_log())
    written = [entry.command[1:].decode() for entry in journal.log[2:]]
    nodes.until(lambda: all(len(machine.data) == len(written) for machine in nodes.machines.values()))
    assert [machine.data for machine in nodes.machines.values()] == [written, written]
