"""Generates random logs. Each entry has a few operations, most of them valid and some refused."""

from array import array
from random import Random

from store.entries.old_forms import OldRecordGroupToken, OldSetMark
from store.entries.operations import (
    AdoptChannel,
    BeginLeadership,
    CleanStop,
    CloseClient,
    CloseSubscription,
    ConfirmRestore,
    CreateChannel,
    DeleteChannel,
    Expire,
    GroupProgress,
    InitCluster,
    LeaderLimits,
    Limits,
    MarkDurable,
    MoveMark,
    OfferChannel,
    Operation,
    Progress,
    ReceiveChannel,
    RecordClosedConnections,
    RecordGroupToken,
    RecordOwner,
    ReleaseChannel,
    SetActiveMember,
    SetDelays,
    SetExtensionState,
    SetLimits,
    SetMark,
    SetPublishers,
    Unsubscribe,
)
from store.machine import channel_moves
from tests.unit.store.builders import (
    LogEntry,
    Machine,
    append,
    configuration,
    connect,
    log_entry,
    messages,
    no_op,
    subscribe,
)

CLIENTS = ("a", "b", "c")
CHANNELS = ("foo", "bar", "baz")
LIMITS = (
    Limits(0, 0, 40),
    Limits(7, 0, 0, LeaderLimits(1, 0, 3)),
    Limits(0, 900, 40, LeaderLimits(0, 0, 0)),
    Limits(20, 2000, 0, LeaderLimits(0, 2, 0)),
)
DURABLES = ("", "d", "e")
DELAYS = (0, 1, 2**40, 2**64 - 1)
GROUPS = ("", "", "g", "h")


class RandomLog:
    """Generates a log, tracking the state in order to choose plausible operations."""

    def __init__(self, random: Random, *, message_max_bytes: int = 60) -> None:
        self.random = random
        self.message_max_bytes = message_max_bytes
        self.machine = Machine()
        self.entries: list[LogEntry] = []
        self.add([InitCluster("c", "t"), CreateChannel(1, "foo", LIMITS[0]), connect("a")])

    def extend(self, count: int) -> list[LogEntry]:
        """Add `count` entries and return the whole log."""
        for _ in range(count):
            index, kind = len(self.entries) + 1, self.random.random()
            if kind < 0.07:
                self.entries.append(no_op(index, term=self.random.randint(1, 9)))
            elif kind < 0.1:
                self.entries.append(configuration(index, self.random.randbytes(self.random.randint(0, 40))))
            else:
                self.add([])
        return self.entries

    def add(self, operations: list[Operation]) -> None:
        """Add an entry with `operations`, or with random ones."""
        blocks: list[bytes] = []
        if not operations:
            # An operation is refused if it conflicts with an earlier one of the same entry.
            operations = [
                self.append(blocks) if self.random.random() < 0.5 else self.other()
                for _ in range(self.random.randint(1, 4))
            ]
            operations += self.extension_state() + self.delays() + self.move_marks()
        entry = log_entry(len(self.entries) + 1, operations, blocks, term=1 + len(self.entries) // 5)
        self.entries.append(entry)
        self.machine.apply(*operations, blocks=blocks)

    def append(self, blocks: list[bytes]) -> Operation:
        channels = list(self.machine.state.channels_by_id.values())
        if not channels:
            return self.create()
        channel = self.random.choice(channels)
        first = channel.last_seq + 1 + (self.random.random() < 0.05)
        size = self.random.randint(0, self.message_max_bytes)
        operation, block = append(channel.channel_id, first, messages(first, self.random.randint(1, 9), size=size))
        blocks.append(block)
        return operation

    def extension_state(self) -> list[Operation]:
        """Sometimes set or remove a value of a channel, move its publishers, or record closed connections."""
        random = Random(f"{len(self.entries)} {self.machine.state.next_subscription_id}")  # as in `counts`
        channel_id = random.choice([*self.machine.state.channels_by_id, 99])
        operation = SetExtensionState(channel_id, random.choice(("k", "kept.l")), random.randbytes(random.randrange(3)))
        operations: list[Operation] = [operation] * (random.random() < 0.4)
        operations += [RecordClosedConnections(random.randbytes(400))] * (random.random() < 0.1)
        if random.random() < 0.1:
            operations.append(SetPublishers(channel_id, random.choice((b"closed", b"source", b""))))
        return operations

    def delays(self) -> list[Operation]:
        """Generate operations that set or remove redelivery delays, and that choose active queue members."""
        state = self.machine.state
        random = Random(f"delays {len(self.entries)} {state.next_subscription_id}")  # as in `counts`
        spans = {number: (plain.floor, plain.last_sent) for number, plain in state.subscriptions.items()}
        spans |= {number: (group.holders.floor, group.holders.last) for number, group in state.groups.items()}
        return [SetActiveMember(number) for number in spans if random.random() < 0.03] + [
            SetDelays(number, tuple((random.randint(floor, last + 1), random.choice(DELAYS)) for _ in range(4)))
            for number, (floor, last) in spans.items()
            if random.random() < (0.3 if floor < last else 0.01)
        ]

    def move_marks(self) -> list[Operation]:
        """Generate operations that mark and unmark durables. Some are refused, as are all for other subscriptions."""
        state = self.machine.state
        random = Random(f"marks {len(self.entries)} {state.next_subscription_id}")  # as in `counts`
        offline_since = {number: plain.offline_since_ns for number, plain in state.subscriptions.items()}
        offline_since |= {number: group.last_member.offline_since_ns for number, group in state.groups.items()}

        operations: list[Operation] = []
        for number, since_ns in offline_since.items():
            if random.random() < 0.2:
                mark = MoveMark(
                    "s", f"c{number}", random.randrange(9), random.randint(-9, 9), 7, 1, random.random() < 0.5
                )
                first_seq_max = random.choice([0, 1, 999])
                operations.append(MarkDurable(number, since_ns, random.choice([mark, mark, None]), first_seq_max))
        return operations

    def create(self) -> Operation:
        state, random = self.machine.state, self.random
        return CreateChannel(state.next_channel_id, random.choice(CHANNELS), random.choice(LIMITS))

    def other(self) -> Operation:
        state, random = self.machine.state, self.random
        channel_id = random.choice([*state.channels_by_id] * 5 + [99])
        channel = state.channels_by_id.get(channel_id)
        kinds = ["create", "limits", "expire", "client", "client", "subscribe", "subscribe", "stop", "move"]
        kind = random.choice([*kinds, *(["known"] * 2 * len(kinds) if state.subscriptions else [])])
        if kind == "create":
            return self.create() if random.random() < 0.7 else DeleteChannel(channel_id)
        if kind == "move":
            return self.move()
        if kind == "limits":
            return SetLimits(channel_id, random.choice(LIMITS))
        if kind == "expire":
            return Expire(channel_id, random.randint(channel.first_seq, channel.last_seq + 2) if channel else 1)
        if kind == "client" and random.random() < 0.1:
            mark = random.randint(1, 3).to_bytes(8)
            if mark[-1] == 1:
                known = OldRecordGroupToken("eu", mark.hex(), "c", "t")
                return random.choice([OldSetMark(mark, is_set=True), OldSetMark(mark, is_set=False), known])
            known = RecordGroupToken("eu", mark.hex())
            return random.choice([SetMark(mark, is_set=True), SetMark(mark, is_set=False), known])
        if kind == "client":
            client_id = random.choice(CLIENTS)
            is_leaving = client_id in state.clients and random.random() < 0.3
            return CloseClient(client_id, is_recorded=True) if is_leaving else connect(client_id, b"same")
        if kind == "known":
            return self.known_subscription(random.choice([*state.subscriptions]))
        if kind == "subscribe":
            last_sent = random.randint(0, channel.last_seq) if channel else 0
            return subscribe(
                state.next_subscription_id,
                channel_id=channel_id,
                client_id=random.choice([*state.clients, "nobody"]),
                durable=random.choice(DURABLES),
                last_sent=last_sent,
                queue_group=random.choice(GROUPS),
            )
        return random.choice([CleanStop(), BeginLeadership(5)])

    def move(self) -> Operation:
        """Move a channel in or out. An arriving channel usually gets the subscriptions of another one."""
        state, random = self.machine.state, self.random
        if state.arriving and random.random() < 0.7:
            source = random.choice([*state.channels.values()])
            arriving = state.channels[random.choice([*state.arriving])]
            return AdoptChannel(
                arriving.channel_id, "here", state.next_subscription_id, channel_moves.encode(state, source)[1]
            )
        if random.random() < 0.2:
            owner = RecordOwner(random.choice(CHANNELS), random.choice(["here", "there"]), random.randint(1, 5), "here")
            return random.choice([owner, owner, ConfirmRestore(1)])
        if random.random() < 0.3:
            return OfferChannel(random.choice([*state.channels_by_id, 99]), random.choice(["there", ""]))
        if random.random() < 0.5:
            return ReleaseChannel(random.choice([*state.channels_by_id, 99]), "there")
        return ReceiveChannel(
            state.next_channel_id, random.choice(CHANNELS), random.choice(LIMITS), random.randint(1, 50), "there"
        )

    def known_subscription(self, subscription_id: int) -> Operation:
        known = self.machine.state.subscriptions[subscription_id]
        if not known.is_online and self.random.random() < 0.5:
            return subscribe(
                subscription_id,
                channel_id=known.channel_id,
                client_id=known.client_id,
                durable=known.durable_name,
                inbox=f"inbox{len(self.entries)}",
            )
        if self.random.random() < 0.3:
            return self.random.choice([CloseSubscription, CloseSubscription, Unsubscribe])(subscription_id)
        return self.progress(subscription_id)

    def group_progress(self, group_id: int) -> Operation:
        """Generate progress that is usually valid, but may have a gap, an unused slot or acks of unsent messages."""
        group, random = self.machine.state.groups[group_id], self.random
        known = group.holders.last
        last_sent = random.randint(known, self.machine.state.channels_by_id[group.channel_id].last_seq)
        slots = [random.choice([0, *group.members, *group.members, 7]) for _ in range(known, last_sent)]
        held = group.holders.held()
        if held and random.random() < 0.1:  # a message became a dead letter
            return GroupProgress(group_id, 0, 0, (random.choice(held),), (), 0, b"")
        floor = random.choice([0, 0, group.holders.floor + 1, known])
        behind = max(known, floor)
        return GroupProgress(
            group_id,
            last_sent,
            floor,
            tuple(random.sample(held, min(len(held), random.randint(0, 4)))) + (99,) * (random.random() < 0.03),
            tuple((seq, random.choice([*group.members, 7])) for seq in random.sample(held, min(len(held), 2))),
            behind + 1 + (random.random() < 0.03),
            array("H", slots[behind - known :]).tobytes(),
            *self.counts(group.holders.floor, last_sent),
        )

    def counts(self, floor: int, last_sent: int) -> tuple[tuple[tuple[int, int], ...], int]:
        """Generate delivery counts, some for messages that are not pending, and a count of lost messages."""
        random = Random(f"{len(self.entries)} {floor} {last_sent}")  # tests rely on the logs that certain seeds give
        if random.random() < 0.5:
            return (), 0
        tallies = tuple((random.randint(floor, last_sent + 1), random.choice([0, 1, 2, 65535])) for _ in range(4))
        return tallies, random.randint(0, 5)

    def progress(self, subscription_id: int) -> Operation:
        subscription = self.machine.state.subscriptions[subscription_id]
        if subscription.queue_group and self.random.random() < 0.9:
            return self.group_progress(subscription.group_id)
        channel = self.machine.state.channels_by_id[subscription.channel_id]
        last_sent = self.random.randint(subscription.last_sent, channel.last_seq)
        if subscription.last_sent > subscription.floor and self.random.random() < 0.1:  # a message became a dead letter
            seq = self.random.randint(subscription.floor + 1, subscription.last_sent)
            return Progress(subscription_id, 0, 0, ((seq, seq),))
        acked = sorted(self.random.sample(range(1, last_sent + 1), min(last_sent, 4)))
        floor = self.random.choice([subscription.floor, min(last_sent, subscription.floor + 2)])
        return Progress(
            subscription_id, last_sent, floor, tuple((seq, seq) for seq in acked), *self.counts(floor, last_sent)
        )
