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
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from server.broker.requests.partition import ChannelRequest
from server.broker.shell import Cancellable
from server.errors import RequestError
from server.extensions.moves.side import (
    FORWARDING_MAX_S,
    RESTART_S,
    RETRY_S,
    ChannelNotOfferedError,
    Fields,
    NoResponseError,
    Side,
)
from server.extensions.moves.transit import IncomingTransit, OutgoingTransit
from store.entries import block
from store.entries.operations import OfferChannel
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
class Donor(Side):
    """Moves channels from this Raft cluster to others that share its cluster ID. Exists only on the leader."""

    _offers: dict[str, tuple[str, Cancellable]] = field(default_factory=dict)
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

    def recover(self) -> Iterator[None]:
        """Resume the unfinished outgoing channel moves that the Raft log records, yielding after each channel."""
        state = self.state
        for name, recipient in tuple(state.homes.items()):
            if self._is_released(name) and name in state.channels and name not in state.arriving:
                self._begin_transit(name, recipient)
                self._begin(name, recipient, is_new=False)
            yield
        for name, recipient in tuple(state.offered.items()):
            self._begin(name, recipient, is_new=False)
            yield

    # ---- requests from the operator

    def offer(self, name: str, recipient: str) -> Fields:
        """Start moving a channel to the Raft cluster `recipient` if necessary, and return the move's status.

        Raises RequestError if the move has failed.
        """
        if (name, recipient) in self._refusals:
            raise RequestError(self._refusals.pop((name, recipient)), field="channel", value=name)
        channel, feed = self.state.channels[name], self.port.feeds.get(name)
        if feed is not None and feed.position_key not in channel.extension_state:
            text = f"{feed.setting} has not stored its position with the channel yet: upgrade all nodes, and let it run"
            raise RequestError(text, field="channel", value=name)
        self._begin(name, recipient, is_new=True)
        known = {"state": "moving", "first": channel.first_seq, "last": channel.last_seq}
        return known | self._progress.get(name, {})

    def cancel(self, name: str, done: Callable[[object], None]) -> None:
        """Cancel any move of the channel, and call `done` once the cancellation is in the log.

        Raises RequestError if it is too late to cancel.
        """
        channel = self.state.channels[name]
        has_just_arrived = isinstance(self.transfer.diversions.get(name), IncomingTransit)
        if self._is_released(name) or (self.transfer.is_frozen(name) and not has_just_arrived):
            raise RequestError("too late to cancel: the move is committed", field="channel", value=name)

        def cancelled(result: Result) -> None:
            self._cancelling.discard(name)
            done(result if isinstance(result, Refusal) else {"state": "here"})

        if name in self._offers:
            recipient, task = self._offers.pop(name)
            task.cancel()
            self._progress.pop(name, None)
            self._refuse(name, recipient, "the move was cancelled")
        elif name not in self.state.offered:
            done({"state": "here"})
            return
        self._cancelling.add(name)
        self.port.propose(OfferChannel(channel.channel_id, ""), cancelled)

    def _refuse(self, name: str, recipient: str, text: str) -> None:
        """Record why the move to `recipient` failed, for the operator who is polling its progress."""
        self._refusals[name, recipient] = text
        self.port.shell.call_later(REFUSAL_TTL_S, partial(self._refusals.pop, (name, recipient), None))

    def _begin(self, name: str, recipient: str, *, is_new: bool) -> None:
        """Start the task that offers the channel, unless it runs. `is_new` is False for a resumed move."""

        async def offer() -> None:
            await self._offer(name, recipient, is_new=is_new)
            self._offers.pop(name, None)
            self._progress.pop(name, None)

        if name not in self._offers:
            task = self.port.shell.start(offer, f'Moving channel "{name}" to group "{recipient}"', retry_s=RESTART_S)
            self._offers[name] = (recipient, task)

    async def _offer(self, name: str, recipient: str, *, is_new: bool) -> None:
        """Repeatedly ask the Raft cluster `recipient` to take over the channel, until the move is complete.

        This first waits for any earlier move or cancellation of the channel to finish. If the recipient refuses or does
        not respond, a new move (`is_new`) is abandoned unless it is already committed; a resumed one is retried.
        """
        state = self.state
        grace_ends_at = self.now() + ELECTION_GRACE_S
        while (channel := state.channels.get(name)) is not None:
            if name in self._cancelling or (name in self.transfer.diversions and not self._is_released(name)):
                await asyncio.sleep(RETRY_S)
                continue
            if not self._is_released(name) and state.offered.get(name) != recipient:
                grace_ends_at = self.now() + ELECTION_GRACE_S
                await self.port.commit(OfferChannel(channel.channel_id, recipient))  # refused if it is being deleted
            try:
                level = channel_moves.required_level(channel)
                answer = await self.request(
                    recipient, "offer", channel=name, origin=self.group, first=channel.first_seq, required_level=level,
                    settings=self.port.required_settings(name),
                )  # fmt: skip
            except (NoResponseError, RequestError) as error:
                text = error.wire_text if isinstance(error, RequestError) else str(error)
                may_be_electing = isinstance(error, NoResponseError) and self.now() < grace_ends_at
                if is_new and not may_be_electing and not self._is_released(name):
                    self._refuse(name, recipient, text)
                    self.port.propose(OfferChannel(channel.channel_id, ""))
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
        store, max_payload = self.port.store, self.port.max_payload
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
            self._subscriptions[channel.name] = self.transfer.encode(channel)
        ids, content = self._subscriptions.get(channel.name, (0, b""))
        chunk = content[offset : offset + min(CHUNK_MAX_BYTES, self.port.max_payload // 2)]
        data = b64encode(chunk).decode()
        return json.dumps({"ids": ids, "size": len(content), "data": data, "first": channel.first_seq}).encode()

    def release(self, request: Fields, reply: bytes) -> None:
        """Handle the recipient's request to take over a moving channel: stop serving it, and log the new owner.

        The request field `to` names the Raft cluster that becomes the owner. The reply is sent once that Raft log entry
        is applied. A repeated request gets the same reply.
        """
        name, recipient = request["channel"], request["to"]

        def released(result: Result) -> None:
            self._listen_for_acks(name)  # again, for subscriptions that were still being created
            answer = {"error": result.text} if isinstance(result, Refusal) else {}
            self.port.send(reply, json.dumps(answer).encode())

        if self.state.homes.get(name) == recipient:
            transit = self.transfer.diversions.get(name)
            if isinstance(transit, OutgoingTransit):
                transit.copy = request["copy"]
            released(None)
            return
        channel = self._channel(request)
        if self.transfer.is_frozen(name):
            return  # an earlier request's reply is pending, or the channel is being deleted
        self._begin_transit(name, recipient, request["copy"])
        self.transfer.release(channel, recipient, released)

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
        transit = self.transfer.diversions.get(name)
        if isinstance(transit, OutgoingTransit) and transit.copy in (0, request["copy"]):
            self._taken(name, request["copy"])  # in case the "taken" request was lost
            self._end_transit(name, transit)
        return b"{}"

    # ---- internal steps

    def _is_released(self, name: str) -> bool:
        """Return whether the log assigns the channel to another cluster group, which may not serve it yet."""
        return self.state.homes.get(name, self.group) != self.group

    def _channel(self, request: Fields) -> Channel:
        state, name = self.state, request["channel"]
        channel = state.channels.get(name)
        is_recipient = request["to"] in (state.offered.get(name), state.homes.get(name))
        if channel is None or name in state.arriving or name in self._cancelling or not is_recipient:
            raise ChannelNotOfferedError(
                f'group "{self.group}" offers no channel "{name}"', field="channel", value=name
            )
        if request.get("level", 0) < (level := channel_moves.required_level(channel)):
            text = f'channel "{name}" needs feature level {level}: upgrade group "{request["to"]}"'
            raise RequestError(text, field="channel", value=name)
        return channel

    def _begin_transit(self, name: str, recipient: str, copy: int = 0) -> None:
        def forward(request: ChannelRequest) -> None:
            self.port.send(self.subject(recipient, f"passed.{request.kind}.{name}"), request.payload, request.reply)

        self.transfer.divert(name, OutgoingTransit(forward, copy=copy))
        self._listen_for_acks(name)

    def _listen_for_acks(self, name: str) -> None:
        """Start forwarding the acks of a moving channel's subscribers to the channel's new owner.

        The new owner may not have subscribed to their ack subjects yet, so the acks would otherwise be lost.
        """
        if isinstance(self.transfer.diversions.get(name), OutgoingTransit) and name in self.state.channels:
            self.transfer.divert_acks(self.state.channels[name])

    def _taken(self, name: str, copy: int) -> bool:
        """Forward the buffered client messages and delete the local channel, now that its new owner serves it.

        Returns False, and does nothing, if `copy` (the channel's ID at the new owner) belongs to an earlier move.
        """
        state = self.state
        channel, transit = state.channels.get(name), self.transfer.diversions.get(name)
        if channel is None or not isinstance(transit, OutgoingTransit) or transit.is_open:
            return True
        if not self._is_released(name) or transit.copy not in (0, copy):
            return False
        transit.copy = copy
        transit.open()
        self._subscriptions.pop(name, None)
        logger.info('Channel "%s" has moved to group "%s"', name, state.homes[name])
        self.transfer.discard(channel)
        # Stop forwarding eventually, even if the recipient never sends "end".
        self.port.shell.call_later(2 * FORWARDING_MAX_S, partial(self._end_transit, name, transit))
        return True

    def _end_transit(self, name: str, transit: OutgoingTransit) -> None:
        if self.transfer.diversions.get(name) is transit:
            self.transfer.stop_listening(name)
