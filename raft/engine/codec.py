"""Takes the place of the `pickle` module inside PySyncObj, so that nothing is ever pickled or unpickled. Pure.

PySyncObj logs a call of a replicated method as `type byte + dumps((method number, arguments))`, and applies it with
`loads(command[1:])`. There is one such method, and its one argument is already encoded, so a log entry consists of the
type byte and that argument. An entry can have many megabytes, and neither the `+` nor the slice copies it.
"""

from collections.abc import Sequence
from typing import Final

from raft.state_machine import CommittedEntry

from .commands import REGULAR

METHOD_NUMBER: Final = 0
"""PySyncObj's number for `ReplicatedStore.apply`, the only replicated method."""


class ProposedCommand(tuple[bytes | memoryview, ...]):
    """The parts of a proposed entry. They are joined when PySyncObj puts the type byte before them."""

    __slots__ = ()

    def __radd__(self, type_byte: bytes) -> bytes:
        return b"".join((type_byte, *self))


class CommittedCommand:
    """A committed entry as PySyncObj reads it: `[:1]` is the type byte, and `[1:]` is the argument for `loads`."""

    __slots__ = ("_entry",)

    def __init__(self, entry: CommittedEntry) -> None:
        self._entry = entry

    def __getitem__(self, part: slice) -> bytes | CommittedEntry:
        return REGULAR if part.start is None else self._entry


def dumps(call: tuple[int, tuple[Sequence[bytes | memoryview]]]) -> ProposedCommand:
    method_number, (parts,) = call
    assert method_number == METHOD_NUMBER
    return ProposedCommand(parts)


def loads(entry: CommittedEntry) -> tuple[int, tuple[CommittedEntry]]:
    return METHOD_NUMBER, (entry,)
