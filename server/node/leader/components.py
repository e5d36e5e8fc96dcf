"""Constructs and connects the components that run while a node is the leader, in dependency order."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from raft.node.follow_ups import FollowUps
from raft.node.proposals import Outcome
from server.broker.delivery.context import Context
from server.broker.delivery.dead_letter_channels import DeadLetterChannels
from server.broker.delivery.dispatcher import Dispatcher
from server.broker.delivery.engine import Engine
from server.broker.delivery.probes import Probes
from server.broker.delivery.scheduler import Scheduler
from server.broker.delivery.watchdog import Watchdog
from server.broker.heartbeats.schedule import Heartbeats
from server.broker.heartbeats.sender import HeartbeatSender
from server.broker.ingest.batches import Batches
from server.broker.ingest.core import Core
from server.broker.ingest.proposer import Proposer
from server.broker.outgoing_requests import Requests
from server.broker.requests.administration import Administration
from server.broker.requests.awaiting_connect import EarlyRequests
from server.broker.requests.channels import Channels
from server.broker.requests.client_merge import ClientMerge
from server.broker.requests.clients import Clients
from server.broker.requests.destinations import Destinations
from server.broker.requests.disconnects import Disconnects
from server.broker.requests.partition import Partition
from server.broker.requests.publish import PublishGate
from server.broker.requests.refusal_log import RefusedRequests
from server.broker.requests.registration_check import RegistrationCheck
from server.broker.requests.subscriptions import Subscriptions
from server.broker.requests.transfer import ChannelTransfer, SubjectListener
from server.broker.requests.unapplied import Unapplied
from server.broker.retention.limit_warnings import LimitWarnings
from server.broker.retention.sweeper import Sweeper
from server.cluster.partitioning.missed_connects import MissedConnects
from server.cluster.partitioning.ownership import Ownership
from server.cluster.subjects import PREFIX
from server.config.model import Options
from server.extensions.port import BrokerPort, BuildExtensions
from server.nats.connection import NatsConnection
from server.nats.lobby import Lobby
from server.node.leader.applied import AppliedEntries
from server.node.leader.backpressure import FlowControl
from server.node.leader.shell import LeaderShell
from server.protocol.subjects import Subjects
from store.constants import FILE_MESSAGE_OVERHEAD
from store.errors import CorruptionError
from store.machine.state import ClientSubjects
from store.store import Store


@dataclass(frozen=True, slots=True)
class NodeServices:
    """The long-lived resources and callbacks that the broker uses whenever this node is the leader."""

    options: Options
    core: Core
    store: Store
    connection: NatsConnection
    loop: asyncio.AbstractEventLoop
    follow_ups: FollowUps
    propose: Callable[[Sequence[bytes], Callable[[Outcome], None], object], int]
    is_confirmed: Callable[[], bool]
    """Returns whether the leader's lease is valid (B401). It is called in every loop iteration, so it must be cheap."""
    wall_ns: Callable[[], int]
    monotonic_ns: Callable[[], int]
    on_fatal: Callable[[BaseException], None]
    on_unreadable: Callable[[CorruptionError], None]
    """Called on every failed attempt to read a message from the store (B238)."""
    extensions: BuildExtensions
    claim_level: Callable[[int], str] = lambda _level: ""
    """`FeatureLevel.claim`. The default suits a node without other cluster members."""
    refusal: str = ""
    """The error with which a new leader refuses publishes because storage is nearly full, or "" to accept them."""
    missed: MissedConnects | None = None
    """A record of clients' connect requests, so that the leader can register clients whose request it missed.

    With partitioning, another cluster group may have answered such a request.
    """
    lobby: Lobby | None = None
    """The temporary NATS connection that holds the client requests that arrived while the server was starting."""
    limit_warnings: LimitWarnings = field(default_factory=LimitWarnings)
    """Ensures that each channel limit warning is logged once per process, across leaderships (O215)."""
    is_clustered: bool = False
    """True if other nodes share this cluster ID, in which case the duplicate server check is skipped (B146)."""


class Components:
    """Constructs and wires together the broker objects that exist while this node is the leader. It has no logic."""

    def __init__(self, ports: NodeServices, shell: LeaderShell, listener: SubjectListener) -> None:
        options, store, core, outbox = ports.options, ports.store, ports.core, shell.outbox
        state, wall_ns, monotonic_ns = store.state, ports.wall_ns, ports.monotonic_ns
        self.shell = shell
        self.subjects = Subjects(options.cluster_id, options.discover_prefix)
        former = state.former_subjects
        self.served: list[Subjects | ClientSubjects] = [self.subjects] if former is None else [self.subjects, former]
        """The sets of NATS subjects on which this server accepts client requests.

        The first is its own. After a data import, the second is that of the previous server, whose clients still use it
        (B12).
        """
        self.refused = RefusedRequests(state.channels, monotonic_ns)
        self.unapplied = Unapplied(state, core.client_closed)
        self.batches = Batches(core, shell, ports.claim_level)
        heartbeats = Heartbeats(options.hb_interval_ns, options.hb_fail_count)
        scheduler: Scheduler[Dispatcher] = Scheduler(shell)
        self.requests = Requests(shell)
        probes = Probes(
            shell=shell,
            core=core,
            alarms=scheduler.alarms,
            inbox_prefix=self.requests.inbox_prefix,
            timeout_ns=options.hb_timeout_ns,
            is_failing=heartbeats.is_failing,
            on_answer=heartbeats.probe_answered,
        )
        self.requests.on_unmatched = probes.handle
        self.delivery = Context(
            store=store,
            outbox=outbox,
            batches=self.batches,
            scheduler=scheduler,
            probes=probes,
            monotonic_ns=monotonic_ns,
            wall_ns=wall_ns,
            max_payload=ports.connection.max_payload,
            on_unreadable=ports.on_unreadable,
            read_max_bytes=options.file.read_buffer_size,
        )
        self.engine = probes.dispatchers = Engine(self.delivery, core)
        self.channels = Channels(
            state=state,
            core=core,
            batches=self.batches,
            rules=options.limits.rules(),
            max_channels=options.limits.max_channels,
            message_overhead=FILE_MESSAGE_OVERHEAD if options.store == "FILE" else 0,
            on_removed=self.engine.forget,
            refused=self.refused,
            group=options.cluster_group,
        )
        self.delivery.limits_of = self.channels.limits_of
        self.sweeper = Sweeper(
            store=store,
            limit_warnings=ports.limit_warnings,
            batches=self.batches,
            shell=shell,
            channels=self.channels,
            has_consumers=lambda channel: self.unapplied.has_online(channel) or self.channels.copier.is_behind(channel),
        )
        prefixes = [one.publish_prefix for one in self.served]
        self.gate = PublishGate(state, core, self.channels, prefixes, self.unapplied, self.refused, ports.refusal)
        self.flow = FlowControl(shell, self.batches, self.gate)
        self.partition: Partition | None = None
        self.early: EarlyRequests | None = None
        if options.partitioning:
            self.early = EarlyRequests(shell)
            channels = Ownership(options.limits.channels, options.cluster_group, lambda: state.homes)
            self.partition = Partition(channels, self.gate, self.early, core)
        destinations = Destinations(self.partition)
        self.delivery.dead_letter_channels = DeadLetterChannels(
            self.batches, self.gate.storable, destinations.resolve, monotonic_ns
        )
        self.subscriptions = Subscriptions(
            store, core, self.channels, self.batches, self.engine, outbox, self.refused, self.unapplied, self.sweeper,
            wall_ns, options.replace_durable, self.partition,
        )  # fmt: skip
        self.departures = Disconnects(
            state, self.batches, heartbeats, self.subscriptions, self.engine, self.unapplied, shell,
            is_recording=bool(options.cluster_group),
        )  # fmt: skip
        self.prober = HeartbeatSender(
            heartbeats=heartbeats,
            state=state,
            requests=self.requests,
            shell=shell,
            timeout_s=options.hb_timeout_ns / 1e9,
            on_timed_out=self.departures.time_out,
            on_ended=self._heartbeat_ended,
        )
        self.clients = Clients(
            self.batches, outbox, self.requests, self.prober, self.departures, self.subjects,
            self.refused, self.unapplied, self.early, ports.missed,
        )  # fmt: skip
        self.registrations: RegistrationCheck | None = None
        if self.partition is not None:
            self.partition.connect_if_missed = self.clients.connect_if_missed
            merge = ClientMerge(state, shell, self.clients, is_move=False)
            self.registrations = RegistrationCheck(
                self.clients, self.partition.early, probes, merge,
                f"{PREFIX}.{options.cluster_id}.clients.", options.cluster_group,
            )  # fmt: skip
            self.subscriptions.is_current = self.registrations.is_current
            self.partition.early.on_unknown = self.registrations.look_up_soon
        self.applied = AppliedEntries(store, self.engine, self.sweeper, shell)
        self.watchdog = Watchdog(self.engine, shell, is_behind=lambda: self.applied.is_busy)
        self.proposer = Proposer(
            shell=shell,
            batches=self.batches,
            propose=shell.propose,
            must_wait=self.applied.is_behind,
            take_progress=self.engine.take_progress,
            on_created=self.channels.created,
            on_applied=self.applied.add,
            on_refused=self.applied.refuse,
            on_lost=shell.end,
            on_fatal=ports.on_fatal,
            on_backlog_changed=self.flow.update,
        )
        admin = Administration(
            state, shell, self.batches, self.channels, self.clients, self.departures, self.engine, self.subscriptions,
            self.sweeper, self.unapplied,
        )  # fmt: skip
        transfer = None if self.partition is None else ChannelTransfer(
            state, core, self.batches, self.channels, self.partition, self.engine, self.subscriptions, self.clients,
            listener, self.applied.note_messages, ports.limit_warnings.note_first_seq,
        )  # fmt: skip
        port = BrokerPort(
            options, store, shell, admin, transfer, core, self.batches, self.channels, self.gate, self.partition,
            self.requests, listener.listen, ports.connection.barrier, self.applied.observers.append,
            destinations=destinations,
        )  # fmt: skip
        self.extensions = ports.extensions(port)

    def _heartbeat_ended(self, client_id: str, is_answered: bool) -> None:
        self.delivery.probes.heartbeat_ended(client_id, is_answered=is_answered)
        if is_answered:
            self.clients.note_heard(client_id)
