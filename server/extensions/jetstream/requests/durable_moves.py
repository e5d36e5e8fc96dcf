"""Handles the data API's requests that move a durable to a JetStream consumer, or preview that.

Moves run one at a time, and only under the leader's lease, so a consumer that is still unfinished when a move begins
has been abandoned.
"""

import asyncio
import logging

from server.config.units import quote
from server.errors import Cause, ServerError
from server.extensions.jetstream.client.reading import ConsumerLostError
from server.extensions.jetstream.durables.backlog_comparison import Report
from server.extensions.jetstream.durables.exited_clients import close_all, exited_clients
from server.extensions.jetstream.durables.first_move import move_unmarked
from server.extensions.jetstream.durables.move import DurableMove, OutcomeUnknownError
from server.extensions.jetstream.durables.repeated_move import repeat_move
from server.extensions.jetstream.leadership.bridge import Bridge
from server.extensions.port import Committed
from server.protocol.data_requests import ConsumerInfo, ConsumerPlan, MoveDurable, PlanDurableMove
from store.machine.state import Refusal

logger = logging.getLogger(__name__)


async def plan_move(bridge: Bridge, request: PlanDurableMove, report: Report) -> ConsumerPlan:
    exited = await exited_clients(bridge.port, request.channel, request.id)
    plan = await _move_or_repeat(DurableMove(bridge, request, report, assumes_offline=bool(exited)))
    for client in exited:
        plan.notes.append(f"client {quote(client.client_id)} does not respond, so the move closes its connection")
    return plan


async def move_durable(
    bridge: Bridge, move_lock: asyncio.Lock, request: MoveDurable, report: Report
) -> ConsumerInfo | Committed[ConsumerInfo] | Refusal:
    async with move_lock:
        await close_all(bridge.port, await exited_clients(bridge.port, request.channel, request.id))
        move = DurableMove(bridge, request, report)
        try:
            plan = await _move_or_repeat(move)
        except OutcomeUnknownError as error:
            return error.refusal
        finally:
            bridge.runners.leftovers.note_move(request.channel)

    bridge.moved_consumers.found(request.id)
    info = ConsumerInfo(**plan.model_dump(include=set(ConsumerInfo.model_fields)))
    if info.given_up:
        logger.warning(
            'Consumer "%s" of stream "%s" may never receive %d messages of channel "%s": the operator has '
            "accepted their loss",
            info.consumer, info.stream, info.given_up, move.channel.name,
        )  # fmt: skip
    return Committed(info) if move.is_committed else info


async def _move_or_repeat(move: DurableMove) -> ConsumerPlan:
    mark = move.durable().moved
    try:
        return await (move_unmarked(move) if mark is None else repeat_move(move, mark))
    except ConsumerLostError as error:
        text = f"cannot read the stream through a temporary consumer ({error}): run the command again"
        raise ServerError(text, Cause.TRANSIENT) from error
