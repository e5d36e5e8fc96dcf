"""Measures the fixed cost of a log entry, an ack that frees a window, a message to many subscribers, and a session.

    python benchmarks/calls.py

The cost is measured in Python calls, because their number does not depend on the machine or its load. The counts omit
what the simulation replaces: the event loop, sockets and the journal's files. The exit status is 1 if a count exceeds
its limit.
"""

import asyncio
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from statistics import median
from types import FrameType
from unittest.mock import patch

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from raft.node import spares
from tests.simulation.client import Client, Subscription
from tests.simulation.profile import Profile
from tests.simulation.scenarios import Scenario
from tests.support.checkers.history import Kind, Recording

COUNTED_PACKAGES = ("server.", "raft.", "store.", "stan_common.", "pysyncobj.")

GENERATED_FILE = "<string>"
"""The file name of generated constructors, whose calls are not counted."""

PUBLISHES = 16

LIMITS = {(1, "leader"): (143, 2), (3, "leader"): (289, 4), (3, "follower"): (98, 2)}
"""Calls (about 5% above the count) and event loop callbacks, by cluster size and role.

A node needs a callback for the publish or entry and one for its journal write. A leader also needs one for each
follower's response.
"""

DELIVERY_LIMITS = {"one-by-one": 57, "fan-out": 9}
"""Calls per delivered and acknowledged message on a standalone server with compiled loops, about 5% above the count."""

DELIVERIES = 1000

SESSION_LIMITS = (607, 6)
"""Calls (about 5% above the count) and event loop callbacks for a connect, a publish and a close on one node.

Each of the three is a log entry, and needs two callbacks.
"""

SESSIONS = 16


def count_calls(work: Callable[[], object]) -> tuple[Counter[str], Counter[str]]:
    """Return each node's Python calls during `work`, without those made by the checks, and its event loop callbacks."""
    counts: Counter[str] = Counter()
    callbacks: Counter[str] = Counter()
    check: FrameType | None = None

    def profile(frame: FrameType, event: str, _argument: object) -> None:
        nonlocal check
        if event == "return" and frame is check:
            check = None
        elif event == "call" and check is None:
            module = frame.f_globals.get("__name__", "")
            if module == "tests.simulation.checks":
                check = frame
                if frame.f_code.co_name == "after_call":
                    callbacks[frame.f_locals["process"].host.node_id] += 1
            elif module.startswith(COUNTED_PACKAGES) and frame.f_code.co_filename != GENERATED_FILE:
                process = getattr(asyncio._get_running_loop(), "owner", None)  # noqa: SLF001  None outside a loop
                if process is not None:
                    counts[process.host.node_id] += 1

    previous = sys.getprofile()
    sys.setprofile(profile)
    try:
        work()
    finally:
        sys.setprofile(previous)
    return counts, callbacks


def measure(node_count: int) -> Iterator[tuple[str, float, float]]:
    """Yield each node's role, calls and callbacks. The median sample has no heartbeat or store transaction."""
    with Scenario(0, Profile(node_counts=(node_count,), disk_s=(0.0001,), write_s=1.0)) as world:
        leader_id = world.begin().host.node_id
        client = Client(world, "me")
        world.do(client.connect())

        def publish() -> None:
            client.publish("a")
            world.until(lambda: not client.open, "no PubAck")
            world.wait(0.003)  # for the response of the slower follower

        publish()
        with patch.object(spares, "BUSY_S", 0):  # as under light traffic, each entry goes to both followers at once
            samples = [count_calls(publish) for _ in range(PUBLISHES)]
        for node_id in world.hosts:
            calls, callbacks = (median(counts[node_id] for counts in kind) for kind in zip(*samples, strict=True))
            yield "leader" if node_id == leader_id else "follower", calls, callbacks


def measure_delivery(load: str) -> float:
    """Return the mean calls per delivery, including its ack and its share of recording progress.

    In `one-by-one`, four queue members with MaxInflight 1 drain a backlog. In `fan-out`, one synchronous publisher
    sends to 50 subscriptions.
    """
    with Scenario(0, Profile(node_counts=(1,), disk_s=(0.0001,), write_s=1.0)) as world:
        leader_id = world.begin().host.node_id
        client = Client(world, "me")
        world.do(client.connect())
        is_queue = load == "one-by-one"
        kind, count, max_in_flight = (Kind.GROUP, 4, 1) if is_queue else (Kind.PLAIN, 50, 1024)

        def publish(messages: int) -> None:
            for _ in range(messages):
                client.publish("a")
            world.until(lambda: not client.open, "no PubAck")

        def drain() -> None:
            world.until(lambda: world.counts["deliveries"] >= DELIVERIES, "deliveries are missing")

        def fan_out() -> None:
            for _ in range(DELIVERIES // count):
                publish(1)
            drain()

        for _ in range(count):
            world.do(Subscription(client, Recording("d", "a", kind, max_in_flight, 30 * 10**9)).open())
        if is_queue:
            publish(DELIVERIES)
        before = world.counts["deliveries"]
        calls, _ = count_calls(drain if is_queue else fan_out)
        return calls[leader_id] / (world.counts["deliveries"] - before)


def measure_session() -> tuple[float, float]:
    """Return the median calls and callbacks for a new client that connects, publishes one message and closes."""
    with Scenario(0, Profile(node_counts=(1,), disk_s=(0.0001,), write_s=1.0)) as world:
        leader_id = world.begin().host.node_id

        def session(client: Client) -> None:
            world.do(client.connect())
            client.publish("a")
            world.until(lambda: not client.open, "no PubAck")
            world.do(client.close())

        samples = [count_calls(partial(session, Client(world, f"brief{number}"))) for number in range(SESSIONS)]
        calls, callbacks = (median(counts[leader_id] for counts in kind) for kind in zip(*samples, strict=True))
        return calls, callbacks


def main() -> int:
    """Print one line per node and load, and return the exit status."""
    status = 0
    for node_count in (1, 3):
        for role, calls, callbacks in measure(node_count):
            calls_max, callbacks_max = LIMITS[node_count, role]
            print(
                f"{role} of {node_count}: {calls:g} calls (limit {calls_max}), "
                f"{callbacks:g} callbacks (limit {callbacks_max})"
            )
            status |= not (0 < calls <= calls_max and 0 < callbacks <= callbacks_max)
    for load, limit in DELIVERY_LIMITS.items():
        calls = measure_delivery(load)
        print(f"{load}: {calls:.1f} calls per delivery (limit {limit})")
        status |= not 0 < calls <= limit
    calls, callbacks = measure_session()
    calls_max, callbacks_max = SESSION_LIMITS
    print(f"sessions: {calls:g} calls (limit {calls_max}), {callbacks:g} callbacks (limit {callbacks_max})")
    status |= not (0 < calls <= calls_max and 0 < callbacks <= callbacks_max)
    return status


if __name__ == "__main__":
    sys.exit(main())
