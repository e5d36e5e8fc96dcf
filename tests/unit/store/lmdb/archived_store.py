"""A store with an archiver, and a reader for its slices."""

from server.protocol.stan_pb2 import MsgProto
from store.archive.files import INDEX, LENGTH
from store.archive.slices import SliceBounds
from store.lmdb.writing.archiver import Archiver
from tests.unit.store.builders import fill, log_entry, opened

BOUNDS = SliceBounds(max_msgs=10)


class Archived:
    """A store with an archiver, whose reports are collected in `units`."""

    def __init__(self, directory, bounds=BOUNDS, payloads=None, **options):
        self.units = []
        self.archiver = Archiver(directory, lambda _name: bounds, self.units.append, payloads)
        self.opened = opened(directory, archiver=self.archiver, **options)

    def __enter__(self):
        self.store, self.host = self.opened.__enter__()
        return self

    def __exit__(self, *error):
        return self.opened.__exit__(*error)

    def apply(self, *operations):
        self.store.apply([log_entry(self.store.last_applied()[0] + 1, operations)])

    def fill(self, count, **options):
        fill(self.store, count, **options)
        self.store.flush()


def content(unit):
    """Check that a slice's data and index files agree, and return its sequences."""
    data, index = unit.data_file.read_bytes(), unit.index_file.read_bytes()
    found = []
    for seq, offset, timestamp_ns, size in INDEX.iter_unpack(index):
        assert LENGTH.unpack_from(data, offset) == (size,)
        message = MsgProto.FromString(data[offset + LENGTH.size : offset + LENGTH.size + size])
        assert (message.sequence, message.timestamp) == (seq, timestamp_ns)
        found.append(seq)
    assert len(data) == sum(LENGTH.size + size for *_, size in INDEX.iter_unpack(index))
    return found
