"""Resolves the start position of a new subscription to the sequence before its first message (B220). Pure."""

from collections.abc import Callable
from datetime import UTC, datetime

from server.protocol import stan_pb2


def last_sent_for(
    request: stan_pb2.SubscriptionRequest,
    *,
    first_seq: int,
    last_seq: int,
    now_ns: int,
    first_at_or_after: Callable[[int], int],
) -> int:
    """Return the sequence to treat as already sent. Delivery starts with the next existing message after it.

    Args:
        request: the subscribe request. startSequence and startTimeDelta (in nanoseconds) are used only with the
            corresponding startPosition (B88).
        first_seq: the first stored sequence, or `last_seq + 1` if the channel is empty.
        last_seq: the last sequence that was assigned.
        now_ns: the wall clock, in Unix nanoseconds (B221).
        first_at_or_after: returns the first sequence whose timestamp is at least the given Unix time in nanoseconds, or
            `last_seq + 1` if there is none.

    """
    match request.startPosition:
        case stan_pb2.NewOnly:
            return last_seq
        case stan_pb2.LastReceived:
            return max(last_seq, first_seq) - 1
        case stan_pb2.First:
            return first_seq - 1
        case stan_pb2.SequenceStart:
            return min(max(request.startSequence, first_seq), last_seq + 1) - 1
        case stan_pb2.TimeDeltaStart:
            return first_at_or_after(now_ns - request.startTimeDelta) - 1
        case unknown:
            raise AssertionError(f"subscribe request was accepted with the unknown start position {unknown}")


def start_text(request: stan_pb2.SubscriptionRequest, first_seq: int, now_ns: int) -> str:
    """Describe the requested start position and the resulting sequence for the debug log (O217). Times are in UTC."""
    match request.startPosition:
        case stan_pb2.NewOnly:
            return f"sending new-only, seq={first_seq}"
        case stan_pb2.LastReceived:
            return f"sending last message, seq={first_seq}"
        case stan_pb2.First:
            return f"sending from beginning, seq={first_seq}"
        case stan_pb2.SequenceStart:
            return f"sending from sequence, asked_seq={request.startSequence} actual_seq={first_seq}"
        case _:
            requested = datetime.fromtimestamp(max(now_ns - request.startTimeDelta, 0) / 1e9, UTC)
            return f"sending from time time='{requested:%Y-%m-%d %H:%M:%S.%f} UTC' seq={first_seq}"
