"""The parameters that a seed draws first: the size of the cluster, its limits, its clients and its faults.

Each seed has its own mix of faults, because enabling all of them at once explores fewer states.
"""

from dataclasses import dataclass, field, replace
from random import Random
from typing import Final

from server.config.models.channel_limits import ChannelLimits
from store.constants import PENDING_MAX_BYTES, TAIL_MAX_BYTES
from tests.support.checkers.history import Kind
from tests.support.clocks import speeds

from .network import NetworkFaults
from .reads import ReadSpeed

CLUSTER_ID: Final = "simulated"

LISTS: Final = {"eu": ("a", "limited", "jobs", "dead.jobs", "scratch", "dead.scratch"), "us": ("b",)}
"""The channel list of each cluster group.

Limits and operators remove messages from `limited`. Some messages in `jobs` are never acked, and become dead letters.
`scratch` is exposed to every destructive command and limit, so its history is not judged.
"""

JUDGED: Final = ("a", "b", "limited", "jobs")

ALONE: Final = (
    *("crash", "crash_all", "crash_at_moment", "crash_at_step", "pause", "slow_disk", "starve", "stop", "reconnect"),
    *("cut_client", "block_client", "slow_routes", "cut_client_route"),
)
"""The faults that apply to a single node. They are methods of `faults.Faults`."""

FAULTS: Final = (
    *ALONE,
    *("crash_leader", "old_store", "lost_store", "empty_directory", "give_way", "change_members"),
    *("lose_messages", "cut", "one_way_cut", "isolate", "bridge", "slow_link"),
)

HARMLESS: Final = ("starve", "slow_disk")
"""The faults that must not depose a leader if each lasts at most `HARMLESS_S` (F16)."""

HARMLESS_S: Final = 0.3

WEATHERS: Final = ("rough", "harmless", "calm", "planned")
"""The kinds of run: with any faults, with only the `HARMLESS` ones, without faults, and with planned leader changes."""

COPY_LIMITS: Final = {
    "supplier.REPLY_BYTES": (1000, 3000, 50_000),
    "calls.WINDOW": (1, 2),
    "rounds.ROUND_S": (0.05, 0.3),
    "rounds.PLANNING_SHARE": (1.0,),
    "rounds.SMALL_BYTES": (0, 2000),
    "supplier.RANGES_MAX": (0, 3),
    "calls.TOGETHER_MAX": (1, 2),
    "calls.CHANNELS_PER_ITERATION": (1,),
    "target.UNWRITTEN_MAX_BYTES": (2000, 20_000),
}
"""Values for the constants in `server.cluster.catch_up` with which a few messages need many calls and rounds."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Profile:
    """The parameters of one run, in seconds, bytes and probabilities. The defaults are those of the scenarios."""

    node_counts: tuple[int, ...] = (3,)
    """The size of each cluster group."""
    is_grown: bool = False
    """Whether the cluster begins with one node, which the others join."""
    has_wildcard: bool = False
    """Whether the first cluster group lists `>`, so that it still receives publishes to channels that have moved."""
    shares_nats: bool = False
    """Whether each node of the second cluster group uses the NATS server of a node of the first."""
    has_secret: bool = False
    trailing_entries: int = 100_000
    max_payload: int = 1024 * 1024
    tail_max_bytes: int = TAIL_MAX_BYTES
    pending_max_bytes: int = PENDING_MAX_BYTES
    compaction_interval_s: float = 0.0
    max_msgs: int = 0
    max_bytes: int = 0
    max_age_s: int = 0
    max_deliveries: int = 2
    has_global_dead_letters: bool = False
    """Whether the second cluster group has the settings of `jobs` as global limits, so that `jobs` can move."""

    places: tuple[float, ...] = (0.0,)
    """The possible positions of NATS servers. See `Network.places`."""
    disk_s: tuple[float, ...] = (0.001,)
    """The possible durations of a host's journal write."""
    write_s: float = 0.02
    """The typical duration of a store transaction."""
    reads: ReadSpeed = field(default_factory=ReadSpeed)
    has_tiny_deletions: bool = False
    """Whether a transaction deletes so few dead blocks that crashes, snapshots and compactions meet the others."""
    has_tiny_load_cache: bool = False
    """Whether each result of a load evicts the previous one."""
    snapshot_nodes: tuple[int, ...] = ()
    """The numbers of the nodes that send and fetch only whole snapshots, like release 0.9.0. The first node is 1."""
    copy_limits: dict[str, float] = field(default_factory=dict)
    """The constants in `server.cluster.catch_up` that are replaced."""
    clock_cost_s: float = 0.0
    """The maximum time that reading the clock takes. If it is not zero, long tasks use up their time slices."""
    speeds: tuple[str, ...] = ()
    """The paths that are forced, although the server would choose them by measured time."""

    weather: str = "calm"
    busy_s: float = 0.0
    """How long clients, operators and faults are active."""
    faults: tuple[str, ...] = ()
    fault_interval_s: float = 1.0
    network: NetworkFaults = field(default_factory=NetworkFaults)
    slow_disk_s: float = HARMLESS_S
    snapshot_failure: float = 0.0
    lag_max_s: float = 0.0
    """The maximum extra delay of a slow route between clients and nodes, or between cluster groups."""
    rot: tuple[str, ...] = ()
    """The further events of a seed with bit rot. They are methods of `rot.world.Rot`."""
    is_encrypted: bool = False
    round_trip_s: float = 0.0
    """The round trip between the nodes of a `steady.Steady` cluster."""
    steady_channels: int = 1
    steady_rate: int = 50
    """The messages per second that such a cluster receives, in rotation on its `steady_channels`."""

    channels: tuple[str, ...] = ()
    """The checked channels that the clients use. There are few, so that clients share them."""
    publishers: int = 0
    burst_interval_s: float = 1.0
    padding_max_bytes: int = 10
    subscribers: int = 0
    handlers_s: tuple[float, ...] = (0.0,)
    """The values of `Link.handler_s`, which are assigned to the subscribers in rotation."""
    stay_s: float = 100.0
    """The average lifetime of a subscription."""
    ack_wait_s: int = 2
    command_interval_s: float = 1.0
    has_pauses: bool = False
    """Whether an operator pauses and resumes services."""
    request_share: float = 0.0
    """The share of deliveries that a subscriber answers with `in_progress`, `nak` or `term`."""
    transit_bytes: int = 0
    """A small replacement for the bytes in transit at which pacing begins, and for its lowest limit (B465), or 0."""
    pacing: str = "auto"
    ack_flush_interval_ms: int = 20
    hb_timeout_s: int = 10
    """A short timeout makes busy single-threaded clients fail their probes (B450)."""

    remove_acked: bool = False
    min_age_s: int = 0
    full_msgs: int = 0
    """The `max_msgs` at which the `JUDGED` channels other than `limited` refuse publishes, or 0."""
    full_bytes: int = 0
    """The `max_bytes` at which the same channels refuse publishes, or 0."""
    single_active: bool = False
    keep_for: tuple[str, ...] = ()
    outdated: str = ""
    """The setting that one node's older configuration lacks, or "all" if it has a `max_age` instead of work queues."""

    @property
    def queues(self) -> tuple[str, ...]:
        """The `JUDGED` channels that are work queues."""
        return tuple(one for one in JUDGED if self.remove_acked or (self.refuses and one != "limited"))

    @property
    def named(self) -> dict[str, Kind]:
        """The durable name and the kind of each service in `keep_for`."""
        return {one.partition(":")[0]: Kind.GROUP if ":" in one else Kind.DURABLE for one in self.keep_for}

    @property
    def refuses(self) -> bool:
        return bool(self.full_msgs or self.full_bytes)

    @property
    def settings(self) -> list[str]:
        """The names of the work queue settings that are on."""
        values = (self.remove_acked, self.min_age_s, self.refuses, self.single_active, self.keep_for)
        names = ("remove_acked", "min_age", "refuse_when_full", "single_active", "keep_for")
        return [name for name, value in zip(names, values, strict=True) if value]

    @property
    def is_flawless(self) -> bool:
        """Whether every request must succeed, and clients must notice nothing (B467)."""
        return self.weather in ("calm", "planned")

    @property
    def may_pause(self) -> bool:
        """Whether the trailing log is so short that a healthy follower can need a catch-up during a planned change."""
        return self.weather == "planned" and self.trailing_entries < 30

    def global_limits(self, *, is_outdated: bool) -> dict[str, object]:
        """Return the work queue settings. They are global, so that a channel keeps them when it moves."""
        if is_outdated and self.outdated == "all":  # only a work queue inherits `single_active`
            sizes = {"max_msgs": self.full_msgs, "max_bytes": self.full_bytes} if self.refuses else {}
            return sizes | {"max_age_ns": 10**9, "single_active": self.single_active and self.queues != JUDGED}
        limits = {"max_msgs": self.full_msgs, "max_bytes": self.full_bytes, "refuse_when_full": True}
        settings = (limits if self.refuses else {}) | {
            "remove_acked": self.remove_acked,
            "min_age_ns": self.min_age_s * 10**9,
            "single_active": self.single_active,
            "keep_for": self.keep_for,
        }
        return {name: value for name, value in settings.items() if not (is_outdated and name == self.outdated)}

    def limits(self) -> dict[str, ChannelLimits]:
        """Return the limits of every channel."""
        dropping = {"refuse_when_full": False} if self.refuses else {}
        unlimited = ChannelLimits(max_msgs=0, max_bytes=0, max_age_ns=0, **dropping) if self.queues else ChannelLimits()
        return dict.fromkeys((*LISTS["eu"], *LISTS["us"]), ChannelLimits()) | {
            "limited": ChannelLimits(
                max_msgs=self.max_msgs, max_bytes=self.max_bytes, max_age_ns=self.max_age_s * 10**9, **dropping
            ),
            "dead.jobs": unlimited,
            "jobs": ChannelLimits(max_deliveries=self.max_deliveries, dead_letters="dead.jobs"),
            "scratch": ChannelLimits(
                max_bytes=2000,
                max_subs=2,
                max_inactivity_ns=10**9,
                max_deliveries=1,
                dead_letters="dead.scratch",
                **dropping,
            ),
        }


def _with_work_queues(profile: Profile, random: Random) -> Profile:
    """Turn some of the work queue settings on, in about half of the seeds."""
    if random.random() < 0.5:
        return profile
    if random.random() < 0.6:
        profile = replace(profile, remove_acked=True, min_age_s=random.choice((0, 0, 2)))
    if random.random() < 0.45:
        full_msgs, full_bytes = random.choice(((1, 0), (4, 0), (20, 0), (0, 1000), (0, 20_000), (10, 5000)))
        channels = profile.channels
        if len(profile.node_counts) > 1:  # `limited` would inherit the setting in the second cluster group
            channels = tuple(dict.fromkeys(one.replace("limited", "a") for one in channels))
        profile = replace(profile, full_msgs=full_msgs, full_bytes=full_bytes, channels=channels)
    if random.random() < 0.6:  # a long `hb_timeout` would prevent replacements for the whole run (B482)
        profile = replace(profile, single_active=True, hb_timeout_s=random.choice((1, 1, 1, 3)))
    if profile.queues and random.random() < 0.5:
        profile = replace(profile, keep_for=random.choice((("audit",), ("mail:q",), ("audit", "mail:q"))))
    if profile.queues and profile.node_counts in ((3,), (5,)) and random.random() < 0.5:
        lacking = [one for one in profile.settings if one in ("refuse_when_full", "keep_for")]
        profile = replace(profile, outdated=random.choice(("all", *lacking)))
    return profile


def with_reads(profile: Profile, seed: int) -> Profile:
    """Draw how the stores are read. Loads stall only in the runs in which clients may have to wait."""
    random = Random(f"reads {seed}")
    choice = random.choice
    reads = ReadSpeed(miss=choice((0.0, 0.3, 1.0)), delay_s=choice((0.0002, 0.002, 0.005)))
    if not profile.is_flawless:  # these exceed the loader's `VALID_S`, and an election timeout
        reads = replace(reads, stall=choice((0.0, 0.03, 0.2)), stall_s=choice((0.2, 1.0, 4.0)))
    return replace(
        profile,
        reads=reads,
        tail_max_bytes=choice((0, 1000, profile.tail_max_bytes)) if reads.miss else profile.tail_max_bytes,
        has_tiny_deletions=random.random() < 0.3,
        has_tiny_load_cache=random.random() < 0.3,
    )


def with_copies(profile: Profile, seed: int) -> Profile:
    """Draw how a node catches up once the leader has trimmed the entries that it needs."""
    random = Random(f"copies {seed}")
    share = random.choice((0.0, 0.5, 0.9))
    limits = {name: random.choice(values) for name, values in COPY_LIMITS.items() if random.random() < share}
    if "target.UNWRITTEN_MAX_BYTES" in limits:  # a copy must still meet the deadlines of R19
        limits["target.UNWRITTEN_MAX_BYTES"] *= max(1, profile.padding_max_bytes // 1000)
    snapshot_nodes = random.choices(((), (1,), (2, 3), (1, 2, 3, 4, 5)), (7, 1, 1, 1))[0]
    return replace(profile, snapshot_nodes=snapshot_nodes, copy_limits=limits)


def draw(seed: int, node_counts: tuple[int, ...] = (), weather: str = "") -> Profile:
    """Return the profile of a seed. `node_counts` and `weather` are drawn too, unless they are given."""
    random = Random(f"profile {seed}")
    choice, delivery = random.choice, Random(f"delivery {seed}")
    drawn_counts = random.choices(((1,), (3,), (5,), (1, 1), (3, 1), (1, 3), (3, 3)), (3, 10, 1, 3, 1, 1, 1))[0]
    drawn_weather = random.choices(WEATHERS, (17, 1, 2, 0))[0] if seed % 10 != 9 else "planned"
    node_counts, weather = node_counts or drawn_counts, weather or drawn_weather
    longest_s = choice((0.0005, 0.005, 0.02, 0.08 if weather == "rough" else 0.02))
    profile = Profile(
        node_counts=node_counts,
        has_secret=random.random() < 0.3,
        trailing_entries=choice((0, 3, 30, 1000)),
        max_payload=choice((64 * 1024, 1024 * 1024)),
        tail_max_bytes=choice((1000, TAIL_MAX_BYTES)),
        pending_max_bytes=choice((20_000, PENDING_MAX_BYTES)) if weather == "rough" else PENDING_MAX_BYTES,
        compaction_interval_s=choice((0.0, 3.0)),
        max_msgs=choice((0, 5, 30)),
        max_age_s=choice((0, 0, 2)),
        max_deliveries=choice((1, 2, 3)),
        places=tuple(random.random() * longest_s for _ in range(3)),
        disk_s=(0.0003, 0.001, 0.004),
        write_s=choice((0.05, 0.15, 0.3)),
        clock_cost_s=choice((0.0, 0.0, 0.002)),
        speeds=speeds.draw(seed),
        weather=weather,
        busy_s=10.0 if len(node_counts) == 1 and weather == "rough" else 6.0,
        channels=tuple(dict.fromkeys((choice(("a", "b", "limited")), choice((*JUDGED, "jobs", "jobs"))))),
        publishers=random.randint(1, 3),
        burst_interval_s=choice((0.3, 0.6, 1.5)),
        padding_max_bytes=choice((10, 200, 5000, 300_000)),
        subscribers=random.randint(2, 5),
        stay_s=choice((1.0, 3.0, 100.0)),
        ack_wait_s=choice((1, 1, 2)),
        command_interval_s=choice((0.4, 1.5)),
        request_share=delivery.choice((0.0, 0.05, 0.3, 0.3)),
        transit_bytes=delivery.choice((0, 0, 100, 5000)),
        handlers_s=tuple(delivery.choice((0.0, 0.0, 0.03, 0.2)) for _ in range(3)),
        max_bytes=delivery.choice((0, 0, 1000, 20_000)),
        pacing=delivery.choice(("auto", "auto", "always", "never")),
        hb_timeout_s=delivery.choice((1, 10)),
        ack_flush_interval_ms=Random(f"acks {seed}").choice((20, 20, 20, 500, 1000)),
    )
    if len(node_counts) > 1:
        profile = replace(
            profile,
            has_wildcard=random.random() < 0.4,
            shares_nats=random.random() < 0.3,
        )
        if random.random() < 0.15:  # the global settings that let `jobs` move suit no other channel
            profile = replace(profile, channels=("jobs",), has_global_dead_letters=True)
    profile = _with_work_queues(profile, Random(f"work queues {seed}"))
    profile = with_copies(with_reads(profile, seed), seed)
    if weather == "calm":
        return profile
    if weather == "planned":
        return replace(profile, faults=("planned_change",), fault_interval_s=0.5)
    if weather == "harmless":
        return replace(profile, faults=HARMLESS, fault_interval_s=0.3)
    further = ("reverted_disk",) * (seed % 2) + ("crash_in_copy",) * 2 * (seed % 3 > 0)
    is_harsh = random.random() < 0.35
    return replace(
        profile,
        is_grown=random.random() < 0.2,
        faults=tuple(one for one in FAULTS if random.random() < 0.45) + further,
        fault_interval_s=choice((0.3, 0.6, 1.0, 2.0)) * len(node_counts),
        network=NetworkFaults(
            spike=choice((0.0, 0.02, 0.1)),
            spike_s=2.0 if is_harsh and random.random() < 0.5 else choice((0.02, 0.3)),
            loss=choice((0.005, 0.02, 0.05)) if is_harsh or random.random() < 0.2 else 0.0,
            duplicate=choice((0.0, 0.05)) if is_harsh else 0.0,
            is_fifo=not is_harsh,
            client_spike=choice((0.0, 0.0, 0.0, 0.02)),
            client_spike_s=choice((0.01, 0.1)),
        ),
        slow_disk_s=choice((0.05, 0.3, 0.8)),
        snapshot_failure=choice((0.0, 0.0, 0.2)),
        lag_max_s=choice((0.1, 0.5, 3.0, 3.0)),
    )


def with_many_copies(profile: Profile, seed: int) -> Profile:
    """Keep the log so short, and kill followers so often, that most of a rough seed's faults meet a copy."""
    faults = profile.faults + ("crash_in_copy",) * max(1, len(profile.faults) // 2)
    interval_s = min(profile.fault_interval_s, 0.6 * len(profile.node_counts))
    return replace(profile, trailing_entries=seed % 4, faults=faults, fault_interval_s=interval_s)
