"""Implements `MonitoringSource`: reads the status and statistics of this node's components for monitoring."""

import asyncio
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from raft.engine import Role
from raft.node import RaftNode
from raft.node.statistics import NodeStatistics
from server.broker.channels import Channels
from server.broker.limits.in_effect import applicable_limits
from server.broker.publish_rates import PublishRates
from server.broker.recent_counts import GivenUp, RecentCount, RefusedWrite
from server.clock import now_ns
from server.cluster.quorum_loss import QuorumLoss, find_quorum_loss
from server.config.embedded.nats_jetstream import NatsJetStream
from server.config.models.channel_limits import EffectiveLimits, LimitRules
from server.config.models.model import Options
from server.extensions.jetstream.leadership.former_mirrors import FormerMirrors
from server.extensions.jetstream.records.status import MirrorOrSource
from server.monitoring.node_status import NodeStatus, ServerState, SnapshotSpace
from server.monitoring.source import (
    NO_DISPATCHERS,
    ROLES,
    DeliveryStatistics,
    Dispatchers,
    Internals,
    NodeTraffic,
    StorageLayout,
    StorageStatistics,
)
from server.monitoring.status.slow_disk import DiskSample, SlowDisk
from server.node.access.shared_settings import settings_digests
from server.node.leader.components import Components
from server.node.leader.leadership import Leadership
from server.node.nats_access import NatsAccess
from server.node.shutdown import Shutdown
from server.node.stages import Stages
from server.protocol import local_socket
from server.runtime import descriptors
from server.runtime.loop_timing import LoopLoad, TimedSelector
from server.storage.space.disk_gauge import DiskUsage
from store.files.volume import SIZELESS
from store.machine.state import State
from store.store import Store
lazy from server.extensions.moves.service import Moves, RunningMove

LAG_SAMPLE_INTERVAL_S: Final = 1.0

SNAPSHOT_SPACE_INTERVAL_S: Final = 5.0
"""Minimum seconds between two estimates of a snapshot's size, because with SQL an estimate scans all channels."""


@dataclass(slots=True)
class NodeMonitoringSource:
    """Monitoring's read-only view of this node. It works during every stage of startup."""

    server_id: str
    options: Callable[[], Options]
    """Returns the current options, which a reload may replace."""
    shutdown: Shutdown
    loop: asyncio.AbstractEventLoop
    selector: TimedSelector
    nats: NatsAccess
    stages: Stages
    awaiting_restart: Callable[[], Iterable[str]]
    """Returns the names of the changed settings that a reload could not apply."""
    started_ns: int = 0
    _is_caught_up: bool = False
    _snapshot_space: SnapshotSpace | None = None
    _snapshot_space_due_s: float = float("-inf")
    _rules: LimitRules | None = None
    _rules_built_from: Options | None = None
    """The options for which `_rules` is cached."""
    _digests: Mapping[str, int] = field(default_factory=dict)
    _digests_built_from: Options | None = None
    """The options for which `_digests` is cached."""
    _lag_ns: int = 0
    """How late the event loop ran the last sample's timer."""
    load: LoopLoad = field(default_factory=LoopLoad)
    _slow_disk: SlowDisk = field(default_factory=SlowDisk)
    _timer: asyncio.TimerHandle | None = None

    def start(self, started_ns: int) -> None:
        self.started_ns = started_ns
        self._sample(self.loop.time())

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def now_ns(self) -> int:
        return now_ns()

    def cluster_tag(self) -> str:
        configuration = None if self._raft is None else self._raft.configuration
        return "" if configuration is None else local_socket.tag(configuration.genesis)

    def state(self) -> State | None:
        return None if self.stages.data is None else self.stages.data.store.state

    def store(self) -> Store | None:
        if self.stages.data is None or self.shutdown.is_stopping or self.shutdown.is_fatal:
            return None
        return self.stages.data.store

    def limits_of(self, name: str) -> EffectiveLimits:
        """Return the limits that apply to a channel.

        They follow from this node's configuration, unless the leader overrides it to keep more messages (B478). Only
        the leader has a broker to ask.
        """
        if (broker := self._broker) is not None and name in broker.limits.overridden:
            return broker.limits.of(name)

        if self._rules is None or self._rules_built_from is not self.options():  # a reload replaces the options
            self._rules = self.options().limits.rules()
            self._rules_built_from = self.options()
        return applicable_limits(self._rules, name)

    def registry_of(self, name: str) -> Channels | None:
        """Return the leader's channel registry if it has the channel `name`."""
        broker = self._broker
        if broker is None or name not in broker.channels.by_name:
            return None
        return broker.channels

    def publish_rates(self) -> PublishRates | None:
        leadership = self._leadership
        if leadership is None or not leadership.is_serving or leadership.shell.is_suspended:
            return None
        return leadership.components.publish_rates

    def dispatchers(self) -> Dispatchers:
        broker = self._broker
        return NO_DISPATCHERS if broker is None else broker.delivery.dispatchers

    def offline_counts(self) -> Mapping[int, Mapping[int, int]]:
        broker = self._broker
        return {} if broker is None else broker.channels.offline_counts

    def given_up(self) -> Mapping[int, GivenUp]:
        broker = self._broker
        return {} if broker is None else broker.delivery_context.given_up

    def traffic(self) -> NodeTraffic:
        return NodeTraffic() if self.stages.router is None else self.stages.router.traffic()

    def internals(self) -> Internals:
        broker = self._broker
        child = self.nats.child
        return Internals(
            raft=None if self._raft is None else self._raft.statistics(),
            delivery=None if broker is None else _delivery(broker),
            counted_since_ns=None if broker is None else broker.delivery_context.created_ns,
            storage=self._storage(),
            child=None if child is None else child.statistics(),
            nats_reconnects=0 if self.stages.router is None else max(self.stages.router.connects - 1, 0),
            silent_subscriptions=0 if self.stages.router is None else self.stages.router.silent_subscriptions,
            last_loop_lag_ns=self._lag_ns,
            longest_iteration_s=self.selector.longest_s,
            loop_load=self.load.share,
            level=None if self.stages.role is None else self.stages.role.level,
            is_caught_up=self._has_caught_up(),
            reachable=() if self._raft is None else {member.node_id for member in self._raft.peer_infos()},
            quorum_loss=self._quorum_loss(),
            certificates=() if self.stages.certificates is None else self.stages.certificates.files(),
        )

    def _quorum_loss(self) -> QuorumLoss | None:
        raft = self._raft
        return None if raft is None else find_quorum_loss(raft.member, raft.configuration, raft.peer_infos())

    def status(self) -> NodeStatus:
        stages = self.stages
        raft = None if self._raft is None else self._raft.statistics()
        leadership = self._leadership
        broker = self._broker
        is_failed = self.shutdown.is_fatal or self.shutdown.is_stopping
        is_leading = leadership is not None and leadership.is_serving
        is_clustered = self.options().cluster is not None
        has_raft_leader = raft is not None and raft.leader_id is not None and not raft.is_suspended
        has_ft_leader = self._is_standby() and stages.ft_group is not None and stages.ft_group.has_active

        # A node that waits for more of the original's nodes to be replaced must appear ready, although Raft has not
        # started. Otherwise a rolling update would never replace the next one.
        needs_raft = is_clustered and not self._awaits_takeover

        role = stages.role
        healer = None if role is None else role.healer
        healing = healer or stages.rebuild
        copy = None if role is None or role.copier is None else role.copier.progress()
        snapshot_status = "" if raft is None else raft.snapshot_status
        return NodeStatus(
            server_id=self.server_id,
            state=self._state(is_clustered=is_clustered),
            role=self._role_name(raft, is_clustered=is_clustered),
            node_id=self._node_id(is_clustered=is_clustered),
            started_ns=self.started_ns,
            is_failed=is_failed,
            is_recovered=stages.data is not None,
            is_serving=is_leading and raft is not None and not raft.is_suspended,
            is_clustered=is_clustered,
            is_leader_known=has_raft_leader or has_ft_leader,
            lag_entries=0 if raft is None else max(raft.commit_index - raft.last_applied, 0),
            is_nats_connected=self._is_connected(),
            nats_refusal=self.nats.refusal,
            is_nats_unresponsive=stages.router is not None and stages.router.connection.is_unresponsive,
            are_queue_groups_blocked=leadership is not None and leadership.are_queue_groups_blocked(),
            is_standby=self._is_standby(),
            has_other_store=self._is_standby() and stages.ft_group is not None and stages.ft_group.has_other_store,
            takeover_obstacle=stages.takeover.obstacle,
            is_member=not needs_raft or (raft is not None and raft.is_member),
            is_in_sync=not needs_raft or (raft is not None and raft.is_in_sync),
            is_diverged=raft is not None and raft.is_diverged,
            snapshot_status=snapshot_status if copy is None else copy.describe(),
            copy=copy,
            store_error="" if stages.data is None else stages.data.store.write_error,
            unreadable=self._unreadable(),
            damage="" if healing is None else healing.damage,
            set_aside="" if healer is None else healer.set_aside,
            scrub=None if healer is None else healer.status(),
            last_backup_s=None if healer is None else healer.files.last_backup_s,
            first_backup_attempt_s=None if healer is None else healer.files.first_attempt_s,
            shortage="" if stages.router is None else stages.router.shortage,
            is_backlog_full=broker is not None and broker.publish_gate.is_full,
            slow_write_ms=0 if is_failed else self._slow_disk.write_ms,
            awaiting_restart=tuple(self.awaiting_restart()),
            renewal_error=next((renewal.error for renewal in stages.renewals if renewal.error), ""),
            jetstream_fault="" if self.nats.child is None else self.nats.child.statistics().jetstream_fault,
            settings_digests=self._settings_digests() if is_clustered else {},
        )

    def _settings_digests(self) -> Mapping[str, int]:
        options = self.options()
        if self._digests_built_from is not options:  # a reload replaces the options
            self._digests = settings_digests(options)
            self._digests_built_from = options
        return self._digests

    def mirrors_and_sources(self) -> list[MirrorOrSource]:
        broker = self._broker
        bridge = None if broker is None else broker.channels.bridge
        return bridge.mirrors_and_sources() if isinstance(bridge, FormerMirrors) else []

    def moves(self) -> Iterator[RunningMove]:
        if (broker := self._broker) is None or not self.options().cluster_group:
            return iter(())
        return (move for extension in broker.extensions if isinstance(extension, Moves) for move in extension.running())

    def refusals(self) -> list[tuple[RefusedWrite, RecentCount]]:
        return [] if self._broker is None else self._broker.refusals()

    def storage_layout(self) -> StorageLayout | None:
        stages = self.stages
        if stages.data is None or (store := self.store()) is None:
            return None
        jetstream = NatsJetStream.of(self.options())
        return StorageLayout(
            data=stages.data.directory,
            journal=stages.data.journal_directory,
            streams=Path(jetstream.store_dir) if jetstream.store_dir else stages.streams,  # a reload may have set it
            has_jetstream=jetstream.is_enabled,
            live_bytes=0 if store.maintenance is None else store.maintenance.space().live_bytes,
            pending_bytes=store.pending_bytes,
            message_max_bytes=0 if stages.router is None else stages.router.parser.max_payload,
            is_compacted=self.options().file.compact_enabled,
            is_refusing=stages.router is not None and bool(stages.router.refusal),
        )

    def snapshot_space(self) -> SnapshotSpace | None:
        """Return the estimated size of this node's snapshot and its disk space for one, or None if they are unknown."""
        data = self.stages.data
        now_s = self.loop.time()
        if data is None or data.directory is None or self.shutdown.is_stopping or self.shutdown.is_fatal:
            return None

        if now_s >= self._snapshot_space_due_s:
            self._snapshot_space_due_s = now_s + SNAPSHOT_SPACE_INTERVAL_S
            self._snapshot_space = None
            usage = self._disk_usage()
            if usage.volume.total_bytes:
                # The snapshots that are being sent or received are temporary, so their space counts as free.
                room_bytes = max(usage.volume.free_bytes + usage.transit_bytes - usage.volume.reserve_bytes, 0)
                plain_bytes = sum(channel.total_bytes for channel in data.store.state.channels.values())
                self._snapshot_space = SnapshotSpace(data.store.copy_bytes(), room_bytes, plain_bytes)
        return self._snapshot_space

    def descriptors(self) -> tuple[int, int]:
        child = self.nats.child
        return descriptors.usage(0 if child is None else child.statistics().pid)

    @property
    def _raft(self) -> RaftNode | None:
        return None if self.stages.role is None else self.stages.role.raft

    @property
    def _leadership(self) -> Leadership | None:
        return None if self.stages.router is None else self.stages.router.leadership

    @property
    def _broker(self) -> Components | None:
        return None if self._leadership is None else self._leadership.components

    @property
    def _awaits_takeover(self) -> bool:
        return self.stages.takeover.connection is not None

    def _role_name(self, raft: NodeStatistics | None, *, is_clustered: bool) -> str:
        if is_clustered and raft is not None:
            return ROLES[raft.role]
        if self._awaits_takeover:
            return ROLES[Role.FOLLOWER]  # the probe of the former Helm chart needs a role
        return ""

    def _node_id(self, *, is_clustered: bool) -> str:
        if is_clustered and self.stages.data is not None:
            return self.stages.data.node_id
        return "" if self.stages.rebuild is None else self.stages.rebuild.node_id

    def _disk_usage(self) -> DiskUsage:
        return DiskUsage() if self.stages.role is None else self.stages.role.space.gauge.reading.usage

    def _unreadable(self) -> dict[str, int]:
        """Return the sequence at which a read has failed, for each channel that has one, by channel name."""
        if self.stages.data is None:
            return {}
        store = self.stages.data.store
        channels = store.state.channels_by_id
        return {channels[key].name: seq for key, seq in store.unreadable.items() if key in channels}

    def _is_standby(self) -> bool:
        is_ft_standby = self.stages.ft_group is not None and self.stages.data is None
        return self._awaits_takeover or is_ft_standby

    def _is_connected(self) -> bool:
        """Return whether this node is connected to NATS. A standby has only its connection for FT heartbeats."""
        if self.stages.takeover.connection is not None:
            return self.stages.takeover.connection.is_connected
        if self.stages.ft_group is not None and self.stages.data is None:
            return self.stages.ft_group.connection.is_connected
        return self.stages.router is not None and self.stages.router.connection.is_connected

    def _has_caught_up(self) -> bool:
        """Return whether this call or an earlier one found that the node had applied all committed entries."""
        if not self._is_caught_up and self._raft is not None:
            raft = self._raft.statistics()
            # A new leader learns the commit index only when its first entry is committed, and then starts serving.
            knows_commit_index = raft.is_serving if raft.role is Role.LEADER else raft.leader_id is not None
            has_applied_all = raft.commit_index > 0 and raft.last_applied >= raft.commit_index
            self._is_caught_up = knows_commit_index and has_applied_all
        return self._is_caught_up

    def _state(self, *, is_clustered: bool) -> ServerState:
        if self.shutdown.is_fatal:
            return ServerState.FAILED
        if self.shutdown.is_stopping:
            return ServerState.SHUTDOWN
        if self.stages.ft_group is not None:
            return ServerState.FT_STANDBY if self.stages.data is None else ServerState.FT_ACTIVE
        return ServerState.CLUSTERED if is_clustered else ServerState.STANDALONE

    def _storage(self) -> StorageStatistics | None:
        data = self.stages.data
        if data is None or self.shutdown.is_stopping or self.shutdown.is_fatal:
            return None

        written = data.writer.totals()
        file_bytes, map_bytes = data.store.sizes()
        usage = self._disk_usage()
        return StorageStatistics(
            durable_index=data.store.durable_index(),
            pending_bytes=data.store.pending_bytes,
            file_bytes=file_bytes if data.directory is not None else 0,
            map_bytes=map_bytes,
            disk_free_bytes=-1 if usage.volume is SIZELESS else usage.volume.free_bytes,
            is_disk_low=self.stages.router is not None and bool(self.stages.router.refusal),
            stream_sizes=() if self.stages.role is None else self.stages.role.space.stream_sizes,
            journal_first_index=data.log.first_index,
            journal_bytes=usage.journal_bytes,
            journal_sync_count=written.writes,
            journal_sync_ns=round(written.write_s * 1e9),
        )

    def _sample(self, due_s: float) -> None:
        """Measure the event loop's lag and load and the disk's speed. `due_s` is when this call should have run."""
        now_s = self.loop.time()
        self._lag_ns = max(0, round((now_s - due_s) * 1e9))
        self.load.sample(now_s, self.selector.busy_s)
        if self.stages.data is not None:
            self._slow_disk.add(
                DiskSample(now_s, self.stages.data.writer.totals(), self.selector.busy_s, self._lag_ns / 1e9)
            )

        next_due_s = now_s + LAG_SAMPLE_INTERVAL_S
        self._timer = self.loop.call_at(next_due_s, self._sample, next_due_s)


def _delivery(broker: Components) -> DeliveryStatistics:
    """Return the leader's delivery statistics for monitoring (O311).

    The pending, stalled and waiting counts may lag. They come from the last complete pass of a background check for
    stuck delivery, which visits a bounded number of subscriptions and queue groups at a time.
    """
    watchdog = broker.watchdog
    context = broker.delivery_context
    return DeliveryStatistics(
        subscriptions=broker.delivery.subscription_count,
        pending=watchdog.pending,
        delivered=context.totals.delivered,
        redelivered=context.totals.redelivered,
        stalled=watchdog.stalled,
        waiting=watchdog.waiting,
        is_counted=watchdog.has_counted,
    )
