"""Tracks how far the applied entries have been written to the backend. Pure."""

from store.persistence.backend import Transaction


class WriteProgress:
    """The progress of a store whose backend initially has the entries up to `index`.

    An applied entry is submitted to the writer thread, then durable, and then reported to the store's owner. Only one
    transaction is in progress at a time.
    """

    def __init__(self, index: int, *, is_reported: bool) -> None:
        self.submitted_index = index
        """The last entry that is in a transaction. Invariant: it is at most the last applied entry."""
        self.durable_index = index
        """The last entry that would survive a power failure.

        Invariant: it is at most `submitted_index`, and equals it unless a transaction is in progress or has failed.
        """
        self.reported_index = index if is_reported else index - 1
        """The last entry that the owner knows to be durable. Invariant: it is at most `durable_index`."""
        self.writing_bytes = 0
        """The size of the blocks in the transaction in progress. Invariant: it is 0 if there is none."""
        self.is_writing_copy = False
        """Whether the transaction in progress changes a store that is copying messages from the leader.

        Such changes belong to no log entry, so the indexes do not show whether they are durable.
        """

    def submitted(self, transaction: Transaction, *, changes_copy: bool) -> None:
        self.submitted_index = transaction.index
        self.writing_bytes = transaction.block_bytes
        self.is_writing_copy = changes_copy

    def committed(self, transaction: Transaction) -> None:
        self.durable_index = transaction.index
        self.writing_bytes = 0
        self.is_writing_copy = False

    def reported(self) -> None:
        self.reported_index = self.durable_index
