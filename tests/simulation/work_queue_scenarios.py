"""Scripted scenarios on channels with `remove_acked`, `refuse_when_full` or `single_active` (B470 to B484)."""

from collections.abc import Callable

from tests.support.checkers.history import Kind, Recording

from .client import SUBJECTS, Client
from .host import Process
from .scenarios import Scenario, scenario
from .violation import ViolationError
from .worker import Worker


def _connect(world: Scenario) -> Client:
    client = Client(world, f"client{next(world.numbers)}")
    world.do(client.connect())
    return client


def _join(world: Scenario, recording: Recording, client: Client | None = None) -> Worker:
    worker = Worker(client or _connect(world), recording)
    world.do(worker.open())
    return worker


def _publish(world: Scenario, count: int, wait_s: float = 0.3) -> None:
    client = _connect(world)
    for _ in range(count):
        client.publish("a")
    world.wait(wait_s)


def _fail_over(world: Scenario) -> None:
    world.serving().kill()
    world.until(world.leader, "no leader was elected")
    world.form()


@scenario(remove_acked=True)
def consumers_that_hold_messages_back(world: Scenario) -> None:
    """`remove_acked` keeps messages while the channel has no durable, or an offline durable needs them (B470)."""
    world.form()
    _join(world, world.record("a", Kind.PLAIN))
    _publish(world, 3, 2.0)
    client, offline = _connect(world), world.record("a", Kind.DURABLE)
    world.do(_join(world, offline, client).end(SUBJECTS.close_subscription))
    _join(world, world.record("a", Kind.GROUP))
    _publish(world, 3, 2.0)
    _fail_over(world)
    world.wait(2.0)
    _join(world, offline, client)
    world.retention.drain()


@scenario(node_counts=(1,), remove_acked=True, min_age_s=2)
def recent_history(world: Scenario) -> None:
    """Acknowledged messages stay for `min_age`, and then disappear without further activity (B472)."""
    world.form()
    world.retention.drain()


@scenario(full_msgs=4)
def full_channel_across_a_failover(world: Scenario) -> None:
    """A full channel refuses publishes before and after a failover, but never for a dead viewer (B474, B475)."""
    world.form()
    world.do(world.users.view("a", 0.0))
    _publish(world, 10)
    _fail_over(world)
    _publish(world, 10)
    world.retention.drain()
    if world.counts["refusals"] != 16:
        raise ViolationError("B474", f"{world.counts['refusals']} of 20 publishes were refused")


@scenario(node_counts=(1,), remove_acked=True)
def unsubscribe_beside_another_service(world: Scenario) -> None:
    """The first service gets the backlog, and keeps its unfinished jobs while it is unsubscribed (B473, B477)."""
    world.form()
    _publish(world, 2)
    client, service = _connect(world), world.record("a", Kind.GROUP)
    world.jobs.new_only.add(service.name)
    worker = _join(world, service, client)
    world.wait(1.5)
    worker.hung_until = world.time.now + 1000.0
    _join(world, world.record("a", Kind.DURABLE))
    _publish(world, 2)
    world.do(worker.end(SUBJECTS.unsubscribe))
    _publish(world, 2, 2.0)
    _join(world, service, client)
    world.retention.drain()


@scenario(remove_acked=True, keep_for=("audit", "mail:q"), outdated="all")
def late_service_and_an_outdated_leader(world: Scenario) -> None:
    """Jobs wait for a service that `keep_for` names, even under a leader with only a `max_age` (B476, B478)."""
    world.form()
    _join(world, world.record("a", Kind.DURABLE, "audit"))
    _publish(world, 2, 2.0)
    world.elect_outdated()
    _publish(world, 2, 3.0)
    _join(world, world.record("a", Kind.GROUP, "mail"))
    world.wait(1.5)
    world.update_outdated()
    world.retention.drain()


def _outdate(world: Scenario, process: Process) -> None:
    process.group.outdated = process.host
    process.loop.call_soon(process.reload)
    world.wait(1.0)


@scenario(full_msgs=10, outdated="all")
def outdated_leader_while_a_member_is_down(world: Scenario) -> None:
    """The first queue gets its record although a member has failed before its creation (B478)."""
    world.begin("n1")
    _outdate(world, world.process("n2"))
    world.process("n3").kill()
    world.wait(15.0)
    _publish(world, 3, 3.0)
    world.hand_over("n2")
    world.wait(4.0)
    world.form()


@scenario(node_counts=(1, 1), remove_acked=True, outdated="all")
def move_to_a_group_without_the_settings(world: Scenario) -> None:
    """A work queue takes its settings along to a recipient that does not list it (B478)."""
    world.form()
    _outdate(world, world.groups[1].leader())
    _publish(world, 3)
    world.do(_connect(world).command("change.channels.move", channel="a", to="us"))
    world.until(lambda: world.counts["moves"], "the channel did not move")
    world.wait(5.0)


@scenario(node_counts=(1,), full_msgs=1)
def publish_directly_after_an_ack(world: Scenario) -> None:
    """An ack makes room as soon as the leader has received it (B475)."""
    world.form()
    worker = _join(world, world.record("a", Kind.GROUP), client := _connect(world))
    worker.hung_until = world.time.now + 1000.0
    for seq in range(1, 5):
        client.publish("a")
        world.wait(0.02)
        worker.ack(seq)
    if world.retention.refused:
        raise ViolationError("B475", f"{sorted(world.retention.refused)} were refused after the previous job's ack")


@scenario(node_counts=(1,), single_active=True, hb_timeout_s=1)
def rolling_deployment(world: Scenario) -> None:
    """Replacing every worker, oldest first, interrupts a long job only once (B481)."""
    world.form()
    recording = world.record("a", Kind.GROUP, ack_wait_s=30)
    workers, finished_at = [_join(world, recording) for _ in range(3)], world.time.now + 5.0
    for worker in workers:
        worker.hung_until = finished_at
    _publish(world, 1)
    for worker in workers:
        _join(world, recording).hung_until = finished_at
        world.do(worker.end(SUBJECTS.close))
        world.wait(1.0)
    if len(sent := world.sent["a", recording.name]) != 2:
        raise ViolationError("B481", f"the job did not go straight to a new worker: {sent}")


def _replace_hung_member(world: Scenario, max_in_flight: int = 1000) -> Worker:
    """Make the second of three queue members the active one, and return it. It is neither the oldest nor newest."""
    world.form()
    recording = world.record("a", Kind.GROUP, max_in_flight=max_in_flight, ack_wait_s=1)
    first, second = _join(world, recording), _join(world, recording)
    first.hung_until = world.time.now + 5.0
    for _ in range(6):
        _publish(world, 2)
    world.wait(5.0)
    _join(world, recording)
    sent = world.sent["a", recording.name]
    if len({one.member for one in sent}) != 2:
        raise ViolationError("B482", f"the hung member was not replaced once: {sent}")
    return second


@scenario(node_counts=(1,), single_active=True, hb_timeout_s=1)
def hung_member_with_a_full_window(world: Scenario) -> None:
    """The member that replaces a hung one gets the pending messages before any new ones (B481, B482)."""
    _replace_hung_member(world, 3)


@scenario(node_counts=(1,), single_active=True, hb_timeout_s=1, max_deliveries=5)
def takeover_with_a_suspect(world: Scenario) -> None:
    """A new active queue member gets the suspect first, and then the other pending messages in order (B455, B481)."""
    world.form()
    recording, publisher = world.record("jobs", Kind.GROUP, ack_wait_s=5), _connect(world)
    first, _, second = (_join(world, recording) for _ in range(3))
    first.hung_until = second.hung_until = world.time.now + 60.0
    for worker in (first, second):
        publisher.publish("jobs")
        publisher.publish("jobs")
        world.wait(0.5)
        world.do(worker.request("nak", 1, 0.0))  # so that only message 2 is interrupted twice in a row
        world.wait(0.1)
        world.do(worker.end(SUBJECTS.close))
    world.wait(3.0)
    last = [(one.sequence, one.is_trial) for one in world.sent[recording.channel, recording.name][-4:]]
    if last[0] != (2, True) or sorted(last[1:]) != [(1, False), (3, False), (4, False)]:
        raise ViolationError("B455", f"message 2 was not the only suspect: {last}")


@scenario(node_counts=(1,), single_active=True, hb_timeout_s=1)
def member_that_leaves_with_one_message(world: Scenario) -> None:
    """With MaxInflight 1, messages stay in strict order when the active queue member leaves (B481, B484)."""
    world.form()
    recording = world.record("a", Kind.GROUP, max_in_flight=1)
    first, _ = _join(world, recording), _join(world, recording)
    first.hung_until = world.time.now + 1000.0
    _publish(world, 3)
    world.do(first.end(SUBJECTS.close))


def _keep_role(world: Scenario, disturb: Callable[[], object]) -> None:
    _replace_hung_member(world)
    _publish(world, 2, 0.0)
    disturb()
    _publish(world, 2)


@scenario(single_active=True, hb_timeout_s=1)
def active_member_across_leader_changes(world: Scenario) -> None:
    """The active queue member stays active through a leadership transfer, a failover and a full restart (B480)."""

    def change_leaders() -> None:
        world.hand_over(world.others(world.serving().host.node_id)[0])
        world.form()
        _publish(world, 2)
        _fail_over(world)
        _publish(world, 2)
        for process in world.group.running():
            process.kill()
        world.form()

    _keep_role(world, change_leaders)


@scenario(node_counts=(1, 1), single_active=True, hb_timeout_s=1)
def active_member_across_a_move(world: Scenario) -> None:
    """The active queue member stays active when its channel moves to another cluster group (B480)."""

    def move() -> None:
        world.do(_connect(world).command("change.channels.move", channel="a", to="us"))
        world.until(lambda: world.counts["moves"], "the channel did not move")

    _keep_role(world, move)


@scenario(node_counts=(1,), single_active=True, hb_timeout_s=1)
def delay_of_the_active_member(world: Scenario) -> None:
    """An active queue member is not replaced as hung while it waits for its own NAK delay to end (B482)."""
    worker = _replace_hung_member(world)
    worker.hung_until = world.time.now + 3.5
    _publish(world, 1)
    world.do(worker.request("nak", 13, 3.0))


@scenario(node_counts=(1,), single_active=True, hb_timeout_s=1)
def standby_that_has_been_idle(world: Scenario) -> None:
    """A standby that becomes the active queue member gets a full ack wait, however long it was idle (B482)."""
    world.form()
    recording = world.record("a", Kind.GROUP, ack_wait_s=1)
    first, _ = _join(world, recording), _join(world, recording)
    world.wait(3.0)
    first.hung_until = world.time.now + 1000.0
    _publish(world, 1)
