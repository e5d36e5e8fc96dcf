"""Handles the data API's request that replaces a durable with a JetStream consumer."""

from collections.abc import Callable
from functools import partial

from server.broker.requests.administration import Durable
from server.errors import NatsUnavailableError, RequestError
from server.extensions.jetstream.api import JetStream, JetStreamError
from server.extensions.jetstream.consumers import Progress, create_consumer
from server.extensions.jetstream.mirror import Mirror
from server.extensions.port import BrokerPort, Handlers, Respond, replying
from server.protocol.data_api import format_value
from server.protocol.data_requests import ConsumerInfo, MoveDurable
from store.machine.state import Channel, Group, Refusal

MirrorOf = Callable[[Channel], Mirror]
"""Returns the mirror of a channel. Raises RequestError if the channel is not mirrored."""


def handlers(port: BrokerPort, jetstream: JetStream, mirror_of: MirrorOf) -> Handlers:
    return {MoveDurable: partial(_move, port, jetstream, mirror_of)}


def _move(
    port: BrokerPort, jetstream: JetStream, mirror_of: MirrorOf, request: MoveDurable, done: Respond[ConsumerInfo]
) -> None:
    one = port.admin.offline_durable(request.channel, request.id)
    if one is None:
        raise RequestError(
            "the durable was removed or reset in the meantime: run the command again", field="id", value=request.id
        )
    channel, progress = port.admin.channel(request.channel), _progress(one)
    mirror = mirror_of(channel)
    name = "-".join(filter(None, (one.durable_name, one.name if isinstance(one, Group) else ""))).replace(".", "-")
    reply = ConsumerInfo(consumer=name, stream=mirror.stream, next=progress.floor + 1)

    def remove() -> None:
        now = port.admin.offline_durable(request.channel, request.id)
        if now is None or _progress(now) != progress:
            raise RequestError("it was used in the meantime", field="id", value=request.id)
        port.admin.remove_durable(now, replying(done, lambda: reply))

    def moved(error_text: str) -> None:
        if error_text or request.keep:
            done(Refusal(error_text) if error_text else reply)
            return
        try:
            remove()
        except RequestError as error:
            text = f"consumer {format_value(name)} was created, but the durable was not removed: {error.wire_text}"
            done(Refusal(text))

    async def run() -> None:
        try:
            await mirror.wait_for_sequence(progress.last)
            await create_consumer(jetstream, reply.stream, name, progress)
        except (JetStreamError, NatsUnavailableError, LookupError, ValueError) as error:  # or a malformed reply
            moved(str(error))
        else:
            moved("")

    port.shell.start(run, f'Creating consumer "{name}"', retry_s=None)  # a repetition is not safe


def _progress(one: Durable) -> Progress:
    if isinstance(one, Group):
        former = one.last_member
        return Progress(
            one.holders.floor, one.holders.last, frozenset(one.holders.held()), former.ack_wait_s, former.max_in_flight
        )
    gaps = one.acked.gaps(one.floor + 1, one.last_sent)
    pending = frozenset(seq for first, last in gaps for seq in range(first, last + 1))
    return Progress(one.floor, one.last_sent, pending, one.ack_wait_s, one.max_in_flight)
