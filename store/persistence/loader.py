"""Reads old messages on threads, because a disk or a database may take arbitrarily long to return them (O565, O970).

A read whose result is not in memory starts a *load* (a query on one of those threads) and raises NotLoadedError. The
caller repeats the read when that load has finished, and then gets the result or the error.

Most callers do so at once. A subscriber first waits to be scheduled, and there can be thousands, so its cursor takes a
*ticket*. Tickets are granted in order of arrival when the memory has room, and then hold their load until it is used.

A reader is *sequential* if it continues where its last load ended. It is *overtaken* if a channel's limit has removed
the messages of its last load before it could use them. `LoadUse` ranks the loads for eviction.
"""

from bisect import bisect_right
from collections import OrderedDict, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from operator import itemgetter
from sys import getsizeof
from time import monotonic
from typing import Any, Final, Protocol, cast
from weakref import WeakValueDictionary

from stan_common.memory_budget import scaled
from store.constants import BLOCK_MAX_BYTES
from store.entries import block
from store.errors import CorruptionError, DamagedBlockError, GapError, MessageLoad, NotLoadedError, UnreadableError
from store.machine.reading import ReadCursor, Ticket
from store.machine.state import Channel
from store.persistence.loads import LoadMemory, LoadUse, QueryLoad
from store.persistence.threads import DaemonThreadPool

KEPT_MAX_BYTES: Final = scaled(16 * 1024 * 1024, at_least=2 * 1024 * 1024)
"""The memory for loads. One ticket is granted even if its message is larger."""

RUNNING_MAX: Final = scaled(64, at_least=8)
"""The maximum number of tickets with running loads. Each load may turn out to hold a message of the maximum size."""

REQUESTED_MAX: Final = 4
"""How many of the latest loads without a ticket stay available even after they have been evicted.

The web console polls for its result, so nothing else refers to its load in the meantime.
"""

OVERHEAD_BYTES: Final = 1024
BLOCK_OVERHEAD_BYTES: Final = 128
"""The memory that a load, and each of its blocks, needs besides the messages."""

VALID_S: Final = 0.5
"""How long an error or a looked-up sequence is cached. It expires before a caller retries a failed read."""


class SlowReader(Protocol):
    """The queries that a `Loader` runs on its threads, which `LmdbBackend` and `TableReader` implement.

    They raise CorruptionError. Limits may remove old messages while they run.
    """

    threads: int
    """The number of queries that may run at once."""
    first_read_bytes: int
    """The smallest size of a load."""
    read_ahead_bytes: int
    """The most that one load reads."""

    def cached_block(self, channel: Channel, seq: int) -> tuple[int, bytes] | None:
        """On the store's thread, return the block that contains `seq` if it can be read without waiting."""

    def blocks_from(self, channel_id: int, seq: int, max_bytes: int) -> list[tuple[int, bytes]]:
        """Return consecutive blocks of about `max_bytes`, at least one, as (first sequence, block) pairs.

        The first contains `seq`, or a later message if that is removed. May raise GapError.
        """

    def next_block(self, channel_id: int, seq: int) -> int:
        """Return the first stored sequence after `seq`, or 0 if there is none."""

    def first_at_or_after(self, channel_id: int, seqs: range, time_ns: int) -> tuple[int, bool]:
        """Return the first of `seqs` with a timestamp >= `time_ns` (or their end), and whether it is unreadable."""


@dataclass(slots=True, eq=False)
class _Ticket:
    """A request for a load, shared by the cursors that want the same message. It implements `Ticket`.

    It first waits in the queue for memory. Once granted, it keeps its load in memory until all `holders` release it.
    """

    channel: Channel
    seq: int
    max_bytes: int
    on_release: Callable[[_Ticket], None]
    load: QueryLoad | None = None
    holders: int = 0
    is_done: bool = False
    waiters: list[Callable[[], object]] = field(default_factory=list)

    def when_done(self, callback: Callable[[], object]) -> None:
        if self.is_done:
            callback()
        else:
            self.waiters.append(callback)

    def release(self) -> None:
        self.on_release(self)


class Loader:
    """Runs the queries of `reader` on threads and keeps the results. `post` runs a function on the store's thread.

    `on_unreadable` receives the channel ID and sequence of a block that a load has found damaged or removed. It is
    called even if the read is never repeated.
    """

    def __init__(
        self, reader: SlowReader, post: Callable[[Callable[[], None]], None], on_unreadable: Callable[[int, int], None]
    ) -> None:
        self._reader = reader
        self._post = post
        self._on_unreadable = on_unreadable
        self._loads: WeakValueDictionary[tuple[object, ...], QueryLoad] = WeakValueDictionary()
        """Every load that something still refers to, by its channel ID and the key of its query."""
        self._memory = LoadMemory(KEPT_MAX_BYTES)
        self._queued: OrderedDict[_Ticket, None] = OrderedDict()
        """The tickets that have not been granted, in the order in which they will be."""
        self._unfinished: dict[tuple[int, int], _Ticket] = {}
        """The queued tickets and those whose loads are running, by channel ID and sequence."""
        self._requested: deque[QueryLoad] = deque(maxlen=REQUESTED_MAX)
        self._is_granting = False
        self._all_threads: list[DaemonThreadPool] = []
        self._threads = self.new_threads(reader.threads)

    # ---- blocks

    def block_at(self, channel: Channel, seq: int, size: int, cursor: ReadCursor | None = None) -> tuple[int, bytes]:
        """Return the first sequence and the bytes of the block that contains `seq`, or raise NotLoadedError.

        `size` is about how many bytes the caller wants from `seq` on. It is 0 for a lookup, such as of a timestamp.
        """
        # Prefer a load that the cursor holds to one that another reader has started.
        held = cast("list[_Ticket]", cursor.tickets) if cursor else ()
        loads = (one.load for one in held if one.load and (seq == one.load.seq or seq in one.load.seqs))
        load = next(loads, None) or self._shared_load(channel.channel_id, seq)

        # Without a usable load, the backend may still be able to return the block without waiting.
        has_failed = load is not None and load.result is not None and not load.seqs
        loaded = self._reader.cached_block(channel, seq) if load is None or has_failed else None
        if loaded is None:
            if load is None or load.result is None:
                self._mark_passed(channel.channel_id, seq)
                size = min(size, self._reader.read_ahead_bytes)
                if cursor is not None:
                    raise NotLoadedError(self._ticket(channel, seq, size, cursor))
                raise NotLoadedError(load or self._request(channel, seq, size))
            loaded = _block_of(load, seq)
            self._record_use(channel, load, is_sequential=size > 0)

        if cursor is not None:
            first_seq, data = loaded
            cursor.next_seq = first_seq + block.count(data)
        return loaded

    def _shared_load(self, channel_id: int, seq: int) -> QueryLoad | None:
        """Return a finished load that contains `seq`, or else one that was started for it, by any reader."""
        return self._memory.find(channel_id, seq) or self._find(channel_id, ("block", seq))

    def _record_use(self, channel: Channel, load: QueryLoad, *, is_sequential: bool) -> None:
        """Update the eviction order after a block of `load` was read, and read ahead for a sequential reader."""
        if is_sequential:
            self._mark_passed(channel.channel_id, load.seqs.start)
            self._memory.put(load, LoadUse.CURRENT, monotonic())
            load.is_unused = False
            if load.seqs.stop < channel.stored_end:
                self._read_ahead(load)
        elif load.is_unused and load.use is LoadUse.CURRENT:
            # The load has only served a lookup, so no reader is working through it.
            self._memory.put(load, LoadUse.PASSED, monotonic())

    def _mark_passed(self, channel_id: int, seq: int) -> None:
        """Make the load that ends before `seq` one of the first to be evicted, because its reader has moved on."""
        load = self._memory.find(channel_id, seq - 1)
        if load is not None and load.use is LoadUse.CURRENT:
            self._memory.put(load, LoadUse.PASSED, monotonic())

    def _request(self, channel: Channel, seq: int, size: int) -> QueryLoad:
        """Start a load for a caller without a cursor. The load that precedes `seq` shows how that caller reads."""
        previous = self._memory.last_before(channel.channel_id, seq) if size else None
        size = min(size, self._share_bytes())
        if previous is not None:
            is_overtaken = previous.is_unused and previous.use is LoadUse.CURRENT
            is_next = seq == previous.seqs.stop
            size = self._next_load_bytes(size, previous.size, is_next=is_next, is_overtaken=is_overtaken)

        load = self._load_blocks(channel.channel_id, seq, size, LoadUse.CURRENT)
        self._requested.append(load)
        return load

    def _next_load_bytes(self, size: int, previous_bytes: int, *, is_next: bool, is_overtaken: bool) -> int:
        """Return how much to load for a reader that wants `size` bytes now, and last loaded `previous_bytes`.

        A sequential reader (`is_next`) gets twice as much as before, within its share of the memory.
        """
        doubled = min(2 * max(previous_bytes, BLOCK_MAX_BYTES), self._reader.read_ahead_bytes)
        if is_overtaken:
            # This reader may exceed its share, or it might never catch up with the removals.
            return max(size, doubled)
        if is_next:
            return max(size, min(doubled, self._share_bytes()))
        return size

    def _share_bytes(self) -> int:
        return self._memory.share_bytes(len(self._queued), monotonic())

    def _read_ahead(self, load: QueryLoad) -> None:
        """Start the load that follows `load`, if that takes no memory that an active or waiting reader needs."""
        following = self._find(load.channel_id, ("block", load.seqs.stop))
        if following is not None and following.use is LoadUse.AHEAD:
            # Renew it, so that it does not count as idle while its reader is still in the previous load.
            self._memory.put(following, LoadUse.AHEAD, monotonic())
        if following is not None:
            load.ahead_bytes = 0
        elif load.ahead_bytes and not self._queued:
            max_bytes = min(load.ahead_bytes, self._share_bytes())
            if max_bytes >= BLOCK_MAX_BYTES and self._memory.has_room(_estimate(max_bytes), LoadUse.PASSED):
                load.ahead_bytes = 0
                self._reserve(self._load_blocks(load.channel_id, load.seqs.stop, max_bytes, LoadUse.AHEAD))

    def _load_blocks(self, channel_id: int, seq: int, max_bytes: int, use: LoadUse) -> QueryLoad:
        """Start loading about `max_bytes` of blocks from `seq`. `use` is the load's rank once it has finished."""
        max_bytes = max(max_bytes, self._reader.first_read_bytes)
        query = partial(self._reader.blocks_from, channel_id, seq, max_bytes)
        load = self._load(channel_id, ("block", seq), query, use)
        load.seq = seq
        load.size = _estimate(max_bytes)
        if max_bytes > BLOCK_MAX_BYTES or use is LoadUse.AHEAD:
            load.ahead_bytes = min(2 * max_bytes, self._reader.read_ahead_bytes)
        return load

    def _reserve(self, load: QueryLoad) -> None:
        """Protect `load` from eviction, and evict others if the memory is now over its limit."""
        self._memory.put(load, LoadUse.BUSY, monotonic())
        self._memory.make_room(0)

    # ---- tickets

    def _ticket(self, channel: Channel, seq: int, size: int, cursor: ReadCursor) -> Ticket:
        """Return the cursor's unfinished ticket, or give it one. Cursors that want the same message share a ticket."""
        last = cast("_Ticket", cursor.tickets[-1]) if cursor.tickets else None
        if last is not None and not last.is_done:
            return last

        # If the cursor is now beyond its last ticket's message without having read it, it counts as overtaken.
        is_overtaken = last is not None and cursor.next_seq <= last.seq < seq
        size = self._next_load_bytes(size, cursor.load_bytes, is_next=seq == cursor.next_seq, is_overtaken=is_overtaken)

        key = channel.channel_id, seq
        if (ticket := self._unfinished.get(key)) is None:
            ticket = self._unfinished[key] = _Ticket(channel, seq, size, self._release)
            self._queued[ticket] = None
            load = self._find(channel.channel_id, ("block", seq))
            if load is not None and load.use is LoadUse.BUSY:
                # A read-ahead has already reserved the memory, so the ticket need not wait behind the others.
                self._queued.move_to_end(ticket, last=False)

        ticket.holders += 1
        cursor.tickets.append(ticket)
        cursor.load_bytes = size
        self._grant()
        return ticket

    def _grant(self) -> None:
        """Give the oldest tickets their loads, as far as the memory has room."""
        if self._is_granting:  # prevents a recursion through tickets that finish at once
            return
        self._is_granting = True
        try:
            # The unfinished tickets that are not queued are those whose loads are running.
            while self._queued and len(self._unfinished) - len(self._queued) < RUNNING_MAX:
                ticket = next(iter(self._queued))
                channel_id = ticket.channel.channel_id
                seq = max(ticket.seq, ticket.channel.first_seq)
                if seq >= ticket.channel.stored_end:  # a limit has removed all the messages that need a load
                    self._finish_ticket(ticket)
                    continue

                load = self._shared_load(channel_id, seq)
                if load is None:
                    size = _estimate(max(ticket.max_bytes, self._reader.first_read_bytes))
                elif load.use is LoadUse.BUSY:
                    size = 0  # its memory is already reserved
                else:
                    size = load.size
                # If no load is busy, waiting would free nothing, so even a ticket that is too large is granted.
                if size and self._memory.is_busy and not self._memory.has_room(size, LoadUse.CURRENT):
                    return

                del self._queued[ticket]
                if load is None:
                    load = self._load_blocks(channel_id, seq, ticket.max_bytes, LoadUse.CURRENT)
                ticket.load = load
                load.holders += 1
                self._reserve(load)
                load.when_done(partial(self._finish_ticket, ticket))
        finally:
            self._is_granting = False

    def _finish_ticket(self, ticket: _Ticket) -> None:
        self._queued.pop(ticket, None)
        del self._unfinished[ticket.channel.channel_id, ticket.seq]
        ticket.is_done = True
        self._release_if_unheld(ticket)
        _notify(ticket.waiters)
        self._grant()

    def _release(self, ticket: _Ticket) -> None:
        """End one cursor's hold on `ticket`. If its load is still running, `_finish_ticket` releases that later."""
        ticket.holders -= 1
        if not ticket.holders and ticket in self._queued:
            self._finish_ticket(ticket)
        elif ticket.is_done:
            self._release_if_unheld(ticket)
            self._grant()

    def _release_if_unheld(self, ticket: _Ticket) -> None:
        """Give up the ticket's hold on its load, unless a cursor still holds the ticket."""
        if not ticket.holders and (load := ticket.load) is not None:
            ticket.load = None
            load.holders -= 1
            self._memory.put(load, LoadUse.CURRENT, monotonic())

    # ---- other queries

    def next_block(self, channel_id: int, seq: int) -> int:
        return self.result(channel_id, ("next", seq), partial(self._reader.next_block, channel_id, seq))

    def is_searching(self, channel_id: int, time_ns: int) -> bool:
        return (channel_id, "time", time_ns) in self._loads

    def first_at_or_after(self, channel_id: int, seqs: range, time_ns: int) -> tuple[int, bool]:
        query = partial(self._reader.first_at_or_after, channel_id, seqs, time_ns)
        return self.result(channel_id, ("time", time_ns), query)

    def result[T](self, channel_id: int, key: tuple[str, int], query: Callable[[], T]) -> T:
        """Return the result of `query`, which `key` identifies within its channel.

        The first call starts the query. It and all further calls raise NotLoadedError until the query has finished.
        """
        if (load := self._find(channel_id, key)) is None:
            load = self._load(channel_id, key, query, LoadUse.CURRENT)
            self._requested.append(load)
        elif load.use is LoadUse.CURRENT:
            self._memory.put(load, LoadUse.PASSED, monotonic())
        return cast("T", _result_of(load))

    def forget_errors(self) -> None:
        """Expire the cached errors about damaged blocks, so that the next reads try those blocks again."""
        for load in self._loads.values():
            if isinstance(load.result, DamagedBlockError):
                load.valid_until_s = -inf

    # ---- running queries

    def new_threads(self, count: int) -> DaemonThreadPool:
        self._all_threads.append(DaemonThreadPool(count))
        return self._all_threads[-1]

    def start[T](
        self, threads: DaemonThreadPool, query: Callable[[], T], done: Callable[[T | Exception], None]
    ) -> MessageLoad:
        """Run `query` without keeping its result. `done` receives that before the load's waiters are called."""
        load = QueryLoad()
        threads.submit(partial(self._run, load, query, done))
        return load

    def close(self) -> None:
        """Stop the threads after the queued reads, without waiting for them."""
        for threads in self._all_threads:
            threads.close()

    def _find(self, channel_id: int, key: tuple[str, int]) -> QueryLoad | None:
        """Return the load of the query `key`, running or finished, unless its result has expired."""
        for name in ((channel_id, *key), (channel_id,)):  # after one failed query, the channel's others fail at once
            load = self._loads.get(name)
            if load is not None and load.valid_until_s >= monotonic():
                return load
        return None

    def _load(self, channel_id: int, key: tuple[str, int], query: Callable[[], object], use: LoadUse) -> QueryLoad:
        load = self._loads[channel_id, *key] = QueryLoad(channel_id)
        self._threads.submit(partial(self._run, load, query, partial(self._keep_result, load, use)))
        return load

    def _run(self, load: QueryLoad, query: Callable[[], object], done: Callable[[Any], None]) -> None:
        """Run `query` on a loader thread, and pass its result or its error to the store's thread."""
        try:
            result = query()
        except Exception as error:  # noqa: BLE001  the repeated read raises it
            # The frames in the tracebacks would keep a read transaction open, so that LMDB could not reuse pages.
            error.__cause__ = error.__context__ = None
            result = error.with_traceback(None)
        with suppress(RuntimeError):  # the owner's loop is closed
            self._post(partial(_finish, load, result, done))

    def _keep_result(self, load: QueryLoad, use: LoadUse, result: object) -> None:
        """Account for a finished load with its real size instead of the estimate, and grant waiting tickets."""
        self._memory.remove(load)  # its size and sequences must not change while it is counted
        load.size = OVERHEAD_BYTES + getsizeof(result)
        if isinstance(result, list):
            first_seq, _ = result[0]
            last_block_seq, last_block = result[-1]
            load.seqs = range(first_seq, last_block_seq + block.count(last_block))
            load.size += sum(len(data) + BLOCK_OVERHEAD_BYTES for _, data in result)
        elif isinstance(result, GapError):
            load.seqs = result.seqs
        else:
            load.valid_until_s = monotonic() + VALID_S

        if isinstance(result, UnreadableError):
            # Under this key, `_find` returns the error for the channel's other queries too.
            self._loads[load.channel_id,] = load
        if isinstance(result, DamagedBlockError) and load.seq:
            self._on_unreadable(load.channel_id, load.seq)

        self._memory.make_room(load.size)
        self._memory.put(load, use, monotonic())
        self._grant()


def _estimate(max_bytes: int) -> int:
    """Return the memory to reserve for a load, whose last block can begin just below `max_bytes`."""
    return max_bytes + BLOCK_MAX_BYTES


def _finish(load: QueryLoad, result: object, done: Callable[[Any], None]) -> None:
    load.result = result
    done(result)
    _notify(load.waiters)


def _notify(waiters: list[Callable[[], object]]) -> None:
    callbacks = waiters[:]
    del waiters[:]
    for callback in callbacks:
        callback()


def _block_of(load: QueryLoad, seq: int) -> tuple[int, bytes]:
    blocks: list[tuple[int, bytes]] = _result_of(load)
    # The query accepts a later block because a limit may remove `seq` meanwhile. The caller then skips it too.
    if seq not in load.seqs:
        raise CorruptionError(f"channel {load.channel_id}, sequence {seq}", "a message", "none")
    return blocks[bisect_right(blocks, seq, key=itemgetter(0)) - 1]


def _result_of(load: QueryLoad) -> Any:
    if load.result is None:
        raise NotLoadedError(load)
    if isinstance(load.result, Exception):
        raise _copy_of(load.result)
    return load.result


def _copy_of(error: Exception) -> Exception:
    """Return an error to raise. The traceback of the cached one would keep its callers' frames in a reference cycle."""
    copy = type(error).__new__(type(error), *error.args)  # `copy.copy` would call the constructor with the text
    vars(copy).update(vars(error))
    return copy
