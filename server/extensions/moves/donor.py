"""The donor's side of a channel move: the cluster group that owns the channel and gives it to another.

The recipient copies the messages while the donor keeps serving the channel, and then requests the channel's release.
From then on clients wait until the recipient has copied the rest and serves them. The donor deletes its data once the
recipient has everything. Offers and releases are recorded in the log, so a new leader resumes an unfinished move.
"""

import asyncio
import json
import logging
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from server.broker.requests.disconnects import SUBSCRIPTIONS_PER_REQUEST
from server.broker.requests.partition import ChannelRequest
from server.errors import RequestError
from server.extensions.moves.context import (
    FORWARDING_MAX_S,
    RETRY_S,
    ChannelNotOfferedError,
    Fields,
    MoveContext,
    NoResponseError,
)
from server.extensions.moves.transit import IncomingTransit, OutgoingTransit
from store.entries import block
from store.entries.operations import OfferChannel, ReleaseChannel
from store.errors import CorruptionError
from store.machine import channel_moves
from store.machine.state import Channel, Refusal, Result

logger = logging.getLogger(__name__)

CHUNK_MAX_BYTES: Final = 512 * 1024
"""Maximum size of the data in one reply to the recipient, in bytes. NATS `max_payload` may lower it."""

ELECTION_GRACE_S: Final = 5.0
"""Time for which a move tolerates no reply from the destination cluster group, in seconds.

That cluster group may be electing a leader.
"""

REFUSAL_TTL_S: Final = 1.0
"""Time for which the error of a failed move is kept for the operator's next poll, in seconds."""

CHUNK_MAX_COUNT: Final = 8192

BLOCK_PREFIX: Final = b"\0"
"""The first byte of a reply that carries a block (several encoded messages) to a moving channel's new owner.

A single large message is sent without a prefix or block, so that it fits into `max_payload`. Such a reply begins with
the message's sequence field.
"""

BLOCK_AFTER_GAP_PREFIX: Final = b"\1"
"""The first byte of a reply that copies messages of a moving channel to its recipient, when the first messages
requested were already removed by channel limits. It tells the recipient that the jump in sequences is intended."""


@dataclass(slots=True)
class Donor:
    """Moves channels from this Raft cluster to others that share its cluster ID. Exists only on the leader."""

    context: MoveContext
    _offers: dict[str, tuple[str, "asyncio.Task[None]"]] = field(default_factory=dict)
    """For each channel being moved away, the destination cluster group and the task that repeats the offer to it."""
    _progress: dict[str, Fields] = field(default_factory=dict)
    """For each offered channel, the copy progress or error that the recipient last reported."""
    _refusals: dict[tuple[str, str], str] = field(default_factory=dict)
    """The error of each failed move, keyed by channel and recipient, until it is reported or expires."""
    _cancelling: set[str] = field(default_factory=set)
    """Names of the channels whose move is cancelled, until the cancellation is applied."""
    _subscriptions: dict[str, tuple[int, bytes]] = field(default_factory=dict)
    """For each channel being moved away, the number of subscription IDs that the recipient must reserve, and the
    serialized subscriptions that it fetches in chunks."""
    _transit_timers: dict[str, asyncio.TimerHandle] = field(default_factory=dict)
    """For each channel that has moved away, a timer that stops forwarding client messages to the new owner.

    It is a fallback: normally the new owner sends an `end` request first, once it receives those messages directly.
    """

    def recover(self) -> Iterator[None]:
        """Resume the unfinished outgoing channel moves that the Raft log records, yielding after each channel."""
        state = self.context.store.state
        for name, recipient in tuple(state.homes.items()):
            if self._is_released(name) and name in state.channels and name not in state.arriving:
                self._begin_transit(name, recipient)
                self._begin(name, recipient, is_new=False)
            yield
        for name, recipient in tuple(state.offered.items()):
            self._begin(name, recipient, is_new=False)
            yield

    def stop(self) -> None:
        """Cancel all offer tasks and timers, because the leadership has ended."""
        for _, task in self._offers.values():
            task.cancel()
        for timer in self._transit_timers.values():
            timer.cancel()

    # ---- requests from the operator

    def offer(self, name: str, recipient: str) -> Fields:
        """Start moving a channel to the Raft cluster `recipient` if necessary, and return the move's status.

        Raises RequestError if the move has failed.
        """
        if (name, recipient) in self._refusals:
            raise RequestError(self._refusals.pop((name, recipient)), field="channel", value=name)
        if name not in self._offers:  # otherwise a move is already in progress
            self._begin(name, recipient, is_new=True)
        channel = self.context.store.state.channels[name]
        known = {"state": "moving", "first": channel.first_seq, "last": channel.last_seq}
        return known | self._progress.get(name, {})

    def cancel(self, name: str, done: Callable[[object], None]) -> None:
        """Cancel any move of the channel, and call `done` once the cancellation is in the log.

        Raises RequestError if it is too late to cancel.
        """
        channel = self.context.store.state.channels[name]
        has_just_arrived = isinstance(self.context.partition.transits.get(name), IncomingTransit)
        if self._is_released(name) or (name in self.context.channels.deleting and not has_just_arrived):
            raise RequestError("too late to cancel: the move is committed", field="channel", value=name)

        def cancelled(result: Result) -> None:
            self._cancelling.discard(name)
            done(result if isinstance(result, Refusal) else {"state": "here"})

        if name in self._offers:
            self._refuse(name, self._offers[name][0], "the move was cancelled")
            self._offers[name][1].cancel()
        elif name not in self.context.store.state.offered:
            done({"state": "here"})
            return
        self._cancelling.add(name)
        self.context.batches.add(OfferChannel(channel.channel_id, ""), cancelled)

    def _refuse(self, name: str, recipient: str, text: str) -> None:
        """Record why the move to `recipient` failed, for the operator who is polling its progress."""
        self._refusals[name, recipient] = text
        self.context.loop.call_later(REFUSAL_TTL_S, self._refusals.pop, (name, recipient), None)

    def _begin(self, name: str, recipient: str, *, is_new: bool) -> None:
        """Start the task that offers the channel. `is_new` is False when a move is resumed after a leader change."""
        task = self.context.loop.create_task(self._offer(name, recipient, is_new=is_new))
        self._offers[name] = (recipient, task)
        task.add_done_callback(partial(self._ended, name))

    def _ended(self, name: str, task: "asyncio.Task[None]") -> None:
        if name in self._offers and self._offers[name][1] is task:
            del self._offers[name]
            self._progress.pop(name, None)
        if not task.cancelled() and (error := task.exception()) is not None:
            logger.error("failed to move a channel to another cluster group", exc_info=error)

    async def _offer(self, name: str, recipient: str, *, is_new: bool) -> None:
        """Repeatedly ask the Raft cluster `recipient` to take over the channel, until the move is complete.

        This first waits for any earlier move or cancellation of the channel to finish. If the recipient refuses or does
        not respond, a new move (`is_new`) is abandoned unless it is already committed; a resumed one is retried.
        """
        context, state = self.context, self.context.store.state
        grace_ends_at = context.loop.time() + ELECTION_GRACE_S
        while (channel := state.channels.get(name)) is not None:
            if name in self._cancelling or (name in context.partition.transits and not self._is_released(name)):
                await asyncio.sleep(RETRY_S)
                continue
            if not self._is_released(name) and state.offered.get(name) != recipient:
                grace_ends_at = context.loop.time() + ELECTION_GRACE_S
                with suppress(RequestError):  # the channel is being deleted
                    await context.commit(OfferChannel(channel.channel_id, recipient))
            try:
                answer = await context.request(
                    recipient, "offer", channel=name, origin=context.group, first=channel.first_seq
                )
            except (NoResponseError, RequestError) as error:
                text = error.wire_text if isinstance(error, RequestError) else str(error)
                may_be_electing = isinstance(error, NoResponseError) and context.loop.time() < grace_ends_at
                if is_new and not may_be_electing and not self._is_released(name):
                    self._refuse(name, recipient, text)
                    context.batches.add(OfferChannel(channel.channel_id, ""))
                    return
                self._progress[name] = {"trouble": text}
            else:
                found, is_new = json.loads(answer), False
                if found.pop("state") == "copying":
                    self._progress[name] = found
                elif self._taken(name, found["copy"]):
                    return
            await asyncio.sleep(RETRY_S)

    # ---- requests from the recipient

    def read(self, request: Fields) -> bytes:
        """Return the messages from sequence `first` on, or from the oldest message that limits have left.

        The reply is a prefixed block, a single large message, or JSON: `{}` if there is nothing more, `first` if the
        recipient must skip to that sequence, or `lost` if the messages up to that sequence are lost to corruption.
        """
        channel, wanted = self._channel(request), request["first"]
        first = max(wanted, channel.first_seq)
        no_messages = b"{}" if first == wanted else json.dumps({"first": first}).encode()
        if first > channel.deliverable_seq:
            return no_messages
        store, max_payload = self.context.store, self.context.core.max_payload
        max_bytes = min(CHUNK_MAX_BYTES, max_payload // 2)
        try:
            found_at, messages = store.read_messages(channel, first, CHUNK_MAX_COUNT, max_bytes)
        except CorruptionError as error:
            raise RequestError(str(error), field="channel", value=channel.name) from error
        messages = messages[: max(channel.deliverable_seq + 1 - found_at, 0)]
        if not messages:
            return json.dumps({"lost": channel.deliverable_seq}).encode()
        if len(messages[0]) > max_bytes:
            return messages[0] if first == wanted else no_messages
        return (BLOCK_PREFIX if first == wanted else BLOCK_AFTER_GAP_PREFIX) + block.encode(messages)

    def subscriptions(self, request: Fields) -> bytes:
        """Reply to a moving channel's recipient with the next chunk of the channel's serialized subscriptions.

        A request for offset 0 serializes them, and later chunks are cut from that same copy.
        """
        channel, offset = self._channel(request), request["offset"]
        if not offset:
            self._subscriptions[channel.name] = channel_moves.encode(self.context.store.state, channel)
        ids, content = self._subscriptions.get(channel.name, (0, b""))
        chunk = content[offset : offset + min(CHUNK_MAX_BYTES, self.context.core.max_payload // 2)]
        return json.dumps({"ids": ids, "size": len(content), "data": b64encode(chunk).decode()}).encode()

    def release(self, request: Fields, reply: bytes) -> None:
        """Handle the recipient's request to take over a moving channel: stop serving it, and log the new owner.

        The request field `to` names the Raft cluster that becomes the owner. The reply is sent once that Raft log entry
        is applied. A repeated request gets the same reply.
        """
        context, name, recipient = self.context, request["channel"], request["to"]

        def released(result: Result) -> None:
            self._listen_for_acks(name)  # again, for subscriptions that were still being created
            answer = {"error": result.text} if isinstance(result, Refusal) else {}
            context.outbox.send(reply, json.dumps(answer).encode())

        if context.store.state.homes.get(name) == recipient:
            transit = context.partition.transits.get(name)
            if isinstance(transit, OutgoingTransit):
                transit.copy = request["copy"]
            released(None)
            return
        channel = self._channel(request)
        if name in context.channels.deleting:
            return  # an earlier request's reply is pending, or the channel is being deleted
        context.channels.close(name)
        self._begin_transit(name, recipient, request["copy"])
        for progress in context.engine.detach_channel(channel):
            context.batches.add(progress)
        context.batches.add(ReleaseChannel(channel.channel_id, recipient), released)

    def taken(self, request: Fields) -> bytes:
        """Handle the notice from a moved channel's new owner that it now serves the channel.

        Client messages buffered during the move are forwarded to it, and the local channel is deleted. Raises
        RequestError if the notice refers to an earlier move.
        """
        name = request["channel"]
        if not self._taken(name, request["copy"]):
            raise RequestError("it moves again", field="channel", value=name)
        return b"{}"

    def end(self, request: Fields) -> bytes:
        """Stop forwarding a moved channel's client messages, at the request of its new owner.

        The reply is sent after all forwarded messages.
        """
        name = request["channel"]
        transit = self.context.partition.transits.get(name)
        if isinstance(transit, OutgoingTransit) and transit.copy in (0, request["copy"]):
            self._taken(name, request["copy"])  # in case the "taken" request was lost
            self._end_transit(name, transit)
        return b"{}"

    # ---- internal steps

    def _is_released(self, name: str) -> bool:
        """Return whether the log assigns the channel to another cluster group, which may not serve it yet."""
        return self.context.store.state.homes.get(name, self.context.group) != self.context.group

    def _channel(self, request: Fields) -> Channel:
        state, name = self.context.store.state, request["channel"]
        channel = state.channels.get(name)
        is_recipient = request["to"] in (state.offered.get(name), state.homes.get(name))
        if channel is None or name in state.arriving or name in self._cancelling or not is_recipient:
            raise ChannelNotOfferedError(
                f'group "{self.context.group}" offers no channel "{name}"', field="channel", value=name
            )
        return channel

    def _begin_transit(self, name: str, recipient: str, copy: int = 0) -> None:
        context = self.context

        def forward(client_message: ChannelRequest) -> None:
            reply = client_message.reply
            context.outbox.send(
                context.subject(recipient, f"passed.{client_message.kind}.{name}"), client_message.payload, reply
            )

        context.partition.begin_transit(name, OutgoingTransit(forward, copy=copy))
        self._listen_for_acks(name)

    def _listen_for_acks(self, name: str) -> None:
        """Start forwarding the acks of a moving channel's subscribers to the channel's new owner.

        The new owner may not have subscribed to their ack subjects yet, so the acks would otherwise be lost.
        """
        state, transit = self.context.store.state, self.context.partition.transits.get(name)
        if isinstance(transit, OutgoingTransit) and name in state.channels:
            known = [state.subscriptions[number] for number in state.channels[name].subscription_ids]
            transit.ack_inboxes = [one.ack_inbox.encode() for one in known if one.is_online]
            self.context.core.forward_acks(transit.ack_inboxes, name)

    def _taken(self, name: str, copy: int) -> bool:
        """Forward the buffered client messages and delete the local channel, now that its new owner serves it.

        Returns False, and does nothing, if `copy` (the channel's ID at the new owner) belongs to an earlier move.
        """
        context, state = self.context, self.context.store.state
        channel, transit = state.channels.get(name), context.partition.transits.get(name)
        if channel is None or not isinstance(transit, OutgoingTransit) or transit.is_open:
            return True
        if not self._is_released(name) or transit.copy not in (0, copy):
            return False
        transit.copy = copy
        transit.open()
        self._subscriptions.pop(name, None)
        logger.info('Channel "%s" has moved to group "%s"', name, state.homes[name])
        cost = 1 + (len(channel.subscription_ids) + channel.offline_groups) // SUBSCRIPTIONS_PER_REQUEST
        context.channels.delete(name, lambda _result: None, cost=cost)
        # Stop forwarding eventually, even if the recipient never sends "end".
        self._transit_timers[name] = context.loop.call_later(2 * FORWARDING_MAX_S, self._end_transit, name, transit)
        return True

    def _end_transit(self, name: str, transit: OutgoingTransit) -> None:
        if self.context.partition.transits.get(name) is transit:
            if name in self._transit_timers:
                self._transit_timers.pop(name).cancel()
            self.context.core.stop_forwarding_acks(transit.ack_inboxes)
            self.context.partition.close_one(name, self.context.listener.unsubscribe)
        self.context.end_transit(name, transit)
