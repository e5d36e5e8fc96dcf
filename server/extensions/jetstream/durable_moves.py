"""Handles the data API's requests that replace a durable with a JetStream consumer, or preview that (O740 to O744).

A move creates the consumer first. It removes the durable only if that has not been used since, and has no message left
that the stream lacks. Moves run one at a time, and only under the leader's lease, so a consumer that is still
unfinished when a move begins has been abandoned.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final, TypeVar

from server.broker.requests.administration import Durable
from server.config.units import quote
from server.errors import RequestError, ServerError
from server.extensions.jetstream import consumer_plans
from server.extensions.jetstream.api import JetStream, JetStreamError, stream_info
from server.extensions.jetstream.consumer_plans import Choice, Origin, Position
from server.extensions.jetstream.consumers import Config, create_consumer, list_consumers
from server.extensions.jetstream.mirror import Mirror
from server.extensions.port import BrokerPort, Handlers, Respond
from server.protocol.data_api import InvalidValueError
from server.protocol.data_requests import ConsumerInfo, ConsumerPlan, MoveDurable, PlanDurableMove
from server.protocol.names import JETSTREAM_NAME_ALLOWED, is_jetstream_name
from store.machine.state import Channel, Group, Refusal, Result

logger = logging.getLogger(__name__)

T = TypeVar("T")

POLL_S: Final = 4.0
"""Time after which a polling request is answered although its move continues, in seconds.

`stan-admin` resends a request after 10 seconds without a reply.
"""


@dataclass(frozen=True, slots=True)
class _Plan:
    """What a move would do, given the durable and the stream at one moment."""

    choice: Choice
    config: Config
    position: Position
    """The durable's position, without the messages that the stream no longer has."""
    preview: ConsumerPlan


class DurableMoves:
    """Moves durables for one leadership. `mirror_of` raises RequestError for a channel that is not mirrored."""

    def __init__(self, port: BrokerPort, jetstream: JetStream, mirror_of: Callable[[Channel], Mirror]) -> None:
        self._port, self._jetstream, self._mirror_of = port, jetstream, mirror_of
        self._turn = asyncio.Lock()
        self._waiting: dict[MoveDurable, list[Respond[ConsumerInfo | None]]] = {}
        """The unanswered requests of each move in progress. A repeated request joins the first."""

    def handlers(self) -> Handlers:
        return {PlanDurableMove: self._on_plan, MoveDurable: self._on_move}

    def _on_plan(self, request: PlanDurableMove, done: Respond[ConsumerPlan]) -> None:
        async def preview() -> ConsumerPlan:
            mirror = self._mirror(request)
            await mirror.refresh()
            return (await self._plan(request, mirror)).preview

        self._start(request, preview, done)

    def _on_move(self, request: MoveDurable, done: Respond[ConsumerInfo | None]) -> None:
        def finish(result: ConsumerInfo | Refusal) -> None:
            del self._waiting[request]
            while waiting:
                waiting.pop()(result)

        def report_running() -> None:
            if done in waiting:
                waiting.remove(done)
                done(None)

        if request not in self._waiting:
            self._start(request, partial(self._move, request), finish)
        waiting = self._waiting.setdefault(request, [])
        waiting.append(done)
        if request.poll:
            self._port.shell.call_later(POLL_S, report_running)

    def _start(
        self, request: MoveDurable | PlanDurableMove, work: Callable[[], Awaitable[T | Refusal]], done: Respond[T]
    ) -> None:
        """Validate `request`, run `work` as a task, and pass its result or its error to `done`."""
        if request.consumer is not None and not is_jetstream_name(request.consumer):
            raise InvalidValueError("consumer", request.consumer, JETSTREAM_NAME_ALLOWED)
        self._port.admin.offline_durable(request.channel, request.id)

        async def run() -> None:
            try:
                result = await work()
            except ServerError as error:
                result = Refusal(error.wire_text if isinstance(error, RequestError) else str(error))
            except (LookupError, TypeError, ValueError) as error:
                result = Refusal(f"unrecognised reply from JetStream: {error!r}")
            done(result)

        self._port.shell.start(run, f'Moving a durable of channel "{request.channel}"', retry_s=None)

    async def _move(self, request: MoveDurable) -> ConsumerInfo | Refusal:
        async with self._turn:
            mirror = self._mirror(request)
            if self._port.admin.offline_durable(request.channel, request.id) is None:
                await mirror.refresh()
                return await self._find_moved(request, mirror.stream)
            before = _usage(self._durable(request))
            await mirror.wait_for_sequence(before[0].last_acked)
            offset = mirror.offset
            plan = await self._plan(request, mirror)
            self._unused(request, before)
            for name in plan.choice.leftovers:
                await self._jetstream.request(f"CONSUMER.DELETE.{mirror.stream}.{name}")
            if not plan.choice.is_finished:
                await create_consumer(self._jetstream, mirror.stream, plan.config, plan.position)
            info = ConsumerInfo(**plan.preview.model_dump(include=set(ConsumerInfo.model_fields)))
            if info.missing:
                logger.warning(
                    'Consumer "%s" of stream "%s" will not receive %d unacknowledged messages that only the channel '
                    "has: keeping the durable",
                    info.consumer, info.stream, info.missing,
                )  # fmt: skip
            if request.keep or info.missing:
                return info
            try:
                result = await self._remove(request, before, is_shifted=mirror.offset != offset)
            except RequestError as error:
                name = quote(info.consumer)
                return Refusal(f"consumer {name} was created, but the durable was not removed: {error.wire_text}")
            return result if isinstance(result, Refusal) else info

    async def _remove(self, request: MoveDurable, before: tuple[Position, int], *, is_shifted: bool) -> Result:
        """Remove the durable. Raises RequestError if its consumer may no longer be at the same position."""
        if is_shifted:
            raise RequestError("the stream's sequences changed in the meantime", field="id", value=request.id)
        return await self._port.shell.wait(partial(self._port.admin.remove_durable, self._unused(request, before)))

    async def _find_moved(self, request: MoveDurable, stream: str) -> ConsumerInfo:
        """Return the consumer with which an earlier attempt replaced the durable. Raises RequestError if none did."""
        state, consumers = self._port.store.state, await list_consumers(self._jetstream, stream)
        channel_id = self._port.admin.channel(request.channel).channel_id
        for name, found in consumers.items():
            metadata = _metadata(found)
            origin = Origin.read(metadata)
            if (
                origin is not None
                and (origin.cluster, origin.channel) == (self._port.options.cluster_id, request.channel)
                and metadata.get(consumer_plans.DURABLE_ID) == str(request.id)
                and metadata[consumer_plans.STATE] == consumer_plans.FINISHED
                and request.consumer in (None, name)
                # A durable that was reset has a new ID, and has not been replaced.
                and (origin.client, channel_id, origin.durable) not in state.durables
                and (channel_id, origin.durable, origin.queue_group) not in state.groups_by_key
            ):
                return ConsumerInfo(consumer=name, stream=stream, next=_next_of(found), existed=True)
        raise _vanished(request)

    async def _plan(self, request: MoveDurable | PlanDurableMove, mirror: Mirror) -> _Plan:
        port, stream = self._port, mirror.stream
        if trouble := mirror.copy_status().trouble:
            raise JetStreamError(f"channel {quote(request.channel)} is not being mirrored: {trouble}")
        consumers = await list_consumers(self._jetstream, stream)
        stream_first: int = (await stream_info(self._jetstream, stream))["state"]["first_seq"]
        channel, one = port.admin.channel(request.channel), self._durable(request)
        origin, whole = Origin.of(port.options.cluster_id, channel.name, one), Position.of(one, mirror.offset)
        existing = {name: _metadata(found) for name, found in consumers.items()}
        choice = consumer_plans.choose(origin, whole, request.consumer, existing)
        stored = whole.starting_at(channel.first_seq + mirror.offset)
        position = whole.starting_at(max(stream_first, mirror.start + mirror.offset))
        limits = port.limits_of(channel.name)
        limits = replace(limits, dead_letters=limits.dead_letter_channel(channel.name))
        config, notes = consumer_plans.delivery_settings(
            one, limits, request.max_ack_pending, is_prepared=bool(position.acked)
        )
        if request.deliver_subject is not None:
            config |= consumer_plans.push_settings(origin, choice.name, request.deliver_subject)
        next_seq = position.first
        if choice.is_finished:
            found = consumers[choice.name]
            _check_options(request, choice.name, config, found["config"])
            config, notes, next_seq, pending = found["config"], [], _next_of(found), found["num_ack_pending"]
        elif stored.first < mirror.start + mirror.offset:
            raise JetStreamError(
                f"the stream matches the channel only from message {mirror.start} on, but the durable has yet to"
                f" acknowledge message {stored.first - mirror.offset}: let its application catch up first"
            )
        else:
            last_sent = (one.holders.last if isinstance(one, Group) else one.last_sent) + mirror.offset
            pending = position.unacked_before(last_sent + 1)
            config |= consumer_plans.start_settings(choice.name, position)
            config["metadata"] = consumer_plans.finished_metadata(origin, request.id, whole)
            if "deliver_subject" in config:
                await self._check_unused_subject(config["deliver_subject"], consumers)
        preview = ConsumerPlan(
            consumer=choice.name,
            stream=stream,
            next=next_seq,
            existed=choice.is_finished,
            missing=stored.unacked_outside(config.get("opt_start_seq", 1), mirror.copy_status().lost_sequences),
            unique_name=origin.consumer_names()[-1],
            pending=pending,
            ack_wait_ns=config["ack_wait"],
            max_ack_pending=config["max_ack_pending"],
            max_deliver=config["max_deliver"],
            backoff_ns=config.get("backoff", []),
            deliver_subject=config.get("deliver_subject", ""),
            deliver_group=config.get("deliver_group", ""),
            notes=notes,
        )
        return _Plan(choice, config, position, preview)

    async def _check_unused_subject(self, subject: str, consumers: dict[str, dict[str, Any]]) -> None:
        """Raise RequestError if a stream would store the deliveries, or one of `consumers` has the same subject."""
        streams = (await self._jetstream.request("STREAM.NAMES", subject=subject))["streams"] or ()
        users = [f"stream {quote(name)}" for name in streams]
        users += [
            f"consumer {quote(name)}"
            for name, found in consumers.items()
            if found["config"].get("deliver_subject") == subject
        ]
        if users:
            raise InvalidValueError("deliver_subject", subject, f"an unused subject, but {users[0]} has this one")

    def _mirror(self, request: MoveDurable | PlanDurableMove) -> Mirror:
        return self._mirror_of(self._port.admin.channel(request.channel))

    def _durable(self, request: MoveDurable | PlanDurableMove) -> Durable:
        """Return the requested durable. Raises RequestError if it is online or does not exist."""
        one = self._port.admin.offline_durable(request.channel, request.id)
        if one is None:
            raise _vanished(request)
        return one

    def _unused(self, request: MoveDurable, before: tuple[Position, int]) -> Durable:
        """Return the requested durable. Raises RequestError if it has been online since its usage was `before`."""
        one = self._durable(request)
        if _usage(one) != before:
            raise RequestError("the durable was used in the meantime", field="id", value=request.id)
        return one


def _usage(one: Durable) -> tuple[Position, int]:
    """Return a durable's position in its channel, and the time at which it went offline."""
    return Position.of(one, 0), (one.last_member if isinstance(one, Group) else one).offline_since_ns


def _check_options(request: MoveDurable | PlanDurableMove, name: str, wanted: Config, actual: Config) -> None:
    """Raise RequestError if `request` asks for a setting that the finished consumer does not have."""
    for key in ("deliver_subject", "max_ack_pending"):
        if getattr(request, key) is not None and wanted[key] != actual.get(key):
            raise RequestError(
                f"consumer {quote(name)} already replaces this durable, but its {key} is not {wanted[key]}."
                " It may be in use, so it is not changed: edit or delete it, or omit the option",
                field=key,
                value=wanted[key],
            )


def _metadata(found: dict[str, Any]) -> dict[str, str]:
    return found["config"].get("metadata") or {}


def _next_of(found: dict[str, Any]) -> int:
    """Return the stream sequence at which an existing consumer resumes."""
    return int(max(found["config"].get("opt_start_seq", 1), found["ack_floor"]["stream_seq"] + 1))


def _vanished(request: MoveDurable | PlanDurableMove) -> RequestError:
    return RequestError(
        "the durable was removed or reset in the meantime: run the command again", field="id", value=request.id
    )
