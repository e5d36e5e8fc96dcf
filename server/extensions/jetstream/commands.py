"""Handles the data API's requests that report the status of mirrors and sources, and move durables to JetStream."""

from collections.abc import Callable, Sequence
from dataclasses import asdict
from functools import partial
from typing import Protocol

from server.broker.requests.administration import Durable
from server.errors import RequestError
from server.extensions.jetstream.consumers import Progress
from server.extensions.jetstream.status import MirrorOrSource
from server.extensions.port import BrokerPort, Handlers, Respond, replying
from server.protocol.data_api import format_value
from server.protocol.data_requests import ConsumerInfo, CopyInfo, MoveDurable, ReadJetStream
from store.machine.state import Channel, Group, Refusal


class _Mirrors(Protocol):
    def mirrors_and_sources(self) -> Sequence[MirrorOrSource]: ...
    def stream_of(self, channel: Channel) -> str: ...
    def move(self, channel: Channel, consumer: str, progress: Progress, done: Callable[[str], None]) -> None: ...


def handlers(port: BrokerPort, mirrors: _Mirrors) -> Handlers:

    def read(_request: ReadJetStream, done: Respond[list[CopyInfo]]) -> None:
        done([CopyInfo(**asdict(one.copy_status())) for one in mirrors.mirrors_and_sources()])

    return {ReadJetStream: read, MoveDurable: partial(_move, port, mirrors)}


def _move(port: BrokerPort, mirrors: _Mirrors, request: MoveDurable, done: Respond[ConsumerInfo]) -> None:
    one = port.admin.offline_durable(request.channel, request.id)
    if one is None:
        raise RequestError(
            "the durable was removed or reset in the meantime: run the command again", field="id", value=request.id
        )
    channel, progress = port.admin.channel(request.channel), _progress(one)
    name = "-".join(filter(None, (one.durable_name, one.name if isinstance(one, Group) else ""))).replace(".", "-")
    reply = ConsumerInfo(consumer=name, stream=mirrors.stream_of(channel), next=progress.floor + 1)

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

    mirrors.move(channel, name, progress, moved)


def _progress(one: Durable) -> Progress:
    if isinstance(one, Group):
        former = one.last_member
        return Progress(
            one.holders.floor, one.holders.last, frozenset(one.holders.held()), former.ack_wait_s, former.max_in_flight
        )
    gaps = one.acked.gaps(one.floor + 1, one.last_sent)
    pending = frozenset(seq for first, last in gaps for seq in range(first, last + 1))
    return Progress(one.floor, one.last_sent, pending, one.ack_wait_s, one.max_in_flight)
