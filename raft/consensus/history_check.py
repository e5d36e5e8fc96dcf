"""Compares a node's log and store with the history of a leader, a candidate or a snapshot (`raft.history`). Pure.

In Raft, a leader has every committed entry, so these checks fail only after a disk has lost acknowledged data.
"""

import logging
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from dataclasses import replace
from operator import attrgetter

from raft.engine import CONFIGURATION, RandomSource
from raft.history import EntryId, History, decode_history, encode_history, extended, first_lacking, identify
from raft.journal.log import Log, LogEntry
from raft.membership import Configuration, Member, decode_configuration
from raft.messages import PreVoteRequest, VoteRequest
from raft.state_machine import PreparedSnapshot, StateMachine

from .election import is_up_to_date

logger = logging.getLogger(__name__)


class HistoryCheck:
    """Tracks which leadership this node's log agrees with, and whether the node has diverged from its cluster."""

    def __init__(self, log: Log, store: StateMachine, random: RandomSource | None, *, is_diverged: bool) -> None:
        """Without `random`, this node's leaderships have no ID. A standalone server needs none."""
        self._log = log
        self._random = random
        self._store = store
        self.followed = 0
        """The ID of the leadership whose appends this node accepts without a check, or 0 for a leader without one."""
        self.followed_history: History = ()
        self.disputed = 0
        """The ID of the latest leadership that lacked an entry that this node has committed, or 0."""
        self.is_diverged = is_diverged
        """Whether a quorum has continued without such an entry. The node then takes no part in Raft."""
        self._refused: set[Member] = set()  # the candidates that have been logged

    def begin_leadership(self, configuration: Configuration | None) -> Configuration | None:
        """Make a new leader's no-op a copy of `configuration` with a new ID in its history, and return that copy."""
        if self._random is None or configuration is None:
            self.follow(())
            return None

        leadership = 1 + int(self._random.random() * 2**53)  # a float has 53 random bits, and 0 means "no ID"
        first = EntryId(self._log[-1].index + 1, self._log.getCurrentTerm(), leadership)
        self.follow(extended(configuration.history, first))
        configuration = replace(configuration, history=self.followed_history)
        self._log.substitute_next(CONFIGURATION + configuration.encode())
        return configuration

    def encode(self, configuration: Configuration) -> bytes:
        """Return the history that this node sends as a candidate."""
        return b"" if self._random is None else encode_history(configuration.history)

    def follow(self, history: History) -> None:
        """Record that the log has no entry that could be mistaken for one of the leader with `history`."""
        self.followed = history[-1].leadership if history else 0
        self.followed_history = history
        self._refused.clear()

    def first_conflict(self, history: History, commit_index: int) -> int | None:
        """Return the index of an entry that this node has and `history` lacks, or None if there is no sign of one.

        The result is above `commit_index` only if no committed entry is known to be lacking.
        """
        committed = applied_entries(self._store.configuration(), *self._store.last_applied())
        unapplied = list(self._first_entries(after=committed[-1].index))
        committed += [entry for entry in unapplied if entry.index <= commit_index]

        # The other log may have the start of a leadership but not its later entries, so check the last committed one.
        newest = committed[-1]
        position = commit_index - self._log.first_index
        if commit_index > newest.index and position >= 0 and self._log[position].term == newest.term:
            committed.append(newest._replace(index=commit_index))

        conflict = first_lacking(history, (*committed, *unapplied))
        return None if conflict is None else conflict.index

    def _first_entries(self, after: int) -> Iterator[EntryId]:
        """Yield the first entry of each term that begins in the log after the index `after`."""
        log = self._log
        position = max(after - log.first_index, 0)
        while position < len(log):
            position = bisect_right(log, log[position].term, lo=position, key=attrgetter("term"))
            if position < len(log):
                command, index, term = log[position]
                history = _history_in(command[1:]) if command[:1] == CONFIGURATION else ()
                yield identify(history, index, term)

    def refuses(self, candidate: Member, request: PreVoteRequest | VoteRequest, commit_index: int) -> bool:
        """Return whether a candidate lacks a committed entry, although its last index and term would earn it a vote."""
        last = self._log[-1]
        if not is_up_to_date(request.last_term, request.last_index, last.term, last.index):
            return False

        conflict = self.first_conflict(decode_history(request.history), commit_index)
        lacks_committed = conflict is not None and conflict <= commit_index
        if request.last_index >= commit_index and not lacks_committed:
            return False

        if candidate not in self._refused:
            self._refused.add(candidate)
            logger.warning('not voting for node "%s": it lacks entries that this node has committed', candidate.node_id)
        return True

    def is_abandoned(self, snapshot: PreparedSnapshot) -> bool:
        """Return whether `snapshot`, which an earlier leader may have sent, has entries that the current one lacks."""
        entries = applied_entries(snapshot.configuration, snapshot.index, snapshot.term)
        return first_lacking(self.followed_history, entries) is not None

    def would_lose_entries(self, snapshot: PreparedSnapshot) -> bool:
        """Return whether `snapshot`, which is newer than the store, lacks an entry that the store has applied."""
        entries = applied_entries(self._store.configuration(), *self._store.last_applied())
        return first_lacking(_history_in(snapshot.configuration), entries) is not None


def align_history(log: Log, store: StateMachine) -> None:
    """Reset a log that reaches the store's last entry by index and term, but belongs to another history."""
    if has_other_history(log, store):
        index, term = store.last_applied()
        logger.warning("resetting the journal to the store's last entry: their histories differ last_applied=%d", index)
        log.reset(index, term, term)


def has_other_history(log: Sequence[LogEntry], store: StateMachine) -> bool:
    """Return whether the history in the log's latest configuration lacks an entry that the store has applied."""
    latest = next((command[1:] for command, _, _ in reversed(log) if command[:1] == CONFIGURATION), b"")
    history = _history_in(latest)
    applied = applied_entries(store.configuration(), *store.last_applied())
    return first_lacking(history, applied) is not None


def _history_in(configuration: bytes) -> History:
    return decode_configuration(configuration).history if configuration else ()


def applied_entries(configuration: bytes, index: int, term: int) -> list[EntryId]:
    """Return the entries that a store can identify: the first of each leadership, and the last that it has applied."""
    history = _history_in(configuration)
    return [*history, identify(history, index, term)]
