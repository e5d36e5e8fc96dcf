"""Merges another cluster group's view of client connections into that of this cluster group (O791).

A *view* lists the connections that a cluster group has registered, and those that it has closed. After a merge, each
connection of the view is either registered here or recorded as closed, so a connect request that is still in flight
cannot register it later. A connection is identified by its *digest*, a hash of its heartbeat inbox and connection ID.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final

from server.broker.ingest.batches import REQUESTS_MAX, Done
from server.broker.requests.clients import Clients
from server.broker.shell import Shell
from store.entries.operations import RecordClosedConnections
from store.machine import closed_connections, subscribers
from store.machine.state import Client, Refusal, Result, State

DIGESTS_PER_ENTRY: Final = 2048

CONTEST_S: Final = 4.0
"""The heartbeat timeout when deciding which of two connections with the same client ID is the live one."""

CONNECT_POLL_S: Final = 0.01


@dataclass(frozen=True, slots=True)
class ClientMerge:
    """Closes the connections that another cluster group has closed, and registers those that it has registered."""

    _state: State
    _shell: Shell
    _clients: Clients
    is_move: bool = True
    """Whether the merge is part of a channel move, rather than a query for one client. Only a move records a remote
    connection as closed when a local one keeps its client ID, because that uses feature level 4 and prevents a
    rollback. Only a move can bring connections that are older than this cluster group's last restore from a backup."""

    def merge(self, view: bytes, done: Done) -> None:
        """Merge an encoded view, and call `done` with the first Refusal, or None on success. This is idempotent."""
        closed, live = subscribers.decode_view(view)

        def recorded(result: Result) -> None:
            if isinstance(result, Refusal):
                done(result)
            else:
                self._shell.schedule_in_slices(self._close_recorded(live, done))

        self._clients.batches.add_sequentially(self._records(closed), recorded)

    def _records(self, closed: bytes) -> Iterator[RecordClosedConnections]:
        """Yield the operations that record those digests in `closed` that are not yet recorded as closed here."""
        # The set also holds the other cluster group's marks (see `ClientMarks`), which concern only its subscriptions.
        theirs = (
            digest
            for digest in closed_connections.split(closed)
            if not digest.startswith(closed_connections.MARK_PREFIX)
        )
        unknown = (digest for digest in theirs if digest not in self._state.closed)
        while digests := b"".join(islice(unknown, DIGESTS_PER_ENTRY)):
            yield RecordClosedConnections(digests)

    def _close_recorded(self, live: Iterator[Client], done: Done) -> Iterator[None]:
        """Close the local clients whose connections are recorded as closed, one per step. Then register `live`."""
        for client in tuple(self._state.clients.values()):
            if client.digest in self._state.closed and self._clients.unapplied.client(client.client_id) is client:
                self._clients.disconnects.begin(client.client_id, lambda _result: None)
            yield
        self._register_next(live, done)

    def _register_next(self, live: Iterator[Client], done: Done) -> None:
        """Register the other cluster group's `live` connections, one log entry's worth at a time. Then call `done`."""
        clients = list(islice(live, REQUESTS_MAX))
        results: list[Result] = []

        def settled(result: Result) -> None:
            results.append(result)
            if len(results) < len(clients):
                return
            refusal = next((outcome for outcome in results if isinstance(outcome, Refusal)), None)
            if refusal:
                done(refusal)
            else:
                self._shell.call_soon(partial(self._register_next, live, done))

        if not clients:
            done(None)
        for client in clients:
            self.settle(client, settled)

    def settle(self, theirs: Client, done: Done, loser: Client | None = None) -> None:
        """Register a connection that another cluster group has registered, unless it is closed or has been replaced.

        `loser` is a connection with the same client ID that is known to be outdated, so that it needs no further probe.
        """
        clients = self._clients
        client_id = theirs.client_id
        ours = clients.unapplied.client(client_id)

        if clients.is_closed(theirs.digest, client_id) or (ours is not None and ours.digest == theirs.digest):
            done(None)
        elif client_id in clients.connecting:
            # The connect in progress may change which connection is ours, so decide after it.
            self._shell.call_later(CONNECT_POLL_S, partial(self.settle, theirs, done, loser))
        elif ours is None or ours is loser:
            is_restored = self._state.is_restored or bool(self._state.reopened_ns)
            clients.register_known(theirs, done, may_predate_restore=self.is_move and is_restored)
        else:
            self._contest(ours, theirs, done)

    def _contest(self, ours: Client, theirs: Client, done: Done) -> None:
        """Choose between two connections with one client ID: the first to answer a heartbeat, or else `theirs`.

        A missing reply from theirs proves nothing, because its subscription may not have reached our NATS server yet.
        """
        is_decided = False

        def replied(client: Client, answer: bytes | None) -> None:
            nonlocal is_decided
            if is_decided or (client is theirs and answer is None):
                return
            is_decided = True

            # Ours keeps the client ID only if it has answered first, and is still registered.
            has_ours_answered = client is not theirs and answer is not None
            if not has_ours_answered or self._clients.unapplied.client(ours.client_id) is not ours:
                self.settle(theirs, done, ours)
            elif self.is_move:
                self._clients.batches.add(RecordClosedConnections(theirs.digest), done)
            else:
                done(None)

        for client in (theirs, ours):
            self._clients.requests.send(client.heartbeat_inbox, b"", CONTEST_S, partial(replied, client))
