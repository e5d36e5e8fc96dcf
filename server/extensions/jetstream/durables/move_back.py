"""Reads the position of a durable's consumer for a rollback, and then deletes the consumer (O749, O1661).

The mark is cleared first, because a work queue releases jobs by the ack floor of the consumer that it names. From
then on only the consumer's metadata identifies it, so that is restored first if a declaration has erased it.
"""

import asyncio
from contextlib import suppress
from functools import partial
from typing import Final

from server.config.units import quote
from server.errors import Cause, RequestError, ServerError
from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.client.api import JetStream, JetStreamError, if_found, stream_info, time_ns
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.consumers.checks import has_backlog
from server.extensions.jetstream.consumers.creation import CONSUMER_NOT_FOUND, list_consumers, read_consumer
from server.extensions.jetstream.consumers.descriptions import is_attached, is_continued, is_finished, next_of
from server.extensions.jetstream.consumers.naming import DurableIdentity, finished_metadata, furthest_behind
from server.extensions.jetstream.copying.stream_view import state_of
from server.extensions.jetstream.durables.counterpart import Counterpart, counterpart_of
from server.extensions.jetstream.durables.names_in_use import names_in_use
from server.extensions.jetstream.leadership.bridge import Bridge
from server.extensions.jetstream.records.binding import Binding, binding_of
from server.extensions.jetstream.records.crossed_positions import crossing_with, passed_in_channel
from server.extensions.jetstream.records.position import position_in
from server.extensions.jetstream.sources.source import Source
from server.extensions.rollback import ConsumerFloor, Rollback
from server.protocol.data_requests import FindConsumerPosition, MoveDurableBack
from server.protocol.names import is_jetstream_name
from store.entries.stream_offset import Offset
from store.machine.state import Refusal

NEEDED_TIMEOUT_S: Final = 8.0
"""Seconds for which a rollback waits for JetStream if it depends on the answer. `stan-admin` resends after 10 s."""

HINT_TIMEOUT_S: Final = 3.0
"""Seconds for which a rollback waits for JetStream otherwise, and for the deletion of the consumer."""

_HAS_MORE: Final = "it may still have to deliver messages that the channel lacks"


async def roll_back(bridge: Bridge, move_lock: asyncio.Lock, request: FindConsumerPosition | MoveDurableBack) -> object:
    """Carry out or preview a rollback, and return the reply. Raises ServerError."""
    rollback = Rollback(bridge.port, request)
    timeout_s = NEEDED_TIMEOUT_S if rollback.needs_consumer else HINT_TIMEOUT_S
    try:
        async with asyncio.timeout(timeout_s):
            floor = await _read_floor(bridge, rollback, request)
    except TimeoutError:
        problem = f"JetStream did not respond within {timeout_s:.0f} s: it may be electing a leader"
        floor = ConsumerFloor(problem=problem, deletes=True)
    except RequestError as error:  # the channel has neither a mirror nor a source
        floor = ConsumerFloor(problem=error.wire_text)
    except ServerError as error:
        floor = ConsumerFloor(problem=str(error), deletes=True)
    is_change = isinstance(request, MoveDurableBack)
    if request.force or (isinstance(request, MoveDurableBack) and not request.delete):
        floor = floor._replace(deletes=False)

    if isinstance(source := bridge.runners.running(rollback.channel), Source) and not request.force:
        source.require_active()
    if rollback.mark is None and rollback.wanted is not None and floor.problem and not (is_change or floor.is_absent):
        raise ServerError(
            f"cannot read the position of consumer {quote(rollback.wanted)}: {floor.problem}", Cause.TRANSIENT
        )
    result: object = await bridge.port.shell.wait(partial(rollback.finish, floor))
    if not (is_change and floor.deletes) or isinstance(result, Refusal):
        return result
    if problem := floor.problem or await _delete(bridge, move_lock, rollback, floor):
        raise ServerError(
            f"the durable has moved back and can be used, but its consumer may be left ({problem}): run the command"
            " again to delete it, or with --force to keep it",
            Cause.TRANSIENT,
        )
    return result


async def _delete(bridge: Bridge, move_lock: asyncio.Lock, rollback: Rollback, floor: ConsumerFloor) -> str:
    """Delete the consumer of an unmarked durable. Return the reason if that fails."""
    jetstream = bridge.jetstream
    try:
        async with asyncio.timeout(HINT_TIMEOUT_S), move_lock:
            names = await names_in_use(bridge, rollback.channel, await stream_info(jetstream, floor.stream))
            if floor.consumer in names.taken:
                return "another move has taken it"
            await if_found(jetstream.request(f"CONSUMER.DELETE.{floor.stream}.{floor.consumer}"), CONSUMER_NOT_FOUND)
    except TimeoutError:
        return "JetStream did not respond in time, or another move is running"
    except JetStreamError as error:
        return str(error)
    return ""


async def _read_floor(
    bridge: Bridge, rollback: Rollback, request: FindConsumerPosition | MoveDurableBack
) -> ConsumerFloor:
    mark, channel, jetstream = rollback.mark, rollback.channel, bridge.jetstream
    counterpart = counterpart_of(bridge, channel)
    await counterpart.locate()
    stream = counterpart.stream
    if mark is not None and mark.stream != stream:
        problem = f"the channel no longer has a mirror to or a source from stream {quote(mark.stream)}"
        return ConsumerFloor(problem=problem)

    origin = DurableIdentity.of(bridge.port.options.cluster_id, channel.name, rollback.durable)
    name = rollback.wanted if mark is None else mark.consumer
    if name is None:
        consumer = furthest_behind(await list_consumers(jetstream, stream), origin)
    else:
        consumer = await _read_finished(jetstream, stream, name)
    if consumer is None:
        described = "of this durable" if name is None else quote(name)
        return ConsumerFloor(problem=f"the channel's stream has no consumer {described}", is_absent=True)

    name = consumer["name"]
    # A consumer that is not newer than the mark was adopted.
    if mark and DurableIdentity.read(consumer) is None and time_ns(consumer["created"]) > mark.stream_time_ns:
        metadata = (consumer["config"].get("metadata") or {}) | finished_metadata(origin, request.id, None)
        consumer = consumer | {"config": consumer["config"] | {"metadata": metadata}}
        if isinstance(request, MoveDurableBack) and request.delete:
            with suppress(JetStreamError):  # only a repetition needs the metadata
                update = {"stream_name": stream, "config": consumer["config"], "action": "update"}
                await jetstream.request(f"CONSUMER.CREATE.{stream}.{name}", **update)

    next_seq = _in_channel(next_of(consumer), counterpart, rollback)
    start = counterpart.start
    if crossing_with(channel, stream) is not None:  # only the latest is recorded, and another may precede that start
        start = max(start, (binding_of(channel) or Binding()).start)
    if next_seq < start:
        problem = f"the consumer is before message {start}, from which on the stream matches the channel"
        return ConsumerFloor(stream, name, problem=problem, kept=_HAS_MORE)

    info = await stream_info(jetstream, stream)
    stream_first = _in_channel(state_of(info).removed_to + 1, counterpart, rollback)
    floor = ConsumerFloor(stream, name, next_seq, stream_first=stream_first)
    kept = _reason_to_keep(consumer, origin, floor, rollback, bridge.port.first_unexpired(channel))
    if mark is None and name in (await names_in_use(bridge, channel, info)).taken:
        kept = "another durable has moved to it"
    return floor._replace(deletes=not kept, kept=kept)


def _reason_to_keep(
    consumer: Info, origin: DurableIdentity, floor: ConsumerFloor, rollback: Rollback, channel_first: int
) -> str:
    owner, durable = DurableIdentity.read(consumer), rollback.durable
    if owner != origin:
        return "it is not known to come from a move of this durable"
    if is_attached(consumer):  # its application would declare it again, at another position
        return "it is in use: stop its application, and run the command again to delete it"
    skipped = position_in(rollback.channel.extension_state, floor.stream).losses.ranges
    if has_backlog(consumer) and any(last >= next_of(consumer) for _, last in skipped):
        return _HAS_MORE

    processed = DurablePosition.of(durable, 0) if is_continued(consumer, durable) else DurablePosition(1)
    return _HAS_MORE if processed.starting_at(max(floor.next, floor.stream_first)).unacked_before(channel_first) else ""


def _in_channel(floor: int, counterpart: Counterpart, rollback: Rollback) -> int:
    """Return the channel sequence below which every message precedes the stream sequence `floor`.

    A restore raises a mirror's offset, and each skipped message that of a source. The higher of two offsets never
    overstates the result.
    """
    mark, channel = rollback.mark, rollback.channel
    if (crossing := crossing_with(channel, counterpart.stream)) is not None:
        mirrored = (binding_of(channel) or Binding()).offset
        passed = passed_in_channel(crossing, floor, Offset(mirrored if mark is None else max(mirrored, mark.offset)))
        if passed is not None:
            return passed
    earlier = counterpart.offset if mark is None else mark.offset
    return Offset(max(counterpart.present_offset(), earlier)).in_channel(floor)


async def _read_finished(jetstream: JetStream, stream: str, name: str) -> Info | None:
    """Return the consumer `name`, unless it is missing or unfinished.

    A listing would wait for all consumers of the stream, including those whose only server is down (O749).
    """
    if not is_jetstream_name(name):
        return None
    consumer = await read_consumer(jetstream, stream, name)
    return consumer if consumer and is_finished(consumer) else None
