"""Scripted scenarios in which redelivery counts, dead letters and replayed messages cross cluster groups."""

from collections.abc import Callable

from server.extensions.outbox.sender import IDLE_S
from server.protocol import responses
from server.protocol.stan_pb2 import MsgProto
from store.machine.state import State
from tests.support.checkers.history import Kind, Received, Recording

from .client import SUBJECTS, Client, Subscription, unique_id
from .scenarios import Scenario, scenario
from .stores import DirectReads
from .violation import ViolationError


def _connect(world: Scenario) -> Client:
    world.form()
    client = Client(world, "me")
    world.do(client.connect())
    return client


def _move(world: Scenario, client: Client, channel: str, to: int) -> None:
    """Move a channel to the cluster group with the index `to`, and wait until the donor has deleted it."""
    world.do(client.command("change.channels.move", channel=channel, to=world.groups[to].name))
    donor = world.groups[1 - to].leader().store.state
    world.until(lambda: channel not in donor.channels, f"{channel} did not move")


def _counts(recording: Recording) -> list[int]:
    return [one.count for one in recording.events if isinstance(one, Received)]


@scenario(node_counts=(1, 1))
def move_with_redelivery_counts(world: Scenario) -> None:
    """The redelivery counts of a subscription, a queue group and an offline durable continue after a move (O795)."""
    client = _connect(world)
    recordings = [world.record("a", kind, ack_wait_s=1) for kind in (Kind.GROUP, Kind.PLAIN, Kind.DURABLE)]
    subscriptions = [Subscription(client, one) for one in recordings]
    for one in subscriptions:
        world.do(one.open())
    client.publish("a", is_poison=True)
    world.wait(2.5)
    world.do(subscriptions.pop().end(SUBJECTS.close_subscription))
    _move(world, client, "a", 1)
    subscriptions.append(Subscription(client, recordings[-1]))
    world.do(subscriptions[-1].open())
    world.wait(2.5)
    for one in subscriptions:
        one.ack(1)
    for counts in map(_counts, recordings):
        if len(counts) < 5 or counts != list(range(len(counts))):
            raise ViolationError("O795", f"the redelivery counts were {counts}")


def _state(world: Scenario, index: int) -> State:
    return world.groups[index].leader().store.state


def _last_seq(world: Scenario, index: int, name: str) -> int:
    channel = _state(world, index).channels.get(name)
    return 0 if channel is None else channel.last_seq


def _crash(world: Scenario, index: int) -> None:
    group = world.groups[index]
    leader = group.leader()
    leader.kill()
    group.start(leader.host)
    world.until(lambda: group.leader() and group.leader().serves_clients, f"{group.name} has no leader")


def _expect(world: Scenario, name: str, wanted: list[str], *, order: Callable[[list[str]], list[str]] = list) -> None:
    """Assert that the channel ends up with exactly the `wanted` messages, allowing time for duplicates to arrive."""
    world.settle(lambda: "" if len(world._read(name)) >= len(wanted) else f"{name} lacks messages")
    world.wait(3.0)
    if order(found := [unique_id(one.data) for one in world._read(name)]) != order(wanted):
        raise ViolationError("O796", f"{name} has {found}, expected {wanted}")


def _worker(world: Scenario) -> tuple[Client, Recording]:
    """Connect a client that subscribes to `jobs`, after `dead.jobs` has moved to the second cluster group."""
    client, recording = _connect(world), world.record("jobs", Kind.DURABLE, ack_wait_s=1)
    creator = Subscription(client, world.record("dead.jobs", Kind.PLAIN))
    world.do(creator.open())
    world.do(creator.end(SUBJECTS.unsubscribe))
    _move(world, client, "dead.jobs", 1)
    world.do(Subscription(client, recording).open())
    return client, recording


@scenario(node_counts=(1, 1), weather="rough")
def crashes_while_dead_letters_are_forwarded(world: Scenario) -> None:
    """A dead letter for another cluster group is stored once, whichever leader crashes while it is forwarded (O796)."""
    world.network.places |= {"eu1": 0.0, "us1": 0.02}
    (client, _), poison = _worker(world), []
    for victim, index, name in [
        (v, *at) for v in (0, 1) for at in ((0, "_STAN.outbox.eu.dead.jobs"), (1, "dead.jobs"))
    ]:
        before = _last_seq(world, index, name)
        poison.append(client.publish("jobs", is_poison=True))
        world.until(lambda: _last_seq(world, index, name) > before, f"{name} stored nothing", 20.0)  # noqa: B023
        _crash(world, victim)
        _expect(world, "dead.jobs", poison)


@scenario(node_counts=(1, 1), weather="rough", has_global_dead_letters=True)
def dead_letters_while_both_channels_move(world: Scenario) -> None:
    """Each dead letter is stored once while its source and target channels move between cluster groups (O796)."""
    world.network.places |= {"eu1": 0.0, "us1": 0.02}
    (client, _), poison = _worker(world), []

    def publish(left: int) -> None:
        poison.append(client.publish("jobs", is_poison=True))
        client.publish("jobs")  # its ack shows that the worker has passed over the poison (B458)
        if left:
            world.time.later(0.1, publish, left - 1)

    publish(80)
    world.wait(3.0)
    for name, to in (("dead.jobs", 0), ("jobs", 1), ("dead.jobs", 1), ("jobs", 0)):
        _move(world, client, name, to)
        world.wait(1.2)
    world.until(lambda: len(poison) > 80 and not client.open, "the publishes did not finish")
    stored = [unique_id(one.data) for one in world._read("jobs")]
    _expect(world, "dead.jobs", [one for one in stored if one in poison], order=sorted)


@scenario(node_counts=(1, 1), weather="rough")
def late_batch_of_an_outbox(world: Scenario) -> None:
    """A slow link makes an outbox resend a dead letter while the target channel moves. It is stored once (O796)."""
    client, _ = _worker(world)
    poison = [client.publish("jobs", is_poison=True)]
    _expect(world, "dead.jobs", poison)
    world.network.slow("us1", "eu1", 2.5)
    poison.append(client.publish("jobs", is_poison=True))
    world.until(lambda: _last_seq(world, 1, "dead.jobs") == 2, "the dead letter was not forwarded")
    world.wait(1.5)
    world.network.slow("us1", "eu1", 0.0)
    _move(world, client, "dead.jobs", 0)
    _expect(world, "dead.jobs", poison)


@scenario(node_counts=(1, 1), weather="rough")
def dead_letters_without_an_owner(world: Scenario) -> None:
    """A poison message waits while the cluster group of its dead-letter channel is down (B278).

    Afterwards it becomes a dead letter, and the outbox is deleted once it is idle (O797).
    """
    client, recording = _worker(world)
    host, outbox = world.groups[1].leader().host, "_STAN.outbox.eu.dead.jobs"
    host.process.kill()
    poison = [client.publish("jobs", is_poison=True)]
    world.wait(12.0)
    if _counts(recording) != [0, 1] or outbox in _state(world, 0).channels:
        raise ViolationError("O797", f"the deliveries were {_counts(recording)}, or the outbox was used")
    world.groups[1].start(host)
    world.until(world.groups[1].leader, "us has no leader")
    _expect(world, "dead.jobs", poison)
    world.wait(IDLE_S)
    if outbox in _state(world, 0).channels:
        raise ViolationError("O797", "the idle outbox still exists")
    poison.append(client.publish("jobs", is_poison=True))  # it has the same sequence in the new outbox
    _expect(world, "dead.jobs", poison)


@scenario(node_counts=(1, 1), weather="rough", max_deliveries=1)
def replay_across_cluster_groups(world: Scenario) -> None:
    """A dead-letter replay republishes each message once, although the leader crashes and the channel moves (O796)."""
    world.network.places |= {"eu1": 0.0, "us1": 0.02}
    client, worker = _connect(world), Client(world, "worker", is_judged=False)
    world.do(worker.connect())
    world.do(Subscription(worker, world.record("scratch", Kind.DURABLE, ack_wait_s=1)).open())
    poison = [client.publish("scratch", is_poison=True) for _ in range(6)]
    world.until(lambda: _last_seq(world, 0, "dead.scratch") == 6, "there are no dead letters")
    world.do(worker.close())
    _move(world, client, "scratch", 1)  # where it has no limits
    order = [unique_id(one.data) for one in world._read("dead.scratch")]

    async def replay(last: int) -> None:
        request = {"channel": "dead.scratch", "last": last}
        while (await client.command("change.dead_letters.replay", **request) or {"next": 0})["next"] <= last:
            pass

    replaying = world.loop.start(replay(3))
    world.until(lambda: _last_seq(world, 1, "scratch") > 6, "nothing was replayed")
    _crash(world, 0)
    world.until(replaying.done, "the replay did not finish")
    world.do(client.command("change.channels.move", channel="dead.scratch", to="us"))
    world.until(lambda: _last_seq(world, 1, "dead.scratch") == 6, "nothing was copied")
    world.do(replay(5))
    world.until(lambda: "dead.scratch" not in _state(world, 0).channels, "dead.scratch did not move")
    world.do(replay(6))
    _expect(world, "scratch", poison + order)


@scenario(node_counts=(1, 1), weather="rough", max_payload=64 * 1024)
def copy_through_an_outbox(world: Scenario) -> None:
    """Copied messages wait in the outbox while the target refuses publishes.

    An oversized message stops the copy (O797).
    """
    client, owner = _connect(world), world.serving()
    sizes = [0] * 300 + [*range(world.profile.max_payload - 260, world.profile.max_payload - 100, 10)]
    sent = [client.publish("b", size) for size in sizes]
    world.until(lambda: not client.open, "the publishes did not finish")
    copying = world.loop.start(client.command("change.messages.copy", channel="b", target="dead.scratch"))
    world.until(lambda: _last_seq(world, 1, "_STAN.outbox.us.dead.scratch"), "the outbox was not used")
    leadership = owner._stages.router.leadership
    owner.loop.call_soon(leadership.refuse_publishes, "disk is full")
    world.until(copying.done, "the copy did not end")
    reply = copying.result()
    if not reply["stopped"] or reply["outboxes"] != ["_STAN.outbox.us.dead.scratch"]:
        raise ViolationError("O797", f"the copy reported {reply}")
    world.wait(2.0)
    owner.loop.call_soon(leadership.refuse_publishes, "")
    _expect(world, "dead.scratch", sent[: reply["count"]])
    reply = world.do(client.command("change.messages.copy", channel="b", target="dead.scratch", first=reply["next"]))
    if not reply["stopped"].endswith(responses.MAX_PAYLOAD) or reply["next"] <= 301:
        raise ViolationError("O797", f"the copy reported {reply}")
    _expect(world, "dead.scratch", sent[: reply["next"] - 1])


# ---- restores, deletions and assignments


class _Copies:
    """Copies single messages from channel `b` in the second cluster group to a channel in the first."""

    def __init__(self, world: Scenario, target: str = "dead.scratch") -> None:
        self._world, self._target, self.client = world, target, _connect(world)
        self._sent = [self.client.publish("b") for _ in range(5)]
        world.until(lambda: not self.client.open, "the publishes did not finish")
        self.send(1)
        self.expect(1)

    def send(self, seq: int) -> None:
        """Begin to copy message `seq`, and return as soon as it is in the outbox."""
        world, outbox = self._world, f"_STAN.outbox.us.{self._target}"
        before = _last_seq(world, 1, outbox)
        world.loop.start(
            self.client.command("change.messages.copy", channel="b", target=self._target, first=seq, last=seq)
        )
        world.until(lambda: _last_seq(world, 1, outbox) > before, "the outbox was not used")

    def send_unconfirmed(self, seq: int) -> Callable[[], None]:
        """Copy message `seq`, but drop the target's receipts until the returned function is called."""
        world, heal = self._world, self._world.network.cut([("eu1", "us1")])
        before = _last_seq(world, 0, self._target)
        self.send(seq)
        world.until(lambda: _last_seq(world, 0, self._target) > before, "the target stored nothing")
        world.wait(0.1)
        return heal

    def expect(self, *seqs: int, index: int = 0) -> None:
        """Wait until the outbox is empty, and assert that the target in cluster group `index` has exactly `seqs`."""
        world, store = self._world, self._world.groups[index].leader().store
        outbox = _state(world, 1).channels[f"_STAN.outbox.us.{self._target}"]
        world.until(lambda: not outbox.count, "the outbox was not emptied", 20.0)
        channel = store.state.channels.get(self._target)
        messages = [] if channel is None else DirectReads(store).read_messages(channel, 1, 100, 10**6)[1]
        if (found := [self._sent.index(unique_id(MsgProto.FromString(one).data)) + 1 for one in messages]) != [*seqs]:
            raise ViolationError("O796", f"{self._target} has the messages {found}, expected {seqs}")


@scenario(node_counts=(1, 1), weather="rough")
def restores_of_an_outbox(world: Scenario) -> None:
    """After an outbox is restored from a backup, the target stores only the messages that it never received (O796)."""
    copies = _Copies(world)
    heal = world.network.cut([("us1", "eu1")])
    copies.send(2)
    restore_older = world.back_up(world.groups[1], is_marked=False)
    heal()
    _crash(world, 1)
    copies.send(3)
    copies.expect(1, 2, 3)
    restore_older()
    copies.expect(1, 2, 3)
    heal = world.network.cut([("us1", "eu1")])
    copies.send(4)
    restore_newer = world.back_up(world.groups[1], is_marked=False)
    restore_older()
    heal()
    copies.send(5)  # it has the same sequence in the outbox as 4
    copies.expect(1, 2, 3, 5)
    restore_newer()
    copies.expect(1, 2, 3, 5, 4)


@scenario(node_counts=(1, 1), weather="rough")
def restores_of_a_target(world: Scenario) -> None:
    """A target channel restored from a backup gets the messages that are still in an outbox, once each (O796)."""
    copies = _Copies(world)
    heal = copies.send_unconfirmed(2)
    restore_sender = world.back_up(world.groups[1], is_marked=False)
    heal()
    _crash(world, 1)
    copies.send(3)
    copies.expect(1, 2, 3)
    restore_target = world.back_up(world.groups[0], is_marked=False)
    copies.send(4)
    copies.expect(1, 2, 3, 4)
    heal = copies.send_unconfirmed(5)
    restore_target()
    heal()
    copies.expect(1, 2, 3, 5)
    restore_target()
    restore_sender()
    copies.expect(1, 2, 3)


@scenario(node_counts=(1, 1), weather="rough")
def target_deleted_before_its_receipt(world: Scenario) -> None:
    """The target is deleted before the outbox gets a receipt. The resent message must not be stored again (O796)."""
    copies = _Copies(world)
    heal = copies.send_unconfirmed(2)
    channel_id = _state(world, 0).channels["dead.scratch"].channel_id
    world.do(copies.client.command("change.channels.delete", channel="dead.scratch", id=channel_id))
    world.until(world.groups[0].is_converged, "the deletion was not written")
    _crash(world, 0)
    heal()
    copies.expect()
    copies.send(3)
    copies.expect(3)


@scenario(node_counts=(1, 1), weather="rough")
def target_expires_before_its_receipt(world: Scenario) -> None:
    """The target is deleted for inactivity and recreated before the outbox resends. Nothing is stored twice (O796)."""
    copies = _Copies(world, "scratch")
    heal = copies.send_unconfirmed(2)
    world.until(lambda: "scratch" not in _state(world, 0).channels, "scratch did not expire")
    world.do(Subscription(copies.client, world.record("scratch", Kind.PLAIN)).open())
    heal()
    copies.expect()
    copies.send(3)
    copies.expect(3)


@scenario(node_counts=(1, 1), weather="rough")
def target_assigned_during_its_move(world: Scenario) -> None:
    """The target's owner is lost during a move, and the recipient is assigned its copy.

    Nothing is stored twice (O796).
    """
    world.network.places |= {"eu1": 0.0, "us1": 0.02}
    copies, donor = _Copies(world), world.groups[0].leader()
    copies.send_unconfirmed(2)()
    world.loop.start(copies.client.command("change.channels.move", channel="dead.scratch", to="us"))
    world.until(lambda: _last_seq(world, 1, "dead.scratch") == 2, "nothing was copied")
    donor.kill()
    world.wait(1.0)
    world.do(copies.client.command("change.channels.assign", channel="dead.scratch", server="us"))
    copies.expect(1, 2, index=1)
    world.groups[0].start(donor.host)


def _give_up_after_a_restore(world: Scenario) -> None:
    """Restore a backup from before a dead letter was made, and assert that exactly one more is stored (O796)."""
    client, worker = _connect(world), Client(world, "worker", is_judged=False)
    index = len(world.groups) - 1
    world.do(Subscription(client, world.record("dead.scratch", Kind.PLAIN)).open())
    if index:
        _move(world, client, "dead.scratch", index)
    world.do(worker.connect())
    world.do(Subscription(worker, world.record("scratch", Kind.DURABLE, ack_wait_s=1)).open())
    client.publish("scratch", is_poison=True)
    world.wait(0.1)
    restore = world.back_up(world.groups[0], is_marked=False)
    world.until(lambda: _last_seq(world, index, "dead.scratch"), "there is no dead letter")
    restore()
    before = _last_seq(world, index, "dead.scratch")
    world.wait(8.0)
    if (count := _last_seq(world, index, "dead.scratch") - before) != 1:
        raise ViolationError("O796", f"{count} dead letters were stored after the restore")


@scenario(node_counts=(1,), weather="rough")
def restored_subscription_gives_up_again(world: Scenario) -> None:
    """A subscription that is restored from a backup repeats its dead letter, here on a standalone server."""
    _give_up_after_a_restore(world)


@scenario(node_counts=(1, 1), weather="rough")
def restored_subscription_gives_up_again_through_an_outbox(world: Scenario) -> None:
    """A dead letter that is repeated after a restore reuses its outbox sequence, but must not count as a duplicate."""
    _give_up_after_a_restore(world)
