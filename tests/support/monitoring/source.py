"""A fake node for the monitoring code, with statistics that the test chooses."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any

from server.broker.channels import Channels
from server.broker.delivery.ages import PendingAges
from server.broker.delivery.redelivery.promises import Promise, PromiseReason
from server.broker.limits.in_effect import applicable_limits
from server.broker.publish_rates import PublishRates
from server.broker.recent_counts import GivenUpCounts
from server.cluster.catch_up.progress import CatchUpProgress
from server.config.models.channel_limits import ChannelLimits, EffectiveLimits
from server.config.models.cluster import ClusterOptions
from server.config.models.model import Options, StoreLimits
from server.monitoring.node_status import NodeStatus, ScrubStatus, ServerState
from server.monitoring.source import Dispatchers, Internals, NodeTraffic, StorageLayout
from store.machine.state import State
from store.store import Store

NOW_NS = 1_932_452_430_500_000_000
"""The fake current time, 2031-03-28T08:20:30.5Z."""

STARTED_NS = NOW_NS - 90_010_500_000_000
"""The fake start time, which gives an uptime of 1d1h0m10.5s."""

STANDALONE = NodeStatus(
    server_id="k3Jd81Lw0ZQpVx7RtYb2Nc",
    state=ServerState.STANDALONE,
    role="",
    node_id="",
    started_ns=STARTED_NS,
    is_failed=False,
    is_recovered=True,
    is_serving=True,
    is_clustered=False,
    is_leader_known=True,
    lag_entries=0,
    is_nats_connected=True,
    scrub=ScrubStatus(finished_ns=1_500_000_000, found=3, is_running=True, repairs=2),
    last_backup_s=1_400_000_000,
    first_backup_attempt_s=1_300_000_000,
    copy=CatchUpProgress(remaining_bytes=900, bytes_per_s=30, is_outrun=True),
)

CLUSTERED = replace(STANDALONE, state=ServerState.CLUSTERED, role="Leader", node_id="b")

GROUPED = Options(
    cluster_id="orders",
    store="FILE",
    dir="data",
    partitioning=True,
    limits=StoreLimits(channels={"audit.*": ChannelLimits(max_msgs=50)}),
    cluster=ClusterOptions(node_id="b", group="eu"),
)
"""The options of a node in a cluster group (O474)."""

TRAFFIC = NodeTraffic(
    in_msgs=400,
    in_bytes=51_200,
    out_msgs=800,
    out_bytes=64_000,
    redelivered_msgs=3,
    lost_msgs=5,
    dead_letters=6,
    dropped_msgs=7,
    refused={"channel_full": 8},
)

NO_INTERNALS = Internals(
    raft=None,
    delivery=None,
    storage=None,
    child=None,
    nats_reconnects=0,
    silent_subscriptions=0,
    last_loop_lag_ns=0,
    longest_iteration_s=0.0,
    loop_load=0.0,
)


def stalled_dispatcher(key: int) -> Any:
    """Return a fake dispatcher that has made no progress for a second, and will retry in a minute."""
    context = SimpleNamespace(ages={key: PendingAges(10**9)}, monotonic_ns=lambda: 0)
    retry = Promise(PromiseReason.NAK, NOW_NS + 60 * 10**9)
    window = SimpleNamespace(counts={})
    return SimpleNamespace(
        key=key, context=context, window=window, role=None, lost_total=lambda: 0, latest_promise=lambda _seq: retry
    )


@dataclass(slots=True)
class MonitoringSource:
    """Implements the interface in `server/monitoring/source.py`. Each call returns the attributes' current values."""

    known: State | None
    """The replicated state, or None until it has been recovered."""
    current: Options = field(default_factory=Options)
    process: NodeStatus = STANDALONE
    counters: NodeTraffic = TRAFFIC
    rest: Internals = NO_INTERNALS
    served: Dispatchers = field(default_factory=dict)
    abandoned: GivenUpCounts = field(default_factory=GivenUpCounts)
    links: Sequence[object] = ()
    running_moves: Sequence[object] = ()
    opened: Store | None = None
    saved_counts: Mapping[int, Mapping[int, int]] = field(default_factory=dict)
    clock: Callable[[], int] = lambda: NOW_NS
    registry: Channels | None = None
    refused: Sequence[object] = ()
    layout: StorageLayout | None = None
    rates: PublishRates | None = None

    def limits_of(self, name: str) -> EffectiveLimits:
        return applicable_limits(self.current.limits.rules(), name)

    def registry_of(self, _name: str) -> Channels | None:
        return self.registry

    def publish_rates(self) -> PublishRates | None:
        return self.rates

    def store(self) -> Store | None:
        return self.opened

    def options(self) -> Options:
        return self.current

    def status(self) -> NodeStatus:
        return self.process

    def state(self) -> State | None:
        return self.known

    def dispatchers(self) -> Dispatchers:
        return self.served

    def offline_counts(self) -> Mapping[int, Mapping[int, int]]:
        return self.saved_counts

    def given_up(self) -> GivenUpCounts:
        return self.abandoned

    def traffic(self) -> NodeTraffic:
        return self.counters

    def internals(self) -> Internals:
        return self.rest

    def now_ns(self) -> int:
        return self.clock()

    def cluster_tag(self) -> str:
        return "5ca1ab1e"

    def descriptors(self) -> tuple[int, int]:
        return 41, 1024

    def storage_layout(self) -> StorageLayout | None:
        return self.layout

    def snapshot_space(self) -> None:
        return None

    def mirrors_and_sources(self) -> Sequence[object]:
        return self.links

    def moves(self) -> Sequence[object]:
        return self.running_moves

    def refusals(self) -> Sequence[object]:
        return self.refused
