"""Closes clients (B345): stops their subscriptions in time slices, and then proposes the CloseClient operation.

Requests treat a client as unregistered as soon as its close begins. A new connect with the same client ID is proposed
after the close.

If the client's queue members have very many pending messages, these are reassigned before the close is proposed (B445).
This is done for one client at a time, and clients that need no reassignment are closed in the meantime.
"""

import logging
from collections import deque
from collections.abc import Callable, Generator, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from server.broker.delivery.router import DeliveryRouter
from server.broker.heartbeats import Heartbeats
from server.broker.ingest.batches import Batches
from server.broker.publish_rates import PublishRates
from server.broker.requests import subscription_log
from server.broker.shell import Shell
from server.broker.unapplied import AnySubscription, UnappliedChanges
from server.runtime.time_slices import run_slice
from store.entries.operations import CloseClient
from store.machine.state import Client, Refusal, Result, State, group_key

logger = logging.getLogger(__name__)

SUBSCRIPTIONS_PER_REQUEST: Final = 20
"""The number of subscriptions whose removal takes as long to apply as one ordinary client request."""


@dataclass(slots=True, kw_only=True)
class Disconnects:
    """The queue of clients that are being closed, which are processed one at a time."""

    state: State
    batches: Batches
    heartbeats: Heartbeats
    delivery: DeliveryRouter
    unapplied: UnappliedChanges
    publish_rates: PublishRates
    shell: Shell
    is_recording: bool = False
    """Whether closed connections are stored, so that a late connect cannot revive them. Cluster groups do so (O790)."""
    steps: Iterator[None] = field(default=iter(()))
    """The remaining steps of stopping the queued clients' subscriptions and proposing their closes."""
    _waiting: dict[str, Callable[[Result], None]] = field(default_factory=dict)
    """The result callbacks of the closes that are not proposed yet, by client ID."""
    _clean: set[str] = field(default_factory=set)
    """The IDs in `_waiting` of the clients that requested their close."""
    _deferred_connects: dict[str, Callable[[], None]] = field(default_factory=dict)
    """The connects that wait until the close of the previous client with their ID is proposed, by client ID."""
    _queue: deque[str] = field(default_factory=deque)
    """The IDs of the closing clients whose subscriptions have not been stopped yet."""
    _postponed: list[str] | None = None
    """The IDs of the closing clients that wait for another's reassignment to finish. None if none is in progress."""

    def __post_init__(self) -> None:
        self.shell.at_end(self._abort)

    def begin(self, client_id: str, done: Callable[[Result], None], *, is_clean: bool = False) -> None:
        """Unregister the client and start closing its subscriptions. `done` receives the result of the close."""
        self._unregister(client_id, done, is_clean=is_clean)
        self._enqueue([client_id])

    def close_at_once(self, client: Client) -> None:
        """Add the client's close to the open batch, without time slices. The caller must limit the work.

        The close counts as clean, because the client's pending messages did not cause it (B455).
        """
        self._unregister(client.client_id, lambda _result: None, is_clean=True)
        ending = self.unapplied.subscriptions_of(client)
        cost = sum(self.delivery.begin_ending(subscription, is_clean=True) for subscription in ending)
        self._propose(client.client_id, ending, cost=1 + cost + len(ending) // SUBSCRIPTIONS_PER_REQUEST)

    def _unregister(self, client_id: str, done: Callable[[Result], None], *, is_clean: bool) -> None:
        """Make requests treat the client as unknown from now on, and keep `done` for the result of its close."""
        inbox = self.state.clients[client_id].heartbeat_inbox

        def ended(result: Result) -> None:
            if not isinstance(result, Refusal):
                logger.debug("[Client:%s] Closed (Inbox=%s)", client_id, inbox)
            done(result)

        self.heartbeats.stop(client_id)
        self.unapplied.begin_client_close(client_id)
        self._waiting[client_id] = ended
        if is_clean:
            self._clean.add(client_id)

    def _enqueue(self, client_ids: list[str]) -> None:
        """Queue clients for closing, and start processing the queue unless that is already in progress."""
        is_idle = not self._queue
        self._queue += client_ids
        if is_idle and client_ids:
            self.steps = self._stop_and_propose()
            self._run_slice()

    def connect_after_close(self, client_id: str, connect: Callable[[], None]) -> None:
        """Call `connect` now, or, if a client with this ID is being closed, once that close is proposed."""
        if client_id in self._waiting:
            self._deferred_connects[client_id] = connect
        else:
            connect()

    def _abort(self) -> None:
        """Fail the client close requests that have not been proposed to Raft, because leadership was lost (B400)."""
        self.steps = iter(())
        self._queue.clear()
        self._postponed = None
        for client_id in tuple(self._waiting):
            self._propose(client_id, [], cost=1)

    def _run_slice(self) -> None:
        if not run_slice(self.steps, self.shell.monotonic_ns):
            self.shell.call_soon(self._run_slice)

    def _stop_and_propose(self) -> Iterator[None]:
        """For each queued client, stop its subscriptions and propose its close. Yields where a time slice may end."""
        while self._queue:
            client_id = self._queue[0]
            client = self.state.clients[client_id]

            # These queue groups have too much to reassign in the log entry of the close. Their messages are reassigned
            # beforehand, for one client at a time (B445).
            overloaded = self.delivery.overloaded_by(client.subscription_ids)
            if overloaded and self._postponed is not None:
                self._postponed.append(self._queue.popleft())
                if self._queue:
                    yield
                continue

            cost = 1 + len(client.subscription_ids) // SUBSCRIPTIONS_PER_REQUEST
            ending: list[AnySubscription] = []
            try:
                ending, extra_cost = yield from self._stop_all_of(client)
                cost += extra_cost
            except Exception:  # a bug must not block the close of this client or of the following ones
                logger.exception("failed to stop the subscriptions of a closing client: client=%s", client_id)
            self._queue.popleft()

            if overloaded:
                self._postponed = []
                reports = self.delivery.reassign_early(overloaded, self._waiting)
                self.batches.add_sequentially(reports, partial(self._reassigned, client_id, ending, cost))
                continue

            self._propose(client_id, ending, cost=cost)
            self.batches.end_step()  # a client ID can be as long as a message (B60)
            if cost > 1 and not self.shell.is_suspended:
                # This normally happens after a socket read, but clients that time out are closed without one.
                self.batches.close_if_full()

    def _stop_all_of(self, client: Client) -> Generator[None, None, tuple[list[AnySubscription], int]]:
        """Stop delivery to the client's subscriptions, one per step. Return them, and the cost of their removal."""
        ending = self.unapplied.subscriptions_of(client)
        cost = 0
        for subscription in ending:
            cost += self.delivery.begin_ending(subscription, is_clean=client.client_id in self._clean)
            yield
        return ending, cost

    def _reassigned(self, client_id: str, ending: list[AnySubscription], cost: int, _result: Result) -> None:
        """Propose a client's close after its messages were reassigned. If that failed, the close reassigns the rest."""
        postponed = self._postponed
        self._postponed = None
        if postponed is not None:  # otherwise the leadership has ended and the close was refused
            self._propose(client_id, ending, cost=cost)
            self._enqueue(postponed)

    def _propose(self, client_id: str, ending: list[AnySubscription], *, cost: int) -> None:
        """Propose the close of a client with the subscriptions `ending`, and then any connect that has waited for it.

        `cost` is the work of applying the close, measured in ordinary client requests.
        """
        done = self._waiting.pop(client_id)
        self._clean.discard(client_id)

        def applied(result: Result) -> None:
            self.unapplied.finish_client_close(client_id)
            queue_groups = dict.fromkeys(group_key(member) for member in ending if member.queue_group)
            self.delivery.members_ended(queue_groups)
            if not isinstance(result, Refusal):
                self.publish_rates.client_closed(client_id)
                subscription_log.ended(self.state, ending, is_unsubscribe=False)
            done(result)

        self.batches.add(CloseClient(client_id, self.is_recording), applied, cost=cost)
        connect = self._deferred_connects.pop(client_id, None)
        if connect is not None:
            connect()
