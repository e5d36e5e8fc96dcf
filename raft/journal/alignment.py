"""Reconciles the journal with the state machine at startup, before any election is held or entry applied.

The state machine holds the applied entries, and the journal those that may still have to be applied. There are three
cases:

- The journal starts after the next entry to apply, so the entries in between are missing. A cluster member keeps its
  journal and fetches a snapshot from the leader. A standalone node must not start.
- The journal ends before the last applied entry, or has a different term at that index. Any later entries in the
  journal were never committed, so it is reset to continue from the last applied entry.
- Otherwise, the entries after the last applied one are replayed as soon as a leader has committed them.
"""

import logging

from raft.errors import RecoveryError

from .log import BASE_COMMAND, Log

logger = logging.getLogger(__name__)


def align_journal(log: Log, applied_index: int, applied_term: int, *, can_fetch: bool, is_quiet: bool = False) -> int:
    """Reset `log` if necessary, so that it continues from the state machine's last applied entry.

    Return the index up to which a snapshot must first be fetched from the leader, or 0 if no entries are missing.
    Raises RecoveryError if entries are missing and `can_fetch` is false. `is_quiet` is for tools that only read.
    """
    level = logging.DEBUG if is_quiet else logging.WARNING
    if log.getCurrentTerm() < applied_term:  # the journal is older than the store
        log.setCurrentTerm(applied_term, None)
    if len(log) == 0:
        if applied_index > 1:  # entry 1 is the same in every log and is simply written again
            _reset_log(log, applied_index, applied_term, "is empty", level)
        return 0

    start = log[0].index
    last = log[-1].index
    first = start  # the first entry that the journal can replay
    while first <= last and log[first - start].command == BASE_COMMAND:
        first += 1  # a placeholder has no content to apply

    if applied_index + 1 < first:
        message = (
            f"the journal begins with entry {first}, the store ends with entry {applied_index}: entries between them"
            " are missing"
        )
        if not can_fetch:
            raise RecoveryError(f"{message}; cannot start without a store that has at least entry {first - 1}")
        logger.warning("%s and are fetched from the leader", message)
        return max(first - 1, start)

    if applied_index > last:
        # This is normal for a cluster member: it may be killed after it has applied an entry that a quorum of other
        # members committed, but before it has written that entry to its own journal.
        _reset_log(log, applied_index, applied_term, f"ends with entry {last}", logging.INFO if can_fetch else level)
    elif applied_index >= start:
        journal_term = log[applied_index - start].term
        if journal_term != applied_term:
            _reset_log(log, applied_index, applied_term, f"has term {journal_term} at that index", level)
    return 0


def _reset_log(log: Log, index: int, term: int, reason: str, level: int) -> None:
    logger.log(
        level,
        "resetting the journal to the store's last entry: the journal %s last_applied=%d term=%d",
        reason,
        index,
        term,
    )
    # The term of the preceding entry is unknown. It is never compared, because a follower that needs either
    # placeholder is sent a snapshot instead.
    log.reset(index, term, term)
