"""Scripted scenarios in which the server must neither withhold a message nor send it early."""

from collections.abc import Callable

from tests.support.checkers.history import Kind, Outcome, Received, Recording, Requested

from .client import SUBJECTS, Client, Subscription
from .reads import ReadSpeed
from .scenarios import Scenario, scenario
from .violation import ViolationError
from .worker import Worker


@scenario(node_counts=(1,), max_bytes=2_000_000)
def single_threaded_reader_of_a_small_channel(world: Scenario) -> None:
    """A slow reader answers probes seconds late, but must get every message before `max_bytes` removes it (B465)."""
    world.form()
    client, reader = Client(world, "me"), Client(world, "reader")
    reader.handler_s = 0.2
    world.do(client.connect())
    world.do(reader.connect())
    world.do(Subscription(reader, world.record("limited", Kind.PLAIN, ack_wait_s=30)).open())
    for _ in range(30):
        client.publish("limited", 200_000)
        world.wait(0.05)


def _join(world: Scenario, recording: Recording) -> Worker:
    """Add a queue member that sends no acks unless the test does."""
    client = Client(world, f"worker{next(world.numbers)}")
    world.do(client.connect())
    worker = Worker(client, recording, lambda: 1000.0)
    world.do(worker.open())
    return worker


def _postpone(world: Scenario, disturb: Callable[[Client], object]) -> None:
    """NAK a message with a delay, call `disturb`, replace all queue members, and wait for the redelivery."""
    world.form()
    client, recording = Client(world, "me"), world.record("a", Kind.GROUP, ack_wait_s=1)
    first = _join(world, recording)
    world.do(client.connect())
    client.publish("a")
    world.until(lambda: recording.seen, "the message did not arrive")
    world.do(first.request("nak", 1, 6.0))
    request = recording.events[-1]
    if not isinstance(request, Requested) or request.outcome is not Outcome.OK:
        raise ViolationError("B462", f"the request was not confirmed: {recording.events}")
    disturb(client)
    world.form()
    second = _join(world, recording)
    for member in (first, second):
        world.do(member.end(SUBJECTS.close))
        world.wait(0.2)
    last = _join(world, recording)
    left_s = (request.due_ns - world.time.now_ns) / 1e9
    world.until(lambda: isinstance(recording.events[-1], Received), "the delay did not end", left_s + 0.2)
    last.ack(1)


@scenario()
def delay_across_a_failover(world: Scenario) -> None:
    """A NAK delay survives a leader crash that directly follows the confirmation (B462, B464)."""
    _postpone(world, lambda _client: world.serving().kill())


@scenario(node_counts=(1, 1))
def delay_across_a_move(world: Scenario) -> None:
    """A NAK delay survives a channel move that directly follows the confirmation (B464)."""

    def move(client: Client) -> None:
        world.do(client.command("change.channels.move", channel="a", to="us"))
        world.until(lambda: world.counts["moves"], "the channel did not move")

    _postpone(world, move)


def _resume_from_a_cold_disk(world: Scenario, channel: str) -> None:
    """Two runs of a worker leave the same messages pending. After a reboot, the third must get all of them in order."""
    host, client = world.begin().host, Client(world, "me")
    recording = world.record(channel, Kind.DURABLE, max_in_flight=8)
    world.do(client.connect())
    for _ in range(12):
        client.publish(channel, 9000)  # each message has its own block
        world.wait(0.05)
    for _ in range(2):
        world.do((worker := Subscription(client, recording, lambda: 1000.0)).open())
        world.wait(0.3)
        world.do(worker.end(SUBJECTS.close_subscription))
    host.process.kill()
    host.reads = ReadSpeed(miss=1.0, delay_s=0.02)
    world.start(host)
    world.form()
    earlier = len(recording.events)
    world.do(Subscription(client, recording).open())
    world.come_to_rest()
    seqs = [one.sequence for one in recording.events[earlier:] if isinstance(one, Received)]
    if seqs != [*range(1, 13)]:
        raise ViolationError("B284", f"the resumed durable gets {seqs}")


@scenario(node_counts=(1,), weather="rough", tail_max_bytes=0)
def durable_resumes_from_a_cold_disk(world: Scenario) -> None:
    _resume_from_a_cold_disk(world, "a")


@scenario(node_counts=(1,), weather="rough", tail_max_bytes=0, max_deliveries=5)
def durable_with_suspects_resumes_from_a_cold_disk(world: Scenario) -> None:
    _resume_from_a_cold_disk(world, "jobs")
