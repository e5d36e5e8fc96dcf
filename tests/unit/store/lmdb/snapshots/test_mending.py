"""What a mended snapshot leaves on disk."""

from contextlib import closing

from store.errors import CorruptionError, DamagedBlockError
from store.lmdb import layout
from store.lmdb.environment import StoreIdentity, open_environment
from store.lmdb.reading.load import load
from store.lmdb.snapshots.mending import mend
from store.lmdb.writing.batch import collect
from store.lmdb.writing.transaction import write
from tests.unit.store.builders import SETUP, Machine, messages


def test_missing_messages_are_recounted_after_a_crash_right_after_the_installation(tmp_path):
    def own_block(_channel_id, _seq):
        raise DamagedBlockError("store", CorruptionError("block", "a block", "none"), 0)

    machine = Machine(*SETUP)
    machine.publish(1, messages(1, 10))
    with closing(open_environment(tmp_path, StoreIdentity("c", "a", "i"), is_synced=False)) as copy:
        write(copy, collect(machine.state, 7, 1))
        with copy.handle.begin(write=True, db=copy.databases[layout.MESSAGES]) as transaction:
            assert transaction.delete(layout.MESSAGE_KEY.pack(1, 1))
        mend(copy, machine.state, own_block)
        recovered, _, _ = load(copy)
    assert list(recovered.recounts) == [1]
