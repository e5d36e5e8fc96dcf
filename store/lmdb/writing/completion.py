"""Completes a store that has copied the leader's messages: one transaction replaces its records and clears its flag."""

from dataclasses import dataclass
from operator import attrgetter
from pathlib import Path
from typing import Final, Self

from store.errors import InvariantError
from store.lmdb import layout
from store.lmdb.environment import Environment, open_environment, put_keys, start_compressing, translate_errors
from store.lmdb.reading.load import ReceivedRecords, Tables, load_records
from store.machine.state import Recount, State

_KEPT_KEYS: Final = (*layout.LOCAL_KEYS, layout.RECOUNT_KEY)
_EXTENT: Final = attrgetter("name", "first_seq", "last_seq")


@dataclass(frozen=True, slots=True)
class PreparedRecords:
    """The leader's records as of entry `index`, and the state that they hold. It implements `VerifiedSnapshot`."""

    tables: Tables
    state: State
    index: int
    term: int

    @classmethod
    def of(cls, tables: Tables) -> Self:
        """Verify and load the records. Blocks, and raises CorruptionError."""
        return cls(tables, *load_records(ReceivedRecords(tables)))

    @property
    def configuration(self) -> bytes:
        return self.state.configuration

    def discard(self) -> None:
        """Do nothing, because the records are only in memory."""

    def match(self, own: State) -> None:
        """Keep the incomplete store's recounts. Raises InvariantError unless it has exactly these messages."""
        channels = self.state.channels_by_id
        if channels.keys() != own.channels_by_id.keys() or any(
            _EXTENT(channels[number]) != _EXTENT(one) for number, one in own.channels_by_id.items()
        ):
            raise InvariantError(f"cannot complete the store at entry {self.index}: its messages differ")
        for channel_id in own.recounts:
            self.state.recounts[channel_id] = Recount(channels[channel_id].first_seq)

    def write(self, environment: Environment) -> None:
        """Replace the records of the matching store, which must have no other writer. Raises StoreError."""
        with translate_errors(environment.data_path), environment.handle.begin(write=True) as transaction:
            meta = environment.databases[layout.META]
            kept = [item for item in transaction.cursor(meta) if item[0].startswith(_KEPT_KEYS)]
            for name in layout.RECORD_DATABASES:
                transaction.drop(environment.databases[name], delete=False)
                transaction.cursor(environment.databases[name]).putmulti(self.tables[name])
            transaction.cursor(meta).putmulti(kept)

            # The leader's format record clears the flag, but cannot know whether this file has compressed blocks.
            environment.put_format(transaction, dict(self.tables[layout.META])[layout.FORMAT_KEY])


def open_beside(own: Environment, directory: Path) -> Environment:
    """Open or create a second store in `directory`, with the identity, newest data key and compression of `own`."""
    keyring = None if own.keyring is None else own.keyring.reduced()
    environment = open_environment(directory, own.identity, is_synced=own.is_synced, keyring=keyring, is_random=True)
    try:
        with translate_errors(environment.data_path), environment.handle.begin(write=True) as transaction:
            put_keys(transaction, environment.databases[layout.META], keyring)
        if own.is_compressing:
            environment = start_compressing(environment)
    except BaseException:
        environment.close()
        raise
    return environment
