"""The recipient's side of a channel move: the cluster group that takes the channel over.

The recipient copies the messages while the donor still serves the channel. When it has almost caught up, it requests
the channel's release, fetches the remaining messages and the subscriptions, and serves the channel from then on. The
log records that the move has begun, so a new leader resumes it.
"""

import asyncio
import json
import logging
from base64 import b64decode
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from google.protobuf.message import DecodeError

from server.broker.requests.clients import DUPLICATE_PROBE_S
from server.broker.requests.partition import ACK, ChannelRequest
from server.broker.retention.removal_steps import first_seq_steps
from server.errors import NatsUnavailableError, RequestError
from server.extensions.moves.context import (
    FORWARDING_MAX_S,
    PROPAGATION_S,
    RETRY_S,
    ChannelNotOfferedError,
    Fields,
    MoveContext,
    NoResponseError,
)
from server.extensions.moves.donor import BLOCK_AFTER_GAP_PREFIX, BLOCK_PREFIX, CHUNK_MAX_BYTES
from server.extensions.moves.transit import IncomingTransit
from server.nats.message import Message
from server.protocol.stan_pb2 import Ack
from server.runtime.time_slices import run_in_slices
from store.entries import block
from store.entries.message import lost, timestamp_ns
from store.entries.message import seq as sequence_of
from store.entries.operations import AdoptChannel, Expire, Progress
from store.machine import channel_moves
from store.machine.state import Refusal, Result, Subscription

logger = logging.getLogger(__name__)

CAUGHT_UP_FRACTION: Final = 0.25
"""Fraction of the maximum reply size below which a reply shows that a moving channel is almost fully copied.

The old owner is then asked to stop serving the channel, and the rest is copied while clients wait.
"""

LOST_MAX: Final = 10_000
"""Maximum number of placeholders for lost messages that are added in one log entry."""

RECONNECT_POLL_S: Final = 0.02
"""Interval between checks whether reconnecting clients have been registered, in seconds."""

RECONNECT_WAIT_MAX_S: Final = 2 * DUPLICATE_PROBE_S
"""Maximum time that a channel move waits for reconnecting clients, in seconds.

It allows for checking whether the client's old connection is alive, and for committing the new registration.
"""

DEDUPLICATION_S: Final = 4 * PROPAGATION_S
"""Seconds for which a moved channel's new owner keeps filtering duplicates after the old owner stops forwarding.

During a move, a client's message can arrive both directly and forwarded by the old owner. The time is extended while
the direct copy of a forwarded publish has not yet arrived.
"""


@dataclass(slots=True)
class Recipient:
    """Takes over channels that are moved to this Raft cluster (cluster group) from another, while this node leads."""

    context: MoveContext
    _tasks: dict[str, "asyncio.Task[None]"] = field(default_factory=dict)
    _errors: dict[str, str] = field(default_factory=dict)
    _ack_sids: dict[str, dict[str, int]] = field(default_factory=dict)
    """The NATS subscription IDs that receive subscribers' acks for channels moving here, by channel and ack inbox."""
    _durables: dict[str, dict[bytes, Subscription]] = field(default_factory=dict)
    """The non-queue durable subscriptions of each channel that has just moved here from another Raft cluster.

    They are keyed by channel name, and then by the ack inbox that they had on arrival. This allows an ack sent during
    the move to be recorded even if its client has closed in the meantime.
    """

    def recover(self) -> Iterator[None]:
        """Resume the incoming moves that the log records as unfinished, yielding after each channel."""
        for name, origin in tuple(self.context.store.state.arriving.items()):
            self._begin(name, origin)
            yield

    def stop(self) -> None:
        """Cancel the tasks of all incoming moves, because the leadership has ended."""
        for task in self._tasks.values():
            task.cancel()

    # ---- requests from the donor

    def offered(self, request: Fields, reply: bytes) -> None:
        """Handle another cluster group's offer to move a channel here: start copying if needed, and report progress."""
        context, name, origin = self.context, request["channel"], request["origin"]
        state = context.store.state

        def answer(result: Result = None) -> None:
            found: Fields = {"error": result.text} if isinstance(result, Refusal) else {"state": "copying"}
            if name in state.channels:
                found["copied"] = state.channels[name].last_seq
            if name in self._errors:
                found["trouble"] = self._errors[name]
            context.outbox.send(reply, json.dumps(found).encode())

        def received(result: Result) -> None:
            if not isinstance(result, Refusal):
                self._begin(name, origin)
            answer(result)

        if name in state.arriving or name in context.channels.deleting:
            answer()
        elif state.homes.get(name) == context.group:
            copy = state.channels[name].channel_id if name in state.channels else 0
            context.outbox.send(reply, json.dumps({"state": "taken", "copy": copy}).encode())
        elif name in context.channels.by_name:
            raise RequestError(f'group "{context.group}" has an old channel "{name}"', field="channel", value=name)
        elif name not in self._tasks:
            context.channels.receive(name, request["first"], origin, received)

    def forwarded(self, kind: str, name: str, message: Message) -> None:
        """Accept a client message forwarded by a channel's old owner. Ignore it unless the channel is moving here."""
        transit = self.context.partition.transits.get(name)
        if isinstance(transit, IncomingTransit):
            transit.take_forwarded(ChannelRequest(kind, message.reply, message.payload))

    # ---- the stages of a move

    def _begin(self, name: str, origin: str) -> None:
        if name in self._tasks:
            return  # the channel was offered again before `recover` reached it

        def ended(task: "asyncio.Task[None]") -> None:
            if self._tasks.get(name) is task:
                del self._tasks[name]
            if not task.cancelled() and (error := task.exception()) is not None:
                logger.error("failed to take over a channel from another cluster group", exc_info=error)

        self._tasks[name] = task = self.context.loop.create_task(self._receive(name, origin))
        task.add_done_callback(ended)

    async def _receive(self, name: str, origin: str) -> None:
        while name in self.context.store.state.arriving:
            try:
                await self._try_receive(name, origin)
            except ChannelNotOfferedError:
                self._drop(name)
                return
            except (NoResponseError, NatsUnavailableError, RequestError) as error:
                text = error.wire_text if isinstance(error, RequestError) else str(error)
                if self._errors.get(name) != text:
                    self._errors[name] = text
                    logger.warning('Cannot move channel "%s" from group "%s" yet: %s', name, origin, text)
                await asyncio.sleep(RETRY_S)
        self._errors.pop(name, None)
        if self.context.store.state.homes.get(name) == self.context.group:
            await self._serve(name, origin)

    async def _try_receive(self, name: str, origin: str) -> None:
        context = self.context
        await self._copy(name, origin, is_released=False)
        context.partition.open_one(name, context.listener.subscribe)
        context.partition.begin_transit(name, IncomingTransit(partial(self._handle, name), context.loop.time))
        await context.barrier()
        # Let the subscription reach all NATS servers: every message sent after the release must also arrive here.
        await asyncio.sleep(PROPAGATION_S)
        await self._copy(name, origin, is_released=False)
        copy = context.store.state.channels[name].channel_id
        known = {one.client_id: one.conn_id for one in context.store.state.clients.values()}
        await context.request(origin, "release", channel=name, to=context.group, copy=copy)
        await self._copy(name, origin, is_released=True)
        ids, content = await self._fetch_subscriptions(name, origin)
        self._listen_for_acks(name, content)
        unapplied, users = context.subscriptions.unapplied, channel_moves.clients_of(content)
        await self._await_reconnects(users)
        clients = [one for one in users if unapplied.client(one) is None]
        channel_id = context.store.state.channels[name].channel_id
        await context.commit(AdoptChannel(channel_id, context.group, unapplied.new_subscription_id(ids), content))
        for client_id in clients:
            if known.get(client_id) == context.store.state.clients[client_id].conn_id:  # it closed in the meantime
                context.disconnects.begin(client_id, lambda _result: None)
            else:
                context.heartbeat_sender.start(client_id)

    async def _await_reconnects(self, clients: Sequence[str]) -> None:
        """Wait until any of `clients` that are reconnecting have been registered.

        Otherwise a client's old registration would receive the subscriptions that arrive with the channel, and they
        would be closed when that registration is replaced.
        """
        for one in clients:
            self.context.clients.connect_if_missed(one)
        self.context.finish_iteration()
        for _ in range(round(RECONNECT_WAIT_MAX_S / RECONNECT_POLL_S)):
            if self.context.clients.connecting.isdisjoint(clients):
                break
            await asyncio.sleep(RECONNECT_POLL_S)

    async def _serve(self, name: str, origin: str) -> None:
        """Start serving a channel that has moved here from the Raft cluster `origin`.

        Delivery to its subscriptions resumes first. The client messages sent during the move are then processed.
        """
        context, transit = self.context, self.context.partition.transits[name]
        assert isinstance(transit, IncomingTransit)
        channel, live = context.store.state.channels[name], context.channels.open(name)
        is_ending = context.subscriptions.unapplied.is_ending
        await run_in_slices(context.engine.attach_channel(channel, live, is_ending), context.monotonic_ns)
        self._ack_sids.pop(name, None)
        context.note_messages(channel.channel_id)
        known = [context.store.state.subscriptions[number] for number in channel.subscription_ids]
        self._durables[name] = {
            one.ack_inbox.encode(): one for one in known if one.durable_name and not one.queue_group
        }
        context.finish_iteration()
        logger.info('Channel "%s" has arrived from group "%s" and is now served here', name, origin)

        async def notify_donor(verb: str) -> None:
            """Notify the channel's old owner that its move has reached the stage `verb` ("taken" or "end").

            A failure is ignored. If the old owner's leader has failed, the client messages that it had not yet
            forwarded get no reply.
            """
            with suppress(NoResponseError, RequestError):
                await context.request(origin, verb, channel=name, copy=channel.channel_id)

        await asyncio.gather(notify_donor("taken"), self._start_buffering(transit))
        await asyncio.sleep(PROPAGATION_S)
        await notify_donor("end")
        transit.open()
        context.finish_iteration()
        for _ in range(round(FORWARDING_MAX_S / DEDUPLICATION_S)):
            await asyncio.sleep(DEDUPLICATION_S)
            if not transit.awaits_direct:
                break
        self._durables.pop(name, None)
        context.end_transit(name, transit)

    async def _start_buffering(self, transit: IncomingTransit) -> None:
        """During a channel move, start buffering the messages that clients send here directly, once that is safe.

        Until then they are ignored, and only the copies that the channel's old owner forwards are used. It is not safe
        while direct messages arrive much later than those copies, because the old owner may already have stored some of
        them.
        """
        for _ in range(round(FORWARDING_MAX_S / PROPAGATION_S)):
            await asyncio.sleep(PROPAGATION_S)
            if not transit.is_slow():
                break
        transit.start_buffering()

    def _handle(self, name: str, client_message: ChannelRequest) -> None:
        """Process a client's request or ack for a channel that has just moved here from another Raft cluster.

        A durable subscription's ack is recorded even if its client closed before the ack arrived (B126).
        """
        context = self.context
        durable = self._durables.get(name, {}).get(client_message.reply) if client_message.kind == ACK else None
        if durable is None or client_message.reply in context.core.ack_subjects:
            context.serve(name, client_message)
            return
        with suppress(DecodeError):
            ack = Ack.FromString(client_message.payload)
            if ack.subject == name and durable.floor < ack.sequence <= durable.last_sent:
                acked = ((ack.sequence, ack.sequence),)
                context.batches.add(Progress(durable.subscription_id, last_sent=0, floor=0, acked=acked))

    def _drop(self, name: str) -> None:
        """Discard the partial copy of a channel, because the donor has cancelled the move or deleted the channel."""
        context = self.context
        context.partition.end_transit(name)
        context.partition.close_one(name, context.listener.unsubscribe)
        for sid in self._ack_sids.pop(name, {}).values():
            context.listener.unsubscribe(sid)
        context.channels.delete(name, lambda _result: None)

    # ---- messages

    async def _copy(self, name: str, origin: str, *, is_released: bool) -> None:
        """Copy a moving channel's messages from its old owner, the cluster group `origin`.

        If `is_released` (the old owner has stopped serving the channel), copy all of them. Otherwise stop when few are
        left.
        """
        caught_up_bytes = CAUGHT_UP_FRACTION * min(CHUNK_MAX_BYTES, self.context.core.max_payload // 2)
        answer = await self._read(name, origin)
        while answer != b"{}":
            if answer.startswith(b"{"):
                found, time_ns = json.loads(answer), self.context.store.state.channels[name].last_timestamp_ns
                if "first" in found:
                    await self._skip(name, found["first"], time_ns)
                else:
                    await self._mark_lost(name, found["lost"], time_ns)
                answer = await self._read(name, origin)
                continue
            messages = [answer]
            if answer.startswith((BLOCK_PREFIX, BLOCK_AFTER_GAP_PREFIX)):
                block.verify(answer[1:])
                messages = block.split(answer[1:])
            first, time_ns = sequence_of(messages[0]), timestamp_ns(messages[0])
            if answer.startswith(BLOCK_AFTER_GAP_PREFIX):
                await self._skip(name, first, time_ns)
            await self._mark_lost(name, first - 1, time_ns)
            if not is_released and len(answer) < caught_up_bytes:
                await self._add(name, messages)
                return
            if not is_released and (refusal := self.context.partition.gate.refusal):
                # The move can pause while the donor still serves the channel. After the release neither cluster
                # group serves it, so the rest is copied even while publishes are refused (O605).
                raise RequestError(refusal, field="channel", value=name)
            _, answer = await asyncio.gather(self._add(name, messages), self._read(name, origin, after=messages))

    async def _read(self, name: str, origin: str, after: Sequence[bytes] = ()) -> bytes:
        """Fetch the next messages of a channel that is moving here from its old owner, the Raft cluster `origin`.

        `after` holds messages that were already fetched but not yet stored, and reading continues after them.
        """
        first = sequence_of(after[-1]) if after else self.context.channels.by_name[name].seq
        return await self.context.request(origin, "read", channel=name, first=first + 1, to=self.context.group)

    async def _add(self, name: str, messages: list[bytes]) -> None:
        """Append `messages` unchanged to the local copy of the channel, and wait until they are applied."""
        context, live = self.context, self.context.channels.by_name[name]
        if context.batches.is_stopped:
            raise asyncio.CancelledError
        context.batches.append(live, messages)
        await context.commit(Expire(live.channel_id, 0))  # removes nothing; returns once the messages are applied

    async def _mark_lost(self, name: str, last: int, time_ns: int) -> None:
        """Append placeholders up to `last` for messages that the channel's old owner has lost, to keep sequences equal.

        A block holds either placeholders or real messages, so the placeholders are committed separately.
        """
        live = self.context.channels.by_name[name]
        while live.seq < last:
            await self._add(name, [lost(time_ns)] * min(last - live.seq, LOST_MAX))

    async def _skip(self, name: str, first: int, time_ns: int) -> None:
        """Advance the local copy to begin at sequence `first`, because limits removed the donor's earlier messages."""
        await self._mark_lost(name, first - 1, time_ns)
        channel = self.context.store.state.channels[name]
        for end in first_seq_steps(channel, first):
            await self.context.commit(Expire(channel.channel_id, end))

    # ---- subscriptions

    async def _fetch_subscriptions(self, name: str, origin: str) -> tuple[int, bytes]:
        """Fetch a moving channel's subscriptions. Return the number of IDs to reserve and their serialized form."""
        content, size, ids = b"", 1, 0
        while len(content) < size:
            found = json.loads(
                await self.context.request(
                    origin, "subscriptions", channel=name, offset=len(content), to=self.context.group
                )
            )
            content += b64decode(found["data"])
            if found["size"] < len(content) or not (found["data"] or found["size"] == 0):
                raise NoResponseError(
                    "the channel's old cluster group changed its leader while sending the subscriptions"
                )
            size, ids = found["size"], found["ids"]
        return ids, content

    def _listen_for_acks(self, name: str, subscriptions: bytes) -> None:
        """Subscribe to the ack inboxes of a moving channel's subscriptions, so that old and new owner both get acks.

        Inboxes that this cluster group created when it owned the channel earlier are already covered.
        """
        core, known = self.context.core, self._ack_sids.setdefault(name, {})
        own = f"{self.context.subscriptions.ack_inbox_prefix}."
        for inbox in channel_moves.ack_inboxes_of(subscriptions):
            if inbox not in known and not inbox.startswith(own):
                known[inbox] = sid = self.context.listener.listen(inbox, self.context.partition.acked)
                core.add_ack_sids([sid])
