"""The guarantees that hold for the clients of a leader under any fault, limit or change by an operator.

Unlike `tests.fuzz.history`, these checks predict no response, so they need not know which requests took effect. They
take the identity of each subscription from the store.
"""

import json
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from server.protocol import responses
from server.protocol import stan_pb2 as pb
from store.machine.state import Subscription
from tests.fuzz.history import Sent, error_in
from tests.support.leader.harness import Frame, Leader

KNOWN_ERRORS: Final = {"", *(text for text in vars(responses).values() if isinstance(text, str))}

Key = tuple[bool, int]
"""The owner of a delivery position: whether it is a queue group, and its ID."""


class Promises:
    """Checks each message of the server when it is sent, and the server's state at the end."""

    def __init__(self, leader: Leader) -> None:
        self._leader = leader
        self.seen: dict[Key, set[int]] = defaultdict(set)
        """The sequences that each subscription or queue group has received."""
        self.keys: dict[str, Key] = {}
        """The owner of each inbox that has been online."""
        self._unanswered: dict[str, Sent] = {}
        """The requests without a response, by guid or reply subject."""
        self._excused: set[str] = set()
        """The requests whose response a fault may have dropped."""
        self._ended: set[str] = set()
        self._newest: dict[Key, int] = defaultdict(int)
        self._current: dict[Key | str, set[int]] = defaultdict(set)
        """The sequences that each queue group, or the inbox of a plain subscription, received in this leadership."""
        self._acked: dict[Key | str, set[int]] = defaultdict(set)
        self._accepted: set[tuple[str, bytes]] = set()
        self._refused: set[tuple[str, bytes]] = set()

    def online(self) -> list[Subscription]:
        return [one for one in self._leader.store.state.subscriptions.values() if one.is_online]

    def note_subscriptions(self) -> None:
        """Record the owners of the inboxes after an entry, since the next entry may remove them."""
        self.keys |= {one.inbox: _key(one) for one in self.online()}

    def excuse_responses(self) -> None:
        """Allow the requests that have arrived so far to stay without a response."""
        self._excused |= self._unanswered.keys()

    def leadership_ended(self) -> None:
        """Forget the acks, because the next leader knows only those that were replicated."""
        self._current.clear()
        self._acked.clear()

    def arrived(self, sent: Sent) -> None:
        if sent.verb != "ack":
            self._unanswered[sent.guid or sent.reply] = sent

    def effective_acks(self, read: Iterable[Sent]) -> list[Sent]:
        """Return the acks that must count. Those after a request may belong to a subscription that it ends (B252)."""
        online = {one.inbox for one in self.online() if one.ack_inbox.encode() in self._leader.parser.ack_subjects}
        acks = []
        for sent in read:
            if sent.verb not in ("ack", "publish"):
                break
            if sent.inbox in online and sent.seq in self._current[self._receiver(sent.inbox)]:
                acks.append(sent)
        return acks

    def acknowledged(self, acks: Iterable[Sent]) -> None:
        for sent in acks:
            self._acked[self._receiver(sent.inbox)].add(sent.seq)

    def _receiver(self, inbox: str) -> Key | str:
        is_group, _ = key = self.keys[inbox]
        return key if is_group else inbox

    # ---- messages of the server

    def answered(self, frame: Frame) -> tuple[Sent, str]:
        """Check a response, and return its request and its error."""
        name = pb.PubAck.FromString(frame.payload).guid if frame.subject == "acks" else frame.subject
        assert name in self._unanswered, ("B32, B98: one response to each request", frame)
        sent = self._unanswered.pop(name)
        if sent.verb == "change":
            return sent, json.loads(frame.payload).get("error", "")
        error = error_in(sent.verb, frame.payload)
        assert error in KNOWN_ERRORS, (sent, error)
        if sent.verb in ("unsub", "subclose") and not error:
            self._ended.add(sent.inbox)
        elif sent.verb == "publish" and error != responses.OUTCOME_UNKNOWN:
            (self._refused if error else self._accepted).add((sent.channel, sent.data))
        return sent, error

    def delivered(self, inbox: str, message: pb.MsgProto) -> None:
        key, seq = self.keys[inbox], message.sequence
        assert inbox not in self._ended, "B239: nothing after the end"
        assert message.redelivered == (message.redeliveryCount > 0), "B272"
        assert seq not in self._acked[self._receiver(inbox)], ("B286: acked messages do not come again", inbox, seq)
        if not message.redelivered:
            assert seq not in self.seen[key], ("B243, B420: a duplicate is flagged", inbox, seq)
            assert seq > self._newest[key], ("B230: in order", inbox, seq)
            self._newest[key] = seq
        self.seen[key].add(seq)
        self._current[self._receiver(inbox)].add(seq)

    # ---- the end

    def check_at_rest(self, stored: set[tuple[str, bytes]], *, keeps_messages: bool) -> None:
        """Check the server after all faults have ended and every delivery was acked.

        `stored` has the channel and data of each message in the store.
        """
        assert [sent for name, sent in self._unanswered.items() if name not in self._excused] == [], "no response"
        assert not stored & self._refused, "B400: a refused message is not stored"
        assert not keeps_messages or self._accepted <= stored, "R1: an acknowledged message is stored"
        state = self._leader.store.state
        for one in self.online():
            channel, seen = state.channels_by_id[one.channel_id], self.seen[_key(one)]
            start = max(channel.first_seq, min(seen, default=channel.last_seq + 1))
            assert set(range(start, channel.last_seq + 1)) <= seen, ("B416: everything came", one)
            assert one.floor == one.last_sent, one
        for group in state.groups.values():
            if group.members:
                last_seq = state.channels_by_id[group.channel_id].last_seq
                assert (group.holders.held(), group.holders.last) == ([], last_seq), group
        self._check_no_stale_state()

    def _check_no_stale_state(self) -> None:
        """Check that the leader's own state matches the replicated state."""
        leader, online = self._leader, self.online()
        state, parts, statistics = leader.store.state, leader.leadership.components, leader.delivery()
        assert (leader.loop.errors, leader.fatal, parts.watchdog.found) == ([], [], 0)
        assert (statistics.subscriptions, statistics.waiting, statistics.stalled) == (len(online), 0, 0)
        assert set(leader.parser.ack_subjects) == {one.ack_inbox.encode() for one in online}
        assert set(parts.delivery.dispatchers) == {_key(one)[1] for one in online}
        assert {name: one.channel_id for name, one in parts.channels.by_name.items()} == {
            name: one.channel_id for name, one in state.channels.items()
        }
        assert parts.channels.frozen == set()
        unapplied = parts.unapplied
        assert (unapplied._registering, unapplied._by_key, unapplied._ending, unapplied._closing) == ({}, {}, {}, set())
        assert sorted(state.clients) == sorted(parts.disconnects.heartbeats.sessions)


def _key(subscription: Subscription) -> Key:
    return bool(subscription.queue_group), subscription.group_id or subscription.subscription_id
