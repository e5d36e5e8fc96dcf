"""Constructs and connects the components that run while a node is the leader, in dependency order."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from raft.node.follow_ups import FollowUps
from raft.node.proposals import Outcome
from server.broker.channels import Channels
from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.dead_letter_channels import DeadLetterChannels
from server.broker.delivery.dispatcher import Dispatcher
from server.broker.delivery.probes import Probes
from server.broker.delivery.router import DeliveryRouter
from server.broker.delivery.scheduler import Scheduler
from server.broker.delivery.watchdog import Watchdog
from server.broker.heartbeats import Heartbeats, HeartbeatSender
from server.broker.ingest.batches import Batches
from server.broker.ingest.parser import IngestParser
from server.broker.outgoing_requests import OutgoingRequests
from server.broker.publish_gate import PublishGate
from server.broker.refusal_log import RefusalLog
from server.broker.requests.administration import Administration
from server.broker.requests.client_merge import ClientMerge
from server.broker.requests.clients import Clients
from server.broker.requests.destinations import Destinations
from server.broker.requests.disconnects import Disconnects
from server.broker.requests.early_requests import EarlyRequests
from server.broker.requests.partition import Partition
from server.broker.requests.registration_check import RegistrationCheck
from server.broker.requests.subscriptions import Subscriptions
from server.broker.requests.transfer import ChannelTransfer, SubjectListener
from server.broker.retention.limit_warnings import LimitWarnings
from server.broker.retention.sweeper import Sweeper
from server.broker.unapplied import Unapplied
from server.cluster.partitioning.missed_connects import MissedConnects
from server.cluster.partitioning.ownership import Ownership
from server.cluster.subjects import PREFIX
from server.config.model import Options
from server.extensions.port import BrokerPort, BuildExtensions
from server.nats.connection import NatsConnection
from server.nats.lobby import Lobby
from server.node.leader.applied import AppliedEntries
from server.node.leader.flow_control import FlowControl
from server.node.leader.proposer import Proposer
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
    parser: IngestParser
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

    def __init__(self, services: NodeServices, shell: LeaderShell, listener: SubjectListener) -> None:
        options, store, parser, output = services.options, services.store, services.parser, shell.output
        state, wall_ns, monotonic_ns = store.state, services.wall_ns, services.monotonic_ns
        self.shell = shell
        self.subjects = Subjects(options.cluster_id, options.discover_prefix)
        former = state.former_subjects
        self.served: list[Subjects | ClientSubjects] = [self.subjects] if former is None else [self.subjects, former]
        """The sets of NATS subjects on which this server accepts client requests.

        The first is its own. After a data import, the second is that of the previous server, whose clients still use it
        (B12).
        """
        self.refusal_log = RefusalLog(state.channels, monotonic_ns)
        self.unapplied = Unapplied(state, parser.client_closed)
        self.batches = Batches(parser, shell, services.claim_level)
        heartbeats = Heartbeats(options.hb_interval_ns, options.hb_fail_count)
        scheduler: Scheduler[Dispatcher] = Scheduler(shell)
        self.requests = OutgoingRequests(shell)
        probes = Probes(
            shell=shell,
            parser=parser,
            alarms=scheduler.alarms,
            inbox_prefix=self.requests.inbox_prefix,
            timeout_ns=options.hb_timeout_ns,
            is_failing=heartbeats.is_failing,
            on_answer=heartbeats.probe_answered,
        )
        self.requests.on_unmatched = probes.handle
        self.context = DeliveryContext(
            store=store,
            output=output,
            batches=self.batches,
            scheduler=scheduler,
            probes=probes,
            monotonic_ns=monotonic_ns,
            wall_ns=wall_ns,
            max_payload=services.connection.max_payload,
            on_unreadable=services.on_unreadable,
            read_max_bytes=options.file.read_buffer_size,
        )
        self.delivery = probes.dispatchers = DeliveryRouter(self.context, parser)
        self.channels = Channels(
            state=state,
            parser=parser,
            batches=self.batches,
            rules=options.limits.rules(),
            max_channels=options.limits.max_channels,
            message_overhead=FILE_MESSAGE_OVERHEAD if options.store == "FILE" else 0,
            on_removed=self.delivery.forget,
            refusal_log=self.refusal_log,
            group=options.cluster_group,
        )
        self.context.limits_of = self.channels.limits_of
        self.sweeper = Sweeper(
            store=store,
            limit_warnings=services.limit_warnings,
            batches=self.batches,
            shell=shell,
            channels=self.channels,
            has_consumers=lambda channel: self.unapplied.has_online(channel) or self.channels.copier.is_behind(channel),
        )
        prefixes = [one.publish_prefix for one in self.served]
        self.publish_gate = PublishGate(
            state, parser, self.channels, prefixes, self.unapplied, self.refusal_log, services.refusal
        )
        self.flow_control = FlowControl(shell, self.batches, self.publish_gate)
        self.partition: Partition | None = None
        self.early_requests: EarlyRequests | None = None
        if options.partitioning:
            self.early_requests = EarlyRequests(shell)
            channels = Ownership(options.limits.channels, options.cluster_group, lambda: state.homes)
            self.partition = Partition(channels, self.publish_gate, self.early_requests, parser)
        destinations = Destinations(self.partition)
        self.context.dead_letter_channels = DeadLetterChannels(
            self.batches, self.publish_gate.storable, destinations.resolve, monotonic_ns
        )
        self.subscriptions = Subscriptions(
            store,
            parser,
            self.channels,
            self.batches,
            self.delivery,
            output,
            self.refusal_log,
            self.unapplied,
            self.sweeper,
            wall_ns,
            options.replace_durable,
            self.partition,
        )
        self.disconnects = Disconnects(
            state,
            self.batches,
            heartbeats,
            self.subscriptions,
            self.delivery,
            self.unapplied,
            shell,
            is_recording=bool(options.cluster_group),
        )
        self.heartbeat_sender = HeartbeatSender(
            heartbeats=heartbeats,
            state=state,
            requests=self.requests,
            shell=shell,
            timeout_s=options.hb_timeout_ns / 1e9,
            on_timed_out=self.disconnects.time_out,
            on_ended=self._heartbeat_ended,
        )
        self.clients = Clients(
            self.batches,
            output,
            self.requests,
            self.heartbeat_sender,
            self.disconnects,
            self.subjects,
            self.refusal_log,
            self.unapplied,
            self.early_requests,
            services.missed,
        )
        self.registration_check: RegistrationCheck | None = None
        if self.partition is not None:
            self.partition.connect_if_missed = self.clients.connect_if_missed
            merge = ClientMerge(state, shell, self.clients, is_move=False)
            self.registration_check = RegistrationCheck(
                self.clients,
                self.partition.early_requests,
                probes,
                merge,
                f"{PREFIX}.{options.cluster_id}.clients.",
                options.cluster_group,
            )
            self.subscriptions.is_current = self.registration_check.is_current
            self.partition.early_requests.on_unknown = self.registration_check.look_up_soon
        self.applied_entries = AppliedEntries(store, self.delivery, self.sweeper, shell)
        self.watchdog = Watchdog(self.delivery, shell, is_behind=lambda: self.applied_entries.is_busy)
        self.proposer = Proposer(
            shell=shell,
            batches=self.batches,
            propose=shell.propose,
            must_wait=self.applied_entries.is_behind,
            take_progress=self.delivery.take_progress,
            on_created=self.channels.created,
            on_applied=self.applied_entries.add,
            on_refused=self.applied_entries.refuse,
            on_lost=shell.end,
            on_fatal=services.on_fatal,
            on_backlog_changed=self.flow_control.update,
        )
        admin = Administration(
            state,
            shell,
            self.batches,
            self.channels,
            self.clients,
            self.disconnects,
            self.delivery,
            self.subscriptions,
            self.sweeper,
            self.unapplied,
        )
        transfer = (
            None
            if self.partition is None
            else ChannelTransfer(
                state,
                parser,
                self.batches,
                self.channels,
                self.partition,
                self.delivery,
                self.subscriptions,
                self.clients,
                listener,
                self.applied_entries.note_messages,
                services.limit_warnings.note_first_seq,
            )
        )
        port = BrokerPort(
            options,
            store,
            shell,
            admin,
            transfer,
            parser,
            self.batches,
            self.channels,
            self.publish_gate,
            self.partition,
            self.requests,
            listener.listen,
            services.connection.barrier,
            self.applied_entries.observers.append,
            destinations=destinations,
        )
        self.extensions = services.extensions(port)

    def _heartbeat_ended(self, client_id: str, is_answered: bool) -> None:
        self.context.probes.heartbeat_ended(client_id, is_answered=is_answered)
        if is_answered:
            self.clients.note_heard(client_id)
