"""Keeps the reference model in step with the real core by passing it every event of the core."""

from collections import Counter
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pytest

from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.protocol import stan_pb2 as pb
from tests.model import retention
from tests.model.core import Core, Event
from tests.model.reference import Model
from tests.model.rules import TIMESTAMP_STEP_NS, DisagreementError, Rules, Subscription, Survived
from tests.model.witness import History
from tests.support.leader.harness import Client

MS: Final = 1_000_000
DEAD: Final = "dead."
"""The prefix of dead-letter channel names."""

HEARTBEAT_NS: Final = 1700 * MS
HEARTBEAT_TIMEOUT_NS: Final = 450 * MS
HEARTBEAT_FAILURES: Final = 2

REFUSALS = ("node is not the leader", "leadership lost while committing log")
"""The errors that a publish may get when its server dies (B400, B402)."""

FULL: Final = "stan: publish refused, the channel is full"


class Comparison:
    """Runs the real broker core next to the reference model, and checks each of the core's events against the model."""

    def _set_up(self, variant: Rules, *, is_on_disk: bool) -> None:
        self.patches = pytest.MonkeyPatch()
        self.directory = TemporaryDirectory() if is_on_disk else None
        settings = ChannelLimits(
            remove_acked=variant.remove_acked, min_age_ns=variant.min_age_ns, keep_for=variant.keep_for,
            refuse_when_full=variant.refuse_when_full, single_active=variant.single_active,
        )  # fmt: skip
        limits = StoreLimits(
            max_msgs=variant.max_msgs, max_bytes=variant.max_bytes, max_subs=variant.max_subs,
            max_age_ns=variant.max_age_ns, max_inactivity_ns=variant.max_inactivity_ns,
            redelivery_backoff_ns=variant.backoff_ns, max_deliveries=variant.max_deliveries,
            dead_letters=f"{DEAD}{{channel}}" * variant.has_dead_letters,
            channels={"*": settings, f"{DEAD}>": ChannelLimits(max_msgs=0, max_bytes=0)},
        )  # fmt: skip
        self.core = Core(
            limits,
            Path(self.directory.name) if self.directory is not None else None,
            self.patches,
            hb_interval_ns=HEARTBEAT_NS,
            hb_timeout_ns=HEARTBEAT_TIMEOUT_NS,
            hb_fail_count=HEARTBEAT_FAILURES,
        )
        rules = Rules(
            **{
                **vars(variant),
                "heartbeat_ns": HEARTBEAT_NS,
                "heartbeat_timeout_ns": HEARTBEAT_TIMEOUT_NS,
                "heartbeat_failures": HEARTBEAT_FAILURES,
            }
        )
        self.model = Model(rules, self.core.wall_ns())
        self.by_client: dict[str, Client] = {}
        self.ack_inboxes: dict[str, str] = {}
        """Maps each delivery inbox to its ack inbox, including for subscriptions that have ended."""
        self.histories: dict[int, History] = {}
        """The history of each subscription in the model, keyed by the subscription's identity."""
        self.answers: dict[str, list[bytes]] = {}
        self.letters: Counter[str] = Counter()
        """The number of messages already checked in each dead-letter channel."""
        self.published = 0
        self.timestamp_ns = 0
        self.held: list[tuple[str, bytes, int]] = []
        self.is_crashing = False
        """The process has died, so its last responses to publishes may be errors (B400, B402)."""
        self.owed: Counter[str] = Counter()
        """The GUIDs of the publishes that have no PubAck yet."""
        self.refused: set[str] = set()
        """The GUIDs of the publishes that a full channel must refuse."""
        self.calm = 0
        """The number of steps since the last fault."""

    @property
    def is_held(self) -> bool:
        return self.model.held_since_ns is not None

    @property
    def able(self) -> list[str]:
        """The registered clients that can send requests."""
        return [name for name in self.model.clients if self.core.conditions[name].is_receiving]

    # ---- restarts

    def _restart(self, away_ms: int, behind: int, *, is_clean: bool) -> None:
        model, core = self.model, self.core
        self.calm = 0
        self._take_events()
        self.is_crashing = False
        if is_clean and +self.owed:
            raise DisagreementError(f"B98 B424 no PubAck before the stop: {sorted(+self.owed)}")
        stopped_ns = core.wall_ns()
        core.move(away_ms / 1000)
        core.rebuild(min(behind, len(core.journal)))
        model.now_ns = core.wall_ns()
        self.timestamp_ns = 0
        self._take_survivors()
        survived = []
        for group in model.groups.values():
            recovered = core.leader.store.state.groups_by_key[
                core.leader.store.state.channels[group.channel.name].channel_id, group.durable, group.name
            ]
            held = {
                seq: getattr(recovered.members.get(recovered.holders.at(seq)), "inbox", "")
                for seq in recovered.holders.held()
            }
            survived.append(Survived(group, recovered.holders.last, list(held), held))
        for one in model.subscriptions:
            if one.group_name:
                continue
            record = core.record(self.ack_inboxes[one.inbox])
            acked = [range(first, last + 1) for first, last in record.acked.ranges()]
            pending = [
                seq for seq in range(record.floor + 1, record.last_sent + 1) if not any(seq in some for some in acked)
            ]
            survived.append(Survived(one, record.last_sent, pending))
        model.restarted(survived, is_clean=is_clean, stopped_ns=stopped_ns, now_ns=core.wall_ns())
        retention.restarted(model)
        core.begin()
        self._compare()

    def _take_survivors(self) -> None:
        """Update the model after a restart, in which each unacknowledged proposal was either stored or lost (R1)."""
        for name, record in self.core.leader.store.state.channels.items():
            self._stored(name, record.last_seq)
            if name.startswith(DEAD):
                continue
            if record.last_seq != self.model.channel(name).last:
                raise DisagreementError(f"R1 R3 {name}: last is {record.last_seq}, not {self.model.channel(name).last}")
            retention.expired(self.model, name, record.first_seq)
        self.held = []
        self.owed.clear()

    def _stored(self, name: str, last_seq: int) -> None:
        """Store in the model as many of the uncommitted publishes as the core has stored (R3, R5)."""
        if name.startswith(DEAD):
            self._take_letters(name, last_seq)
            return
        missing = last_seq - self.model.channel(name).last
        for one in [one for one in self.held if one[0] == name][: max(missing, 0)]:
            self.held.remove(one)
            retention.publish(self.model, *one)

    def _take_letters(self, name: str, last_seq: int) -> None:
        """Pass the new dead letters to the model."""
        while (seq := self.letters[name] + 1) <= last_seq:
            self.letters[name] = seq
            letter, data = self.core.dead_letter(name, seq)
            place = self.model.moved(letter, data)
            if place is not None:
                self.histories[id(place)].moved(letter.sequence)

    # ---- both sides

    def _client(self, name: str) -> str:
        """Return `name` if that client can send requests, or else another client that can."""
        return name if name in self.able else min(self.able)

    def _publisher(self, name: str) -> str:
        """Return `name` if it is registered, or else another client.

        A publish is not a sign of life, so any will do.
        """
        return name if name in self.model.clients else min(self.model.clients)

    def _acting(self) -> list[Subscription]:
        """The subscriptions that can send acks."""
        return [one for one in self.model.online() if self.core.conditions[one.client_id].is_receiving]

    def _subscription(self, index: int) -> Subscription:
        online = self._acting()
        return online[index % len(online)]

    def _publish(self, name: str, channel: str, size: int = 0, start: bytes = b"") -> bytes:
        """Pass a publish to the model, and return the encoded publish for the core."""
        self.published += 1
        data = (b"%b%d" % (start, self.published)).ljust(size, b".")
        guid = f"g{self.published}"
        self.owed[guid] += 1
        if not retention.fits(self.model, channel, data, [one[1:] for one in self.held if one[0] == channel]):
            self.refused.add(guid)
        elif self.is_held:
            self.held.append((channel, data, self._next_timestamp()))
        else:
            retention.publish(self.model, channel, data, self._next_timestamp())
        return self.by_client[name].publish_bytes(channel, data, guid)

    def _next_timestamp(self) -> int:
        """Date a publish (B203). Only the core knows how many dead letters it has dated since the clock last moved."""
        now_ns = self.core.wall_ns()
        self.timestamp_ns = max(
            now_ns, self.timestamp_ns + TIMESTAMP_STEP_NS, self.core.leader.parser.batch.timestamp_ns
        )
        assert self.timestamp_ns - now_ns < 5_000_000
        return self.timestamp_ns

    def _ack(self, one: Subscription, seqs: list[int]) -> bytes:
        """Pass acks to the model, and return the encoded acks for the core."""
        for seq in seqs:
            self.model.ack(one, seq)
            self.histories[id(self.model.place(one))].ack(seq, self.model.now_ns)
        inbox = self.ack_inboxes[one.inbox]
        return b"".join(self._ack_frame(inbox, one.channel.name, seq) for seq in seqs)

    def _ack_frame(self, inbox: str, channel: str, seq: int) -> bytes:
        return self.core.leader.message(inbox, pb.Ack(subject=channel, sequence=seq), "")

    def _answer(self, subject: str) -> bytes:
        """Return the response to a request, which must be the only one (R18)."""
        answers = self.answers.pop(subject, [])
        assert len(answers) == 1, (subject, answers)
        return answers[0]

    # ---- comparison

    def _compare(self) -> None:
        self.is_agreed = False
        self.core.check_healthy()
        self._take_events()
        self.model.advance(self.core.wall_ns())
        self.model.settle()
        retention.settle(self.model)
        lost = self.core.lost(only_durables=any(one.displaced for one in self.model.channels.values()))
        if lost and not self.model.rules.drops_messages:
            raise DisagreementError(f"B470 B474 {lost} messages count as lost")
        if not self.is_held and self.model.is_connected and +self.owed:
            raise DisagreementError(f"B98 no PubAck: {sorted(+self.owed)}")
        self.is_agreed = True
        self.calm += 1

    def _take_events(self) -> None:
        handlers: dict[str, Callable[[Event], None]] = {
            "heartbeat": lambda event: self.model.heartbeat_sent(event.subject),
            "heartbeat answered": lambda event: self.model.heartbeat_answered(event.subject),
            "heartbeat bounced": lambda event: self.model.heartbeat_failed(event.subject),
            "probe": lambda event: self.model.probe_sent(event.subject),
            "probe answered": lambda event: self.model.probe_answered(event.subject),
            "probe bounced": lambda event: self.model.probe_bounced(event.subject),
            "delivery bounced": lambda event: self.model.delivery_bounced(event.subject),
            "changed": lambda event: self.model.changed(event.subject, event.condition),
            "stored": lambda event: self._stored(event.subject, event.seq),
            "expired": lambda event: retention.expired(self.model, event.subject, event.seq),
            "deleted": lambda event: retention.deleted(self.model, event.subject),
            "frame": self._frame,
        }
        for event in self.core.take_events():
            self.model.advance(event.at_ns)
            handlers[event.kind](event)

    def _frame(self, event: Event) -> None:
        if event.subject.startswith("in."):
            self._delivery(event)
        elif event.subject == "acks":
            pub_ack = pb.PubAck.FromString(event.payload)
            is_refused = self.is_crashing and pub_ack.error in REFUSALS
            expected = FULL if pub_ack.guid in self.refused else ""
            if (pub_ack.error != expected and not is_refused) or not self.owed[pub_ack.guid]:
                raise DisagreementError(f"B98 B474 PubAck {pub_ack}, expected the error {expected!r}")
            self.owed[pub_ack.guid] -= 1
        else:
            self.answers.setdefault(event.subject, []).append(event.payload)

    def _delivery(self, event: Event) -> None:
        message = pb.MsgProto.FromString(event.payload)
        self.model.saw(event.subject, message, event.condition, has_reply=event.has_reply)
        one = next(one for one in self.model.online() if one.inbox == event.subject)
        self.histories[id(self.model.place(one))].got(message.sequence, is_redelivered=message.redelivered)
