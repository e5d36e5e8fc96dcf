"""The replicated state machine: the PySyncObj consumer through which every streaming operation reaches the store."""

from raft.state_machine import CommittedEntry, StateMachine

from .library import SyncObjConsumer, replicated


class ReplicatedStore(SyncObjConsumer):  # type: ignore[misc]  # pysyncobj has no types
    """The local store as a PySyncObj state machine.

    The leader calls `apply(parts, callback=...)` with an encoded batch of operations. PySyncObj appends the call to the
    Raft log. Once it is committed, PySyncObj runs the method's body on every node, and passes the leader's result to
    the callback.
    """

    def __init__(self, store: StateMachine) -> None:
        super().__init__()
        self._store = store

    @replicated  # type: ignore[untyped-decorator]
    def apply(self, entry: CommittedEntry) -> object:
        """Apply a committed entry's batch of operations to the local store, and return the store's result."""
        (result,) = self._store.apply((entry,))
        return result
