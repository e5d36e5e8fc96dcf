"""The real core on a manual clock. It accepts client operations and reports its actions as events in time order.

As in a restart, the store can be replaced by one rebuilt from the journal, with any portion of it already on disk.
"""

import json
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from server.broker.delivery import context as context_module
from server.broker.delivery import dispatcher as dispatcher_module
from server.config.models.model import StoreLimits
from server.nats.reader import Message
from server.node.leader import leadership, promotion
from server.protocol.dead_letter import DeadLetter
from server.protocol.stan_pb2 import MsgProto
from store.entries.entry import EncodedEntry
from store.entries.operations import Append, CreateChannel, DeleteChannel, Expire, Operation
from store.files.directory import DataDirectory
from store.lmdb.environment import StoreIdentity
from store.machine.state import Result, Subscription
from store.opening import open_store
from store.store import Callbacks, Store
from tests.model.attempts import Place
from tests.model.pauses import service_name
from tests.model.rules import Condition
from tests.support.leader.harness import CLUSTER_ID, Client, Frame, Leader, LogEntry, parse_frames
from tests.support.stores.store_digest import digest

ANSWER_S: Final = 0.002
"""How long a client takes to answer a heartbeat, seconds."""

POISON: Final = b"poison"
"""The payload prefix of a poison message, which crashes the subscriber that receives it."""

PROBE_REPLY: Final = re.compile(r"_INBOX\.\w+\.p[\d-]+")
NO_RESPONDERS: Final = b"NATS/1.0 503\r\n\r\n"

COMMIT_S: Final = 0.001
"""The duration of a commit that an orderly shutdown waits for, in seconds."""

SEND_AHEAD: Final = 16
"""A small replacement for SEND_AHEAD_MAX, so that bursts reach it."""

TURN_BYTES: Final = 60
"""A small replacement for STEP_MAX_BYTES, so that a burst takes several loop iterations."""


@dataclass(frozen=True)
class Event:
    """An action of the server or a reply of a client, with its wall-clock time in ns."""

    at_ns: int
    kind: str
    """frame, stored, expired, deleted, changed, heartbeat, probe; or a reply, as in "probe answered"."""
    subject: str
    """The subject of the frame, the client ID, or the channel name."""
    payload: bytes = b""
    seq: int = 0
    """The first remaining sequence, or the last stored one."""
    condition: Condition = Condition.UP
    """The condition of the client concerned."""
    has_reply: bool = False
    """Whether a delivery carries a reply subject."""


class Core:
    """The broker of a single leader, with a FILE or MEMORY store."""

    def __init__(self, limits: StoreLimits, directory: Path | None, monkeypatch: Any, **options: object) -> None:
        monkeypatch.setattr(leadership, "SECOND_SERVER_PROBE_S", 0.0)
        monkeypatch.setattr(promotion, "SEND_AHEAD_MAX", SEND_AHEAD)
        monkeypatch.setattr(dispatcher_module, "SEND_AHEAD_MAX", SEND_AHEAD)
        monkeypatch.setattr(dispatcher_module, "STEP_MAX_BYTES", TURN_BYTES)
        monkeypatch.setattr(context_module, "FLUSH_BYTES", 2 * TURN_BYTES)
        self.leader = Leader(limits=limits, allow_data_requests=True, **options)
        self.directory = directory
        self.lives = 0
        self.is_up = True
        self.journal: list[LogEntry] = []
        self.events: list[Event] = []
        self.conditions: dict[str, Condition] = {}
        """The condition of each client, keyed by client ID."""
        self.is_poisonous = False
        """Whether subscribers crash as soon as POISON reaches them."""
        self._processes = 0
        self._replaced = ""
        """The heartbeat inbox of the crashed client whose ID is being taken over."""
        self._inboxes: dict[str, str] = {}
        """The heartbeat inbox of each client ID."""
        self.leader.nats.intercept = lambda data: data
        self._use(self.leader.store)
        self.leader.nats.writes = _Hook(self._wrote)
        self.leader.log.applied = _Hook(self._applied)
        self.leader.begin()

    # ---- doing

    def client(self, client_id: str) -> Client:
        """Connect a new client process, which replaces any crashed one with the same ID (B50)."""
        self._processes += 1
        client = Client(self.leader, client_id, f"hb.{client_id}.{self._processes}")
        self._replaced, self._inboxes[client_id] = self._inboxes.get(client_id, ""), client.heartbeat_inbox
        self.change(client_id, Condition.UP)
        self.leader.feed(client.connect_bytes())
        self._replaced = ""
        return client

    def change(self, client_id: str, condition: Condition) -> None:
        self.conditions[client_id] = condition
        self._note("changed", client_id, condition=condition)

    def feed(self, data: bytes) -> None:
        """Feed one socket read and run the callbacks that follow immediately."""
        self.leader.feed(data)

    def move(self, seconds: float) -> None:
        self.leader.loop.move(seconds)

    def set_connected(self, *, is_connected: bool) -> None:
        self.leader.nats.is_connected = is_connected
        if is_connected:
            self.leader.leadership.on_connected()
            self.leader.loop.run()

    def set_writable(self, *, is_writable: bool) -> None:
        self.leader.nats.is_writable = is_writable
        if is_writable:
            self.leader.leadership.on_writable()
            self.leader.loop.run()

    def set_paused(self, place: Place, *, is_paused: bool) -> None:
        """Send an operator's request to pause or resume a service. The reply goes to `r.pause`."""
        request = json.dumps({"channel": place[0], "service": service_name(place), "paused": is_paused})
        self.feed(self.leader.message(f"_STAN.data.{CLUSTER_ID}.change.durables.pause", request.encode(), "r.pause"))

    def reload(self, **changes: int) -> None:
        """Change global limits, for this leader and the later ones."""
        limits = self.leader.options.limits.model_copy(update=changes)
        self.leader.options = self.leader.options.model_copy(update={"limits": limits})
        self.leader.leadership.adopt_limits(limits)
        self.leader.loop.run()

    def hold(self) -> None:
        """Block commits from now on."""
        self.leader.log.is_applying_at_once = False

    def release(self) -> None:
        """Commit the held proposals and any further proposals that they cause."""
        self._commit()
        self.leader.loop.run()

    def _commit(self) -> None:
        self.leader.log.is_applying_at_once = True
        if self.leader.log.proposed:
            self.leader.log.apply_next(runs=False)

    def stop(self, data: bytes) -> None:
        """Feed one last socket read, and shut down gracefully, which commits the held proposals."""
        self.leader.feed(data, runs=False)
        self.leader.loop.call_later(COMMIT_S, self._commit)
        self.leader.stop()
        self.is_up = False

    def crash(self, surviving: int) -> None:
        """Simulate a crash in which only the first `surviving` uncommitted entries have reached the journal."""
        self.is_up = False
        kept = [sent.data for sent in self.leader.log.proposed[:surviving]]
        self.leader.leadership.end()
        self.leader.log.proposed.clear()
        self.leader.loop.run()
        for data in kept:
            self.leader.store.apply([LogEntry(len(self.journal) + 1, self.leader.log.term, memoryview(data))])

    def rebuild(self, behind: int) -> None:
        """Load a store that lags the journal by `behind` entries, and replay the rest, as a new process does."""
        old, entries = self.leader.store, list(self.journal)
        content = digest(old)
        self.lives += 1
        store = self._open()
        store.apply(entries[: len(entries) - behind])
        if self.directory is not None:
            store.close()
            store = self._open()
            assert store.last_applied()[0] == len(entries) - behind
        store.apply(entries[len(entries) - behind :])
        assert digest(store) == content, "R6: the replayed store differs"
        old.close()
        self._use(store)

    def begin(self) -> None:
        """Start the leadership of the new process."""
        self.leader.nats.is_connected = self.leader.nats.is_writable = True
        self.leader.log.is_applying_at_once = True
        self.is_up = True
        self.leader.restart()

    def close(self) -> None:
        self.leader.store.close()

    # ---- looking

    def wall_ns(self) -> int:
        return self.leader.wall_ns()

    def take_events(self) -> list[Event]:
        events, self.events = self.events, []
        return events

    def record(self, ack_inbox: str) -> Subscription:
        """Return the replicated record of the subscription with this ack inbox."""
        return next(one for one in self.leader.store.state.subscriptions.values() if one.ack_inbox == ack_inbox)

    def dead_letter(self, channel: str, seq: int) -> tuple[DeadLetter, bytes]:
        """Return the origin and the data of a stored dead letter."""
        store = self.leader.store
        _, (message,) = store.reads.read_messages(store.state.channels[channel], seq, 1, 1)
        stored = MsgProto.FromString(message)
        letter = DeadLetter.decode(stored.reply)
        assert letter is not None
        return letter, stored.data

    def lost(self, *, only_durables: bool = False) -> int:
        """Return how many messages count as lost for the subscriptions and queue groups."""
        state = self.leader.store.state
        records = [*state.subscriptions.values(), *state.groups_by_key.values()]
        return sum(one.lost for one in records if one.durable_name or not only_durables)

    def check_healthy(self) -> None:
        """Check that no callback failed and no fatal error occurred."""
        for context in self.leader.loop.errors:
            raise AssertionError(context.get("message", "fatal error")) from context.get("exception")
        assert self.leader.fatal == []

    # ---- hooks

    def _open(self) -> Store:
        directory = None if self.directory is None else DataDirectory(self.directory / f"life{self.lives}")
        return open_store(
            directory,
            StoreIdentity(CLUSTER_ID, "a", "0011223344556677"),
            Callbacks(
                post=self.leader.posted.put,
                on_durable=lambda _index: self.leader.leadership.finish_iteration(),
                on_fatal=self.leader.fatal.append,
            ),
        )

    def _use(self, store: Store) -> None:
        """Switch to a store, and record every entry applied to it in the journal."""
        apply = store.apply

        def recorded(entries: Sequence[EncodedEntry]) -> list[list[Result]]:
            self.journal += [LogEntry(one.index, one.term, memoryview(bytes(one.data))) for one in entries]
            return apply(entries)

        store.apply = recorded  # type: ignore[method-assign]
        self.leader.store = self.leader.log.store = store

    def _wrote(self, data: bytes) -> None:
        """React to the server's output as NATS and the clients would. Inboxes are `hb.CLIENT.*` and `in.CLIENT.*`."""
        poisoned: dict[str, None] = {}
        for frame in parse_frames(data):
            if frame.subject == self._replaced:
                self._reply(0, frame, NO_RESPONDERS)
            elif frame.subject.startswith("hb."):
                self._ask(frame)
            elif frame.subject.startswith("in."):
                client_id = frame.subject.split(".")[1]
                condition = self.conditions[client_id]
                self._note("frame", frame.subject, frame.payload, condition=condition, has_reply=bool(frame.reply))
                if condition.is_reported and frame.reply:
                    self._reply(0, frame, NO_RESPONDERS, "delivery bounced")
                if condition.is_receiving and self._is_deadly(frame):
                    poisoned[client_id] = None
            else:
                self._note("frame", frame.subject, frame.payload)
        for client_id in poisoned:  # NATS has accepted the messages that follow the poison
            self.change(client_id, Condition.CRASHED)

    def _is_deadly(self, frame: Frame) -> bool:
        return self.is_poisonous and MsgProto.FromString(frame.payload).data.startswith(POISON)

    def _ask(self, frame: Frame) -> None:
        """Handle a heartbeat or probe.

        Probes are answered at once, so that redeliveries that wait for one are on time.
        """
        client_id = frame.subject.split(".")[1]
        condition = self.conditions[client_id]
        kind = "probe" if PROBE_REPLY.fullmatch(frame.reply) else "heartbeat"
        self._note(kind, client_id)
        if condition.is_reported:
            self._reply(0, frame, NO_RESPONDERS, f"{kind} bounced")
        elif condition is Condition.UP:
            self._reply(0 if kind == "probe" else ANSWER_S, frame, b"", f"{kind} answered")

    def _reply(self, delay_s: float, frame: Frame, headers: bytes, kind: str = "") -> None:
        leader, term = self.leader, self.leader.log.term

        def arrive() -> None:
            requests = leader.leadership.components.requests
            is_listening = self.is_up and term == leader.log.term and requests.subject in leader.nats.subjects.values()
            if is_listening and leader.nats.is_connected:
                if kind:
                    self._note(kind, frame.subject if frame.subject.startswith("in.") else frame.subject.split(".")[1])
                requests.handle(Message(0, frame.reply.encode(), b"", headers, b""))

        leader.loop.call_later(delay_s, arrive)

    def _applied(self, operations: list[Operation]) -> None:
        names = {one.channel_id: one.name for one in self.leader.store.state.channels.values()}
        for operation in operations:
            if isinstance(operation, CreateChannel):
                names[operation.channel_id] = operation.name
            elif isinstance(operation, Append):
                self._note("stored", names[operation.channel_id], seq=operation.first_seq + operation.count - 1)
            elif isinstance(operation, Expire):
                self._note("expired", names[operation.channel_id], seq=operation.first_seq)
            elif isinstance(operation, DeleteChannel):
                self._note("deleted", names[operation.channel_id])

    def _note(self, kind: str, subject: str, payload: bytes = b"", **fields: Any) -> None:
        self.events.append(Event(self.leader.wall_ns(), kind, subject, payload, **fields))


class _Hook(list[Any]):
    """A substitute for one of the harness's lists, which passes each appended item to a callback."""

    def __init__(self, report: Callable[[Any], None]) -> None:
        super().__init__()
        self._report = report

    def append(self, item: Any) -> None:
        self._report(item)
