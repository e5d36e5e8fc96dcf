"""The problems of a migration to JetStream: its mirrors, sources and moved durables. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from server.errors import Cause
from server.extensions.jetstream.records.status import STARTING
from server.monitoring.commands import command
from server.monitoring.status.findings import Finding, HeldBack, MovedConsumer, StreamWarning
from server.protocol.bridge_status import BridgeStatus

from .nodes import AFTER_FULL_DISK
from .problem import ERROR, UNKNOWN, WARNING, Advice, Problem, at_channel, at_consumer

_RAISE_STREAM_LIMIT: Final = (
    "JetStream's storage limit is `max_file_store`, or else follows from the space that was free when NATS started."
    " Free or add space, raise the limit if you have set it, and restart each NATS server, or the server that"
    f" embeds it: {AFTER_FULL_DISK}"
)

_CHECK_COPY: Final = "See `stan-admin jetstream status` and the log"

_WAIT_FOR_CHECK: Final = "If this persists, see `stan-admin jetstream status` and the log"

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


class _Remedy(NamedTuple):
    severity: str
    advice: str
    options: Sequence[str] | None = None
    """The options with which the advice offers `move-durable`, or None if it does not."""


_CONSUMER_PROBLEMS: Final = {
    "consumer_missing": _Remedy(
        ERROR,
        "Repeat the move to recreate the consumer, with any `--deliver-subject` and `--max-ack-pending` that it had",
        (),
    ),
    "consumer_skips": _Remedy(
        ERROR,
        "Stop the application, and make it bind to the consumer by name. Then delete the consumer, and repeat the move"
        " to recreate it at the durable's position",
        (),
    ),
    "consumer_differs": _Remedy(
        WARNING, "Change that with `nats consumer edit`, and in the application that declares the consumer"
    ),
    "consumer_lost": _Remedy(
        ERROR,
        "Unless the stream was purged, start or speed up the application, or raise the limits. If the channel still has"
        " the messages, move the durable back",
        ("--back",),
    ),
    "consumer_idle": _Remedy(
        WARNING,
        "Start its application. If that uses another consumer, stop it, and move the durable again with `--consumer"
        " NAME --replace`, and for a push consumer `--deliver-subject` and `--deliver-group`, after moving it back",
        ("--back",),
    ),
    "consumer_cut_off": _Remedy(
        WARNING,
        "Restore the mirror or source. If nothing is published to the channel any more, remove the durable with"
        " `stan-admin durables rm`",
    ),
    "consumer_unchecked": _Remedy(UNKNOWN, _WAIT_FOR_CHECK),
}


def copy_name(direction: str, stream: str) -> str:
    return f'{"mirror to" if direction == "to" else "source from"} stream "{stream}"'


def of_copies(copies: Iterable[BridgeStatus]) -> Iterator[Problem]:
    for copy in copies:
        name = copy_name(copy.direction, copy.stream)
        if copy.trouble in STARTING:
            yield at_channel(copy.channel, name, "unchecked", UNKNOWN, copy.trouble, _WAIT_FOR_CHECK)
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


def of_streams(findings: Iterable[Finding]) -> Iterator[Problem]:
    for finding in findings:
        if isinstance(finding, StreamWarning):
            advice = "See `stan-admin manual jetstream/applications`"
            yield at_consumer(finding, "mirror_warning", WARNING, finding.text, advice)


def of_moved_durables(findings: Iterable[Finding], connection: Sequence[str]) -> Iterator[Problem]:
    for finding in findings:
        if isinstance(finding, MovedConsumer):
            severity, remedy, options = _CONSUMER_PROBLEMS[finding.kind]
            advice = remedy if options is None else with_move_command(remedy, finding, options, connection)
            kind = "unchecked" if severity == UNKNOWN else finding.kind
            yield at_consumer(finding, kind, severity, f"it has moved to JetStream, but {finding.text}", advice)


def with_move_command(
    advice: str, finding: HeldBack | MovedConsumer, options: Sequence[str], connection: Sequence[str]
) -> Advice:
    """Return `advice`, followed by `move-durable` with `options` for the finding's durable."""
    if not finding.removal:
        return f"{advice}: see `{' '.join(('stan-admin jetstream move-durable', *options))}`"
    durable, *owner = finding.removal
    move = command("jetstream move-durable", (finding.channel, durable), (*owner, *options, *connection))
    return t"{advice}: `{move}`"
