"""A scripted scenario in which an operator pauses a service, and the planted defects that it detects."""

from collections.abc import Iterator

from server.broker.delivery import dispatcher
from server.broker.delivery.redelivery.redelivery import Redelivery
from server.broker.delivery.router import DeliveryRouter
from tests.support.checkers.history import Kind, Recording

from .client import SUBJECTS, Client, Link
from .defects import DEFECTS, Defect
from .pauses import Service
from .scenarios import Scenario, scenario
from .violation import ViolationError
from .worker import Worker


def _connect(world: Scenario) -> Client:
    client = Client(world, f"client{next(world.numbers)}")
    world.do(client.connect())
    return client


def _start_worker(world: Scenario, recording: Recording) -> Worker:
    worker = Worker(_connect(world), recording)
    world.do(worker.open())
    return worker


@scenario(max_deliveries=1)
def outage_with_a_pause_and_a_failover(world: Scenario) -> None:
    """A pause saves the jobs of a service whose database is down, although they have a single attempt (B500, B501)."""
    world.form()
    operator, publisher = Link(world, "on-call"), _connect(world)
    recording = world.record("jobs", Kind.GROUP, ack_wait_s=1)
    service = Service.of(recording)

    # The database fails, so the worker finishes none of the three jobs that it receives.
    worker = _start_worker(world, recording)
    worker.hung_until = world.time.now + 1000.0
    for _ in range(3):
        publisher.publish("jobs")
    world.until(lambda: len(recording.seen) == 3, "the worker got no jobs")
    if not world.do(world.pauses.pause(operator, service)):
        raise ViolationError("B500", "the pause was refused")

    # The pause outlasts a NAK, several ack waits, the leader and the worker.
    world.do(worker.request("nak", 1))
    publisher.publish("jobs")
    world.wait(3.0)
    world.serving().kill()
    world.until(world.leader, "no leader was elected")
    world.form()
    world.do(worker.end(SUBJECTS.close))
    _start_worker(world, recording)
    world.wait(3.0)

    world.do(world.pauses.resume(operator, service))
    world.come_to_rest()
    if recording.dead_letters:
        raise ViolationError("B501", f"the outage caused the dead letters {recording.dead_letters}")


def _adopt_nothing(_router: DeliveryRouter, _channel_id: int) -> Iterator[None]:
    yield


_INIT = dispatcher.Dispatcher.__init__


def _start_unpaused(self: dispatcher.Dispatcher, *arguments: object) -> None:
    _INIT(self, *arguments)
    self.is_paused = False


DEFECTS |= {
    "pause_only_stored": Defect(
        "a pause does not stop the dispatchers that are running",
        lambda: [(DeliveryRouter, "adopt_pauses", _adopt_nothing)],
        "outage_with_a_pause_and_a_failover",
        ("B500",),
    ),
    "pause_not_inherited": Defect(
        "a new leader ignores the stored pauses",
        lambda: [(dispatcher.Dispatcher, "__init__", _start_unpaused)],
        "outage_with_a_pause_and_a_failover",
        ("B500",),
    ),
    "nak_in_a_pause_counts": Defect(
        "a delivery from before a pause can become an attempt",
        lambda: [(Redelivery, "excuse_deliveries", lambda _redelivery: None)],
        "outage_with_a_pause_and_a_failover",
        ("B501",),
    ),
}
