"""The parameters that a seed draws for simulated channel moves: latencies, clients and faults."""

from dataclasses import dataclass
from random import Random
from typing import Final

CHANNELS: Final = ("a.1", "a.2", "b")
"""The first two are on the list of `eu`, the last one on that of `us`."""

LISTS: Final = {"eu": ("a.*",), "us": ("b",)}

FAULTS: Final = ("end_leader", "end_at_step", "cut_leader", "cut_client", "pause", "lose_lease", "slow_link")


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """The parameters of one seed, in seconds, bytes and probabilities."""

    is_calm: bool
    faults: tuple[str, ...]
    fault_interval_s: float
    busy_s: float
    """How long channels move, and faults happen."""
    spans: list[list[float]]
    spike: float
    spike_s: float
    commit_s: float
    look_s: float
    move_interval_s: float
    publishers: int
    publish_interval_s: float
    payload_max_bytes: int
    subscribers: int
    stay_s: float
    """How long a subscription lasts on average."""
    ack_wait_s: int


def draw(random: Random, *, is_calm: bool) -> Profile:
    """The profile of a seed."""
    longest_s = random.choice((0.0005, 0.005, 0.02) if is_calm else (0.0005, 0.005, 0.02, 0.08))
    faults = () if is_calm else tuple(one for one in FAULTS if random.random() < 0.5) or FAULTS
    return Profile(
        is_calm=is_calm,
        faults=faults,
        fault_interval_s=random.choice((0.5, 1.0, 2.5)),
        busy_s=random.choice((4.0, 8.0)),
        spans=spans(random, longest_s),
        spike=0.0 if is_calm else random.choice((0.0, 0.0, 0.02)),
        spike_s=random.choice((0.01, 0.1)),
        commit_s=random.choice((0.0005, 0.005, 0.02)),
        look_s=random.choice((0.0, 0.0, 0.002)),
        move_interval_s=random.choice((0.05, 0.4, 1.5)),
        publishers=random.randint(1, 4),
        publish_interval_s=random.choice((0.002, 0.02, 0.1)),
        payload_max_bytes=random.choice((10, 200, 5000)),
        subscribers=random.randint(2, 6),
        stay_s=random.choice((0.5, 3.0, 100.0)),
        ack_wait_s=5 if is_calm else random.choice((1, 2, 5)),
    )


def spans(random: Random, longest_s: float) -> list[list[float]]:
    """Draw the latencies between three servers, such that no detour is faster than the direct route."""
    places = [random.random() * longest_s for _ in range(3)]
    return [[abs(one - other) for other in places] for one in places]
