"""Data API requests that report the status of JetStream mirrors and sources, and move durables to JetStream."""

from dataclasses import asdict
from functools import partial

from server.errors import RequestError
from server.extensions.data_api.context import DataContext, Done, Request, Verb
from server.extensions.data_api.durables import find_offline, remove
from server.extensions.data_api.fields import flag, format_value, number, text, with_fields
from server.extensions.jetstream.consumers import Progress
from server.extensions.jetstream.mirrors import Mirrors
from store.machine.state import Group, Refusal, Subscription


def verbs(context: DataContext) -> dict[str, Verb]:
    """Return the handlers of the data API's JetStream requests, keyed by request name."""
    return {
        "read.jetstream": lambda _request, done: done(
            [asdict(one.copy_status()) for one in _mirrors(context).mirrors_and_sources()]
        ),
        "change.jetstream.move": with_fields(partial(_move, context), channel=text, id=number, keep=flag),
    }


def _mirrors(context: DataContext) -> Mirrors:
    if context.mirrors is None:
        raise RequestError(
            "no JetStream mirror or source is configured: see `jetstream` in the configuration", field="", value=""
        )
    return context.mirrors


def _move(context: DataContext, request: Request, done: Done) -> None:
    """Replace an offline durable with a JetStream consumer that resumes at the durable's position.

    `id` identifies the durable, as returned by `read.durables`. With `keep`, the durable is not removed.
    """
    mirrors = _mirrors(context)
    one = find_offline(context, request)
    if one is None:
        raise RequestError(
            "the durable was removed or reset in the meantime: run the command again", field="id", value=request["id"]
        )
    channel = context.store.state.channels_by_id[one.channel_id]
    progress = _progress(one)
    name = "-".join(filter(None, (one.durable_name, one.name if isinstance(one, Group) else ""))).replace(".", "-")
    reply = {"consumer": name, "stream": mirrors.stream_of(channel), "next": progress.floor + 1}

    def moved(error_text: str) -> None:
        if error_text:
            done(Refusal(error_text))
        elif flag(request, "keep"):
            done(reply)
        else:
            try:
                now = find_offline(context, request)
                if now is None or _progress(now) != progress:
                    raise RequestError("it was used in the meantime", field="id", value=request["id"])  # noqa: TRY301
                remove(context, now, done, reply)
            except RequestError as error:
                done(
                    Refusal(
                        f"consumer {format_value(name)} was created, but the durable was not removed: {error.wire_text}"
                    )
                )

    mirrors.move(channel, name, progress, moved)


def _progress(one: Subscription | Group) -> Progress:
    if isinstance(one, Group):
        former = one.last_member
        return Progress(
            one.holders.floor, one.holders.last, frozenset(one.holders.held()), former.ack_wait_s, former.max_in_flight
        )
    gaps = one.acked.gaps(one.floor + 1, one.last_sent)
    pending = frozenset(seq for first, last in gaps for seq in range(first, last + 1))
    return Progress(one.floor, one.last_sent, pending, one.ack_wait_s, one.max_in_flight)
