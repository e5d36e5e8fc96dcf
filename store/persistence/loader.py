"""Reads old messages on threads, because a disk or a database may take arbitrarily long to return them (O565, O970).

A read whose result is not in memory starts a *load* (a query on one of those threads) and raises NotLoadedError. The
caller repeats the read when that load has finished, and then gets the result or the error. Loads are small and run in
the order of their start, and a reader has at most two, so no reader can starve the others.
"""

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from math import inf
from operator import itemgetter
from time import monotonic
from typing import Any, Final, Protocol, TypeVar, cast
from weakref import WeakSet, WeakValueDictionary

from stan_common.memory_budget import scaled
from store.entries import block
from store.errors import CorruptionError, DamagedBlockError, GapError, Load, NotLoadedError, UnreadableError
from store.machine.reading import ChannelReader, search
from store.machine.state import Channel
from store.persistence.threads import Threads

KEPT_MAX_BYTES: Final = scaled(16 * 1024 * 1024, at_least=2 * 1024 * 1024)
"""The size limit of the results that are kept for repeated reads. The newest result is kept even if it is larger."""

RESULT_MIN_BYTES: Final = 64 * 1024
"""The minimum size that a cached result counts as. It bounds the number of results, which are searched linearly."""

LOADS_PER_READER: Final = 4
"""The room that a sequential reader needs in the cache: its previous, current and next load, and one as a margin."""

VALID_S: Final = 0.5
"""How long an error or a looked-up sequence is cached. It expires before a caller retries a failed read."""

T = TypeVar("T")

ReceiveBlocks = Callable[[list[tuple[int, bytes]] | Exception], None]


class SlowReader(Protocol):
    """The queries that a `Loader` runs on its threads, which `LmdbBackend` and `TableReader` implement.

    They raise CorruptionError. Limits may remove old messages while they run.
    """

    threads: int
    """The number of queries that may run at once."""
    read_ahead_bytes: int
    """The most that one load reads ahead of a subscriber."""

    def cached_block(self, channel_id: int, seq: int) -> tuple[int, bytes] | None:
        """On the store's thread, return the block that contains `seq` if it can be read without waiting."""

    def blocks_from(self, channel_id: int, seq: int, max_bytes: int) -> list[tuple[int, bytes]]:
        """Return consecutive blocks of about `max_bytes`, at least one, each after its first sequence.

        The first contains `seq`, or a later message if that is removed. May raise GapError.
        """

    def next_block(self, channel_id: int, seq: int) -> int:
        """Return the first stored sequence after `seq`, or 0 if there is none."""

    def first_at_or_after(self, channel_id: int, seqs: range, time_ns: int) -> tuple[int, bool]:
        """Return the first of `seqs` with a timestamp >= `time_ns` (or their end), and whether it is unreadable."""


@dataclass(eq=False)
class _Load:
    """One background query, with its result and the callbacks that are waiting for it."""

    channel_id: int = 0
    result: Any = None
    """The value or the exception, or None until the read has finished."""
    seqs: range = range(0)
    """The sequences of the messages that the query has read. Empty unless it found a block or a gap."""
    size: int = RESULT_MIN_BYTES
    ahead_bytes: int = 0
    """How much to read after these blocks once they are used. It is 0 unless their reader seems to be sequential."""
    is_unused: bool = False
    """Whether a reader of messages has asked for these blocks, and has not come back for them."""
    valid_until_s: float = inf
    waiters: list[Callable[[], object]] = field(default_factory=list)

    def when_done(self, callback: Callable[[], object]) -> None:
        if self.result is None:
            self.waiters.append(callback)
        else:
            callback()


class Loader:
    """Runs the queries of `reader` on threads and caches the results. `post` runs a function on the store's thread."""

    def __init__(
        self, reader: SlowReader, post: Callable[[Callable[[], None]], None], on_unreadable: Callable[[int, int], None]
    ) -> None:
        self._on_unreadable = on_unreadable
        """Called for a block that is damaged or removed, even if its reader does not return for the error."""
        self._reader, self._post = reader, post
        self._loads: WeakValueDictionary[tuple[object, ...], _Load] = WeakValueDictionary()
        self._kept: OrderedDict[_Load, None] = OrderedDict()
        """The finished loads whose results are cached, least recently used first."""
        self._kept_bytes = 0
        self._latest: WeakSet[_Load] = WeakSet()
        """The latest load of each reader of messages. A reader that has stopped counts until its load is evicted."""
        self._all_threads: list[Threads] = []
        self._threads = self.new_threads(reader.threads)

    def block_at(self, channel_id: int, seq: int, *, may_read_ahead: bool = False) -> tuple[int, bytes]:
        """Return the block that contains `seq`, after its first sequence.

        With `may_read_ahead`, a read that continues an earlier load gets twice as much, within its share of the cache.
        One that a limit has overtaken while it waited may exceed that share, or it might never catch up. A reader whose
        loads are evicted starts again with one block.
        """
        key, max_bytes = ("block", seq), 0
        for load in reversed(self._kept):
            if load.channel_id == channel_id and load.seqs:
                if seq in load.seqs:
                    self._kept.move_to_end(load)
                    return self._take(load, seq)
                if may_read_ahead and (seq == load.seqs.stop or (load.is_unused and seq > load.seqs.stop)):
                    # A reader that must wait has no next load yet, so it has room for two shares.
                    wanted = 2 * load.size if load.is_unused else 2 * min(load.size, self._share_bytes())
                    max_bytes = max(max_bytes, min(wanted, self._reader.read_ahead_bytes))
                    self._latest.discard(load)
        found = self._find(channel_id, key)
        if (found is None or found.result is not None) and (cached := self._reader.cached_block(channel_id, seq)):
            return cached
        if found is None:
            found = self._load_blocks(channel_id, seq, max_bytes)
            found.is_unused = may_read_ahead
            if may_read_ahead:
                self._latest.add(found)
            found.when_done(partial(self._report, found, seq))
        return self._take(found, seq)

    def _share_bytes(self) -> int:
        """Return the size of a load at which readers do not evict each other's blocks before they are used."""
        return KEPT_MAX_BYTES // (LOADS_PER_READER * max(len(self._latest), 1))

    def _report(self, load: _Load, seq: int) -> None:
        if isinstance(load.result, DamagedBlockError):
            self._on_unreadable(load.channel_id, seq)

    def _take(self, load: _Load, seq: int) -> tuple[int, bytes]:
        blocks: list[tuple[int, bytes]] = _result_of(load)
        # The query accepts a later block because a limit may remove `seq` meanwhile. The caller then skips it too.
        if seq not in load.seqs:
            raise CorruptionError(f"channel {load.channel_id}, sequence {seq}", "a message", "none")
        if load.ahead_bytes and self._find(load.channel_id, ("block", load.seqs.stop)) is None:
            self._read_ahead(load, block_bytes=len(blocks[-1][1]))
        load.ahead_bytes, load.is_unused = 0, False
        return blocks[bisect_right(blocks, seq, key=itemgetter(0)) - 1]

    def _read_ahead(self, load: _Load, block_bytes: int) -> None:
        """Start the load that follows `load`, unless the reader's share of the cache is too small for one block."""
        share_bytes = self._share_bytes()
        if share_bytes >= max(block_bytes, RESULT_MIN_BYTES):
            max_bytes = min(load.ahead_bytes, share_bytes)
            self._latest.discard(load)
            self._latest.add(self._load_blocks(load.channel_id, load.seqs.stop, max_bytes, is_guess=True))

    def _load_blocks(self, channel_id: int, seq: int, max_bytes: int, *, is_guess: bool = False) -> _Load:
        query = partial(self._reader.blocks_from, channel_id, seq, max_bytes)
        load = self._load(channel_id, ("block", seq), query, is_guess=is_guess)
        load.ahead_bytes = min(2 * max_bytes, self._reader.read_ahead_bytes)
        return load

    def next_block(self, channel_id: int, seq: int) -> int:
        return self.result(channel_id, ("next", seq), partial(self._reader.next_block, channel_id, seq))

    def first_at_or_after(self, reading: ChannelReader, channel: Channel, time_ns: int, start: int) -> int:
        """Return the first sequence from `start` with a timestamp >= `time_ns`. `reading` must use this loader.

        A search that needs more than the blocks in memory runs entirely on a thread. Loading its blocks one by one
        might never end, because the search starts from the oldest message, which a limit can keep removing.
        """
        stored, end = range(start, max(channel.stored_end, start)), channel.last_seq + 1
        timestamp_of = partial(reading.timestamp_of, channel)
        if channel.last_timestamp_ns < time_ns:
            return end
        if not stored or (stored.stop < end and timestamp_of(stored.stop) < time_ns):
            return search(range(stored.stop, end), time_ns, timestamp_of)
        with suppress(NotLoadedError):  # expiry usually finds its answer in the oldest block
            if (channel.channel_id, "time", time_ns) not in self._loads:
                return reading.first_at_or_after(channel, time_ns, start)
        query = partial(self._reader.first_at_or_after, channel.channel_id, stored, time_ns)
        found, is_unreadable = self.result(channel.channel_id, ("time", time_ns), query)
        if is_unreadable and found in stored:  # otherwise a limit has removed it
            timestamp_of(found)  # reports the damage
        return max(found, start)

    def result(self, channel_id: int, key: tuple[str, int], query: Callable[[], T]) -> T:
        """Return the result of `query`, which `key` identifies within its channel. Raises NotLoadedError first."""
        return cast("T", _result_of(self._find(channel_id, key) or self._load(channel_id, key, query)))

    def forget_errors(self) -> None:
        for load in self._kept:
            if isinstance(load.result, DamagedBlockError):
                load.valid_until_s = -inf

    def new_threads(self, count: int) -> Threads:
        self._all_threads.append(Threads(count))
        return self._all_threads[-1]

    def start(self, threads: Threads, query: Callable[[], T], done: Callable[[T | Exception], None]) -> Load:
        """Run `query` without caching its result. `done` receives that before the load's waiters are called."""
        load = _Load()
        threads.submit(partial(self._run, load, query, done))
        return load

    def load_uncached(self, channel_id: int, seq: int, done: ReceiveBlocks) -> Load:
        query = partial(self._reader.blocks_from, channel_id, seq, self._reader.read_ahead_bytes)
        return self.start(self._threads, query, done)

    def close(self) -> None:
        """Stop the threads after the queued reads, without waiting for them."""
        for threads in self._all_threads:
            threads.close()

    def _find(self, channel_id: int, key: tuple[str, int]) -> _Load | None:
        if self._loads:
            for name in (
                (channel_id, *key),
                (channel_id,),
            ):  # after one failed query, the channel's others fail at once
                load = self._loads.get(name)
                if load is not None and load.valid_until_s >= monotonic():
                    return load
        return None

    def _load(
        self, channel_id: int, key: tuple[str, int], query: Callable[[], object], *, is_guess: bool = False
    ) -> _Load:
        load = self._loads[channel_id, *key] = _Load(channel_id)
        self._threads.submit(partial(self._run, load, query, partial(self._keep, load, is_guess=is_guess)))
        return load

    def _run(self, load: _Load, query: Callable[[], object], done: Callable[[Any], None]) -> None:
        try:
            result = query()
        except Exception as error:  # noqa: BLE001  the repeated read raises it
            # Their frames would keep a read transaction open, so that LMDB could not reuse pages.
            error.__cause__ = error.__context__ = None
            result = error.with_traceback(None)
        with suppress(RuntimeError):  # the owner's loop is closed
            self._post(partial(_finish, load, result, done))

    def _keep(self, load: _Load, result: object, *, is_guess: bool) -> None:
        if isinstance(result, list):
            load.seqs = range(result[0][0], result[-1][0] + block.count(result[-1][1]))
            load.size = max(load.size, sum(len(data) for _, data in result))
        elif is_guess:  # those messages may not have been stored yet
            load.valid_until_s = -inf
            return
        elif isinstance(result, GapError):
            load.seqs = result.seqs
        else:
            load.valid_until_s = monotonic() + VALID_S
        if isinstance(result, UnreadableError):
            self._loads[load.channel_id,] = load
        self._kept_bytes += load.size
        while self._kept and self._kept_bytes > KEPT_MAX_BYTES:
            self._kept_bytes -= self._kept.popitem(last=False)[0].size
        self._kept[load] = None


def _finish(load: _Load, result: object, done: Callable[[Any], None]) -> None:
    load.result = result
    done(result)
    waiters, load.waiters = load.waiters, []
    for callback in waiters:
        callback()


def _result_of(load: _Load) -> Any:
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
