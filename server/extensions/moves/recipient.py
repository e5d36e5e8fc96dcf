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
from server.broker.requests.partition import ChannelRequest
from server.broker.retention.removal_steps import first_seq_steps
from server.errors import NatsUnavailableError, RequestError
from server.extensions.moves.donor import BLOCK_AFTER_GAP_PREFIX, BLOCK_PREFIX, CHUNK_MAX_BYTES
from server.extensions.moves.side import (
    FORWARDING_MAX_S,
    PROPAGATION_S,
    RESTART_S,
    RETRY_S,
    ChannelNotOfferedError,
    Fields,
    NoResponseError,
    Side,
    raise_if_refused,
)
from server.extensions.moves.transit import IncomingTransit
from server.nats.message import Message
from server.protocol.stan_pb2 import Ack
from store.entries import block
from store.entries.message import lost, timestamp_ns
from store.entries.message import seq as sequence_of
from store.entries.operations import Expire, Progress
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
class Recipient(Side):
    """Takes over channels that are moved to this Raft cluster (cluster group) from another, while this node leads."""

    _moving: set[str] = field(default_factory=set)
    """The names of the channels for which a task is running."""
    _errors: dict[str, str] = field(default_factory=dict)
    _durables: dict[str, dict[bytes, Subscription]] = field(default_factory=dict)
    """The non-queue durable subscriptions of each channel that has just moved here from another Raft cluster.

    They are keyed by channel name, and then by the ack inbox that they had on arrival. This allows an ack sent during
    the move to be recorded even if its client has closed in the meantime.
    """

    def recover(self) -> Iterator[None]:
        """Resume the incoming moves that the log records as unfinished, yielding after each channel."""
        for name, origin in tuple(self.state.arriving.items()):
            self._begin(name, origin)
            yield

    # ---- requests from the donor

    def offered(self, request: Fields, reply: bytes) -> None:
        """Handle another cluster group's offer to move a channel here: start copying if needed, and report progress."""
        state, name, origin = self.state, request["channel"], request["origin"]

        def answer(result: Result = None) -> None:
            found: Fields = {"error": result.text} if isinstance(result, Refusal) else {"state": "copying"}
            if name in state.channels:
                found["copied"] = state.channels[name].last_seq
            if name in self._errors:
                found["trouble"] = self._errors[name]
            self.port.send(reply, json.dumps(found).encode())

        def received(result: Result) -> None:
            if not isinstance(result, Refusal):
                self._begin(name, origin)
            answer(result)

        if name in state.arriving or self.transfer.is_frozen(name):
            answer()
        elif state.homes.get(name) == self.group:
            copy = state.channels[name].channel_id if name in state.channels else 0
            self.port.send(reply, json.dumps({"state": "taken", "copy": copy}).encode())
        elif self.transfer.exists(name):
            raise RequestError(f'group "{self.group}" has an old channel "{name}"', field="channel", value=name)
        elif name not in self._moving:
            self.port.require_settings(name, request.get("settings", ()))
            self._claim_level(name, request.get("required_level", 0))
            self.transfer.create(name, request["first"], origin, received)

    def _claim_level(self, name: str, level: int) -> None:
        """Raise RequestError unless this cluster group can use the feature level that the offered channel needs."""
        if refusal := self.port.claim_level(level):
            raise RequestError(f'group "{self.group}" cannot receive "{name}": {refusal}', field="channel", value=name)

    def forwarded(self, kind: str, name: str, message: Message) -> None:
        """Accept a client message forwarded by a channel's old owner. Ignore it unless the channel is moving here."""
        transit = self.transfer.diversions.get(name)
        if isinstance(transit, IncomingTransit):
            transit.take_forwarded(ChannelRequest(kind, message.reply, message.payload))

    # ---- the stages of a move

    def _begin(self, name: str, origin: str) -> None:
        if name not in self._moving:  # otherwise the channel was offered again before `recover` reached it
            self._moving.add(name)
            label = f'Moving channel "{name}" from group "{origin}"'
            self.port.shell.start(partial(self._receive, name, origin), label, retry_s=RESTART_S)

    async def _receive(self, name: str, origin: str) -> None:
        while name in self.state.arriving:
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
        if self.state.homes.get(name) == self.group:
            # Serving cannot be repeated, because it hands the subscriptions and the buffered requests to the broker.
            self.port.shell.start(partial(self._serve, name, origin), f'Serving channel "{name}"', retry_s=None)
        else:
            self._moving.discard(name)

    async def _try_receive(self, name: str, origin: str) -> None:
        await self._copy(name, origin, is_released=False)
        self.transfer.listen_for_publishes(name)
        self.transfer.divert(name, IncomingTransit(partial(self._handle, name), self.now))
        await self.port.barrier()
        # Let the subscription reach all NATS servers: every message sent after the release must also arrive here.
        await asyncio.sleep(PROPAGATION_S)
        await self._copy(name, origin, is_released=False)
        copy = self.state.channels[name].channel_id
        known = {one.client_id: one.conn_id for one in self.state.clients.values()}
        await self.request(origin, "release", channel=name, to=self.group, copy=copy)
        await self._copy(name, origin, is_released=True)
        ids, content = await self._fetch_subscriptions(name, origin)
        self.transfer.listen_for_acks(name, content)
        for operation in channel_moves.restoring_operations(self.state.channels[name], content):
            raise_if_refused(await self.port.commit(operation))
        await self._await_reconnects(channel_moves.clients_of(content))
        raise_if_refused(await self.port.shell.wait(partial(self.transfer.adopt, name, ids, content, known)))

    async def _await_reconnects(self, clients: Sequence[str]) -> None:
        """Wait until any of `clients` that are reconnecting have been registered.

        Otherwise a client's old registration would receive the subscriptions that arrive with the channel, and they
        would be closed when that registration is replaced.
        """
        self.transfer.register_missed(clients)
        for _ in range(round(RECONNECT_WAIT_MAX_S / RECONNECT_POLL_S)):
            if not self.transfer.is_connecting(clients):
                break
            await asyncio.sleep(RECONNECT_POLL_S)

    async def _serve(self, name: str, origin: str) -> None:
        """Start serving a channel that has moved here from the Raft cluster `origin`.

        Delivery to its subscriptions resumes first. The client messages sent during the move are then processed.
        """
        shell, channel, transit = self.port.shell, self.state.channels[name], self.transfer.diversions[name]
        assert isinstance(transit, IncomingTransit)
        await shell.run_in_slices(self.transfer.unfreeze(channel))
        known = filter(None, map(self.state.subscriptions.get, channel.subscription_ids))
        self._durables[name] = {
            one.ack_inbox.encode(): one for one in known if one.durable_name and not one.queue_group
        }
        logger.info('Channel "%s" has arrived from group "%s" and is now served here', name, origin)

        async def notify_donor(verb: str) -> None:
            """Notify the channel's old owner that its move has reached the stage `verb` ("taken" or "end").

            A failure is ignored. If the old owner's leader has failed, the client messages that it had not yet
            forwarded get no reply.
            """
            with suppress(NoResponseError, RequestError):
                await self.request(origin, verb, channel=name, copy=channel.channel_id)

        is_buffering = asyncio.Event()
        shell.start(partial(self._start_buffering, transit, is_buffering), f'Serving channel "{name}"', retry_s=None)
        await notify_donor("taken")
        await is_buffering.wait()
        await asyncio.sleep(PROPAGATION_S)
        await notify_donor("end")
        transit.open()
        for _ in range(round(FORWARDING_MAX_S / DEDUPLICATION_S)):
            await asyncio.sleep(DEDUPLICATION_S)
            if not transit.awaits_direct:
                break
        self._durables.pop(name, None)
        self._moving.discard(name)
        if self.transfer.diversions.get(name) is transit:
            self.transfer.divert(name, None)

    async def _start_buffering(self, transit: IncomingTransit, is_buffering: asyncio.Event) -> None:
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
        is_buffering.set()

    def _handle(self, name: str, client_message: ChannelRequest) -> None:
        """Process a client's request or ack for a channel that has just moved here from another Raft cluster.

        A durable subscription's ack is recorded even if its client closed before the ack arrived (B126).
        """
        if self.transfer.serve(name, client_message):
            return
        if (durable := self._durables.get(name, {}).get(client_message.reply)) is None:
            return
        with suppress(DecodeError):
            ack = Ack.FromString(client_message.payload)
            if ack.subject == name and durable.floor < ack.sequence <= durable.last_sent:
                acked = ((ack.sequence, ack.sequence),)
                self.port.propose(Progress(durable.subscription_id, last_sent=0, floor=0, acked=acked))

    def _drop(self, name: str) -> None:
        """Discard the partial copy of a channel, because the donor has cancelled the move or deleted the channel."""
        self._moving.discard(name)
        self.transfer.stop_listening(name)
        self.transfer.discard(self.state.channels[name])

    # ---- messages

    async def _copy(self, name: str, origin: str, *, is_released: bool) -> None:
        """Copy a moving channel's messages from its old owner, the cluster group `origin`.

        If `is_released` (the old owner has stopped serving the channel), copy all of them. Otherwise stop when few are
        left.
        """
        caught_up_bytes = CAUGHT_UP_FRACTION * min(CHUNK_MAX_BYTES, self.port.max_payload // 2)
        answer = await self._read(name, origin)
        while answer != b"{}":
            if answer.startswith(b"{"):
                found, time_ns = json.loads(answer), self.state.channels[name].last_timestamp_ns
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
                await self._add(name, messages).wait()
                return
            if not is_released and (refusal := self.transfer.refusal):
                # The move can pause while the donor still serves the channel. After the release neither cluster
                # group serves it, so the rest is copied even while publishes are refused (O605).
                raise RequestError(refusal, field="channel", value=name)
            is_applied = self._add(name, messages)
            answer = await self._read(name, origin)
            await is_applied.wait()

    async def _read(self, name: str, origin: str) -> bytes:
        """Fetch the next messages of a channel that is moving here from its old owner, the Raft cluster `origin`."""
        return await self.request(origin, "read", channel=name, first=self.transfer.last_seq(name) + 1, to=self.group)

    def _add(self, name: str, messages: list[bytes]) -> asyncio.Event:
        """Append `messages` unchanged to the local copy of the channel. The event is set once they are applied."""
        if self.port.has_ended:
            raise asyncio.CancelledError
        is_applied, channel_id = asyncio.Event(), self.state.channels[name].channel_id
        self.transfer.append(name, messages)
        self.port.propose(Expire(channel_id, 0), lambda _result: is_applied.set())  # removes nothing
        return is_applied

    async def _mark_lost(self, name: str, last: int, time_ns: int) -> None:
        """Append placeholders up to `last` for messages that the channel's old owner has lost, to keep sequences equal.

        A block holds either placeholders or real messages, so the placeholders are committed separately.
        """
        while (missing := last - self.transfer.last_seq(name)) > 0:
            await self._add(name, [lost(time_ns)] * min(missing, LOST_MAX)).wait()

    async def _skip(self, name: str, first: int, time_ns: int) -> None:
        """Advance the local copy to begin at sequence `first`, because limits removed the donor's earlier messages."""
        await self._mark_lost(name, first - 1, time_ns)
        channel = self.state.channels[name]
        for end in first_seq_steps(channel, first):
            raise_if_refused(await self.port.commit(Expire(channel.channel_id, end)))

    # ---- subscriptions

    async def _fetch_subscriptions(self, name: str, origin: str) -> tuple[int, bytes]:
        """Fetch a moving channel's subscriptions. Return the number of IDs to reserve and their serialized form."""
        content, size, ids = b"", 1, 0
        while len(content) < size:
            found = json.loads(
                await self.request(origin, "subscriptions", channel=name, offset=len(content), to=self.group)
            )
            content += b64decode(found["data"])
            if found["size"] < len(content) or not (found["data"] or found["size"] == 0):
                raise NoResponseError(
                    "the channel's old cluster group changed its leader while sending the subscriptions"
                )
            size, ids = found["size"], found["ids"]
        channel = self.state.channels[name]
        if found.get("first", 0) > channel.first_seq:  # the donor has removed messages that were already copied
            await self._skip(name, found["first"], channel.last_timestamp_ns)
        return ids, content
