"""The problems of a migration to JetStream: its mirrors, sources and moved durables. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Final

from server.errors import Cause
from server.extensions.jetstream.records.status import STARTING
from server.monitoring.commands import command
from server.monitoring.status.facts import WaitingMessages
from server.protocol.bridge_status import BridgeStatus

from .nodes import AFTER_FULL_DISK
from .problem import ERROR, UNKNOWN, WARNING, Problem, at_channel

_RAISE_STREAM_LIMIT: Final = (
    "JetStream's storage limit is `max_file_store`, or else follows from the space that was free when NATS started."
    " Free or add space, raise the limit if you have set it, and restart each NATS server, or the server that"
    f" embeds it: {AFTER_FULL_DISK}"
)

_CHECK_COPY: Final = "See `stan-admin jetstream status` and the log"

_RECOVER_STREAM_LEADER: Final = (
    f"{_CHECK_COPY}. If this persists after a power failure although all nodes are running, see"
    " `stan-admin manual jetstream/storage after-a-power-failure`"
)

_COPY_ADVICE: Final[Mapping[str, str]] = {
    Cause.JETSTREAM_FULL: _RAISE_STREAM_LIMIT,
    Cause.JETSTREAM_UNAVAILABLE: _RECOVER_STREAM_LEADER,
}

MOVED_HOLDS: Final = {
    "removed": (
        "somebody has removed jobs from the stream that its consumer is not known to have finished",
        "To process them, move the durable back with `--back`. To give them up, repeat the move",
        ("--accept-loss",),
    ),
    "not_in_stream": (
        "the stream is not known to have the first of them",
        "See `stan-admin jetstream status`. If the mirror has lost jobs, process those by hand, and then release them",
        ("--accept-loss",),
    ),
    "no_mirror": (
        "the channel has no working mirror to its stream, and no source that all its jobs have come from",
        "Restore the mirror or source, or move the durable back",
        ("--back",),
    ),
}
"""For each reason why a moved durable holds jobs, its description, the advice, and the options of `move-durable`."""


def copy_name(direction: str, stream: str) -> str:
    return f'{"mirror to" if direction == "to" else "source from"} stream "{stream}"'


def of_copies(copies: Iterable[BridgeStatus]) -> Iterator[Problem]:
    for copy in copies:
        name = copy_name(copy.direction, copy.stream)
        if copy.trouble in STARTING:
            advice = "If this persists, see `stan-admin jetstream status` and the log"
            yield at_channel(copy.channel, name, "unchecked", UNKNOWN, copy.trouble, advice)
        elif copy.trouble:
            advice = _COPY_ADVICE.get(copy.cause, _CHECK_COPY)
            yield at_channel(copy.channel, name, "copy_stopped", ERROR, f"copying has stopped: {copy.trouble}", advice)
        if copy.warning:
            advice = "Copying continues. See `stan-admin manual jetstream/README`"
            yield at_channel(copy.channel, name, "mirror_warning", WARNING, copy.warning, advice)
        if copy.is_switching:
            owed = copy.appending or copy.lag or 0
            phase = "appending" if copy.appending else copy.phase
            text = f"its publishers are moving to JetStream, in phase {phase}; messages left to copy: {owed}"
            advice = "The server continues by itself. If this persists, see `stan-admin jetstream status`"
            yield at_channel(copy.channel, name, "publishers_moving", WARNING, text, advice)


def of_moved_durables(findings: Iterable[WaitingMessages], connection: Sequence[str]) -> Iterator[Problem]:
    for finding in findings:
        if finding.kind == "consumer_missing":
            kind, severity = "consumer_missing", ERROR
            advice = (
                "Repeat the move to recreate the consumer, with any `--deliver-subject` and `--max-ack-pending` that it"
                f" had{move_command(finding, (), connection)}"
            )
        elif finding.kind == "consumer_skips":
            kind, severity = "consumer_skips", ERROR
            advice = (
                "Stop the application, and make it bind to the consumer by name. Then delete the consumer, and repeat"
                f" the move to recreate it at the durable's position{move_command(finding, (), connection)}"
            )
        elif finding.kind == "consumer_differs":
            kind, severity = "consumer_differs", WARNING
            advice = "Change that with `nats consumer edit`, and in the application that declares the consumer"
        elif finding.kind == "consumer_lost":
            kind, severity = "consumer_lost", ERROR
            advice = (
                "Unless the stream was purged, start or speed up the application, or raise the limits. If the channel"
                f" still has the messages, move the durable back{move_command(finding, ('--back',), connection)}"
            )
        elif finding.kind == "consumer_idle":
            kind, severity = "consumer_idle", WARNING
            advice = (
                "Start its application. If that uses another consumer, stop it, and move the durable again with"
                " `--consumer NAME --replace`, and for a push consumer `--deliver-subject` and `--deliver-group`,"
                f" after moving it back{move_command(finding, ('--back',), connection)}"
            )
        elif finding.kind == "consumer_cut_off":
            kind, severity = "consumer_cut_off", WARNING
            advice = (
                "Restore the mirror or source. If nothing is published to the channel any more, remove the durable with"
                " `stan-admin durables rm`"
            )
        elif finding.kind == "consumer_unchecked":
            kind, severity = "unchecked", UNKNOWN
            advice = "If this persists, see `stan-admin jetstream status` and the log"
        else:
            continue
        text = f"it has moved to JetStream, but {finding.reason}"
        problem = at_channel(finding.channel, finding.consumer, kind, severity, text, advice)
        yield replace(problem, consumer_id=finding.consumer_id)


def move_command(finding: WaitingMessages, options: Sequence[str], connection: Sequence[str]) -> str:
    """Return the end of an advice, which offers `move-durable` with `options` for the finding's durable."""
    if not finding.removal:
        return f": see `{' '.join(('stan-admin jetstream move-durable', *options))}`"
    durable, *owner = finding.removal
    return f": `{command('jetstream move-durable', (finding.channel, durable), (*owner, *options, *connection))}`"
