"""Runs this node's Raft member, and reacts when it gains or loses leadership or its lease lapses or is renewed.

The *lease* is the period in which the leader knows that no other node can have been elected. A *promotion* starts the
components that serve clients, and a *handover* passes the clients' requests to a planned successor.
"""

import asyncio
import logging
import os
import secrets
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from raft.journal.sizing import trailing_bounds_for
from raft.journal.trailing import TrailingBounds
from raft.membership import GENESIS_BYTES, Configuration, Member
from raft.node import RaftNode
from server.broker.ingest.batches import PROGRESS_INTERVAL_S
from server.broker.limits.in_effect import way_out_of_loss
from server.broker.retention.job_losses import JobLosses
from server.broker.retention.limit_warnings import LimitWarnings
from server.clock import clock_functions
from server.cluster.feature_level import FeatureLevel
from server.cluster.step_down import PREFERRED_TIMEOUT_S, TRANSFER_TIMEOUT_S, StepDown
from server.errors import ConfigError, NatsUnavailableError
from server.extensions.port import BuildExtensions
from server.nats.lobby import Lobby
from server.node import banner
from server.node.leader.commit_gate import CommitGate
from server.node.leader.components import NodeServices
from server.node.leader.leadership import Leadership
from server.node.leader.shell import FtLease
from server.node.reload.reloader import Reloader, ReloadPlan
from server.node.repair.healer import Healer
from server.node.role.limit_agreement import LimitAgreement
from server.node.role.memory_reports import MemoryReports
from server.node.role.routing import ClientRouter
from server.node.role.space_guard import SpaceGuard
from server.node.shutdown import Shutdown
from server.protocol import local_socket
from server.runtime import memory
from server.runtime.memory_gauge import find_gauge
from server.storage.damage.advice import advice_on
from server.storage.opening import NodeStorage
from store.errors import CorruptionError
from store.files.volume import read_volume
lazy from server.cluster.catch_up.copier import MessageCopier
lazy from server.cluster.ft.group import FtGroup
lazy from server.cluster.node import ClusterNode
lazy from server.cluster.partitioning.exchange import ChannelListExchange
lazy from server.monitoring.status.facts import NodeFacts
lazy from server.monitoring.status.watch import StatusWatch
lazy from server.node.role.handover import Handover

logger = logging.getLogger(__name__)

STOP_MAX_S: Final = 10.0
"""The timeout for stopping a leadership cleanly, in seconds. A hung NATS server or disk must not block the exit."""

STOP_CLUSTERED_MAX_S: Final = 3.0
"""The timeout for stopping a cluster's leader cleanly. It is short because the other nodes may be stopping too."""


class RaftRole:
    """Owns the Raft node, and creates a `Leadership` whenever the node is elected.

    If `cluster` is None, the node is a cluster of one that no other node can join.
    """

    def __init__(
        self,
        reloader: Reloader,
        data: NodeStorage,
        cluster: ClusterNode | None,
        group: FtGroup | None,
        router: ClientRouter,
        shutdown: Shutdown,
        extensions: BuildExtensions,
        exchange: ChannelListExchange | None,
    ) -> None:
        self._exchange = exchange
        self._extensions = extensions
        self._reloader = reloader
        self._stream_limits = reloader.options.limits
        """The limits at the start, or after the last reload that has not failed to update the streams."""
        self._data = data
        self._cluster = cluster
        self._ft_group = group
        self._router = router
        self._shutdown = shutdown
        loop = asyncio.get_running_loop()
        self._loop = loop

        self._limit_warnings = LimitWarnings()
        self._memory = None if reloader.options.nats_urls else find_gauge(os.environ)
        self._watch: StatusWatch | None = None
        self._on_leading: Callable[[], None] | None = None
        self._is_damage_logged = False
        self._ended_leaderships = 0
        self._lobby: Lobby | None = None
        self._promotion: asyncio.Task[None] | None = None
        self._started: asyncio.Future[None] = loop.create_future()
        """Completes when startup has succeeded or failed. A standalone server has started once it serves clients."""

        # The trailing entries are those that the log keeps for lagging nodes. A small volume limits them (O601).
        clustering = reloader.options.cluster
        trailing = None
        if clustering is not None and data.journal_directory is not None:
            wanted = TrailingBounds(entries_max=clustering.trailing_logs)
            trailing = trailing_bounds_for(read_volume(data.journal_directory), wanted)
        self.raft = RaftNode(
            member=Member(data.node_id, data.incarnation),
            log=data.log,
            writer=data.writer,
            state_machine=data.store,
            events=self,
            claim_space=self._claim_space,
            network=None if cluster is None else cluster.network,
            snapshots=None if cluster is None else cluster.snapshots,
            copier=self.copier,
            trailing=trailing,
            timing=None if clustering is None else clustering.timing(),
            is_diverged=data.is_diverged,
        )
        if data.is_diverged:
            _log_diverged()

        if cluster is None:
            self.level = FeatureLevel(lambda: data.store.state.used_level, announced=dict)  # there are no other nodes
        else:
            self.level = cluster.level
        self._limit_agreement = LimitAgreement(self.raft, data.store, cluster, is_ft=group is not None)
        self._limit_agreement.note_unknown_limits(reloader.unknown_limits)
        self._gate = CommitGate(self.raft, data.store)
        self.step_down = StepDown(self.raft, loop, end_leadership=self._end_leadership, on_fatal=shutdown.fail)
        self.space = SpaceGuard(data, self.raft, router, loop, reloader, self.step_down, self._node_facts)
        self._memory_reports = MemoryReports(self._memory, self.raft, loop)
        self._handover = None if cluster is None else Handover(cluster.link, self.raft, router, cluster.secret)
        self.healer = Healer(
            data,
            reloader.options,
            self.raft,
            cluster,
            self.step_down,
            shutdown.fail,
            self.space.gauge,
            refuse_publishes=router.set_store_deleted,
            facts=self._node_facts,
        )
        self._apply_limits()

    @property
    def copier(self) -> MessageCopier | None:
        return None if self._cluster is None else self._cluster.copier

    @property
    def has_started(self) -> bool:
        return self._started.done() and self._started.exception() is None

    async def start(self, lobby: Lobby | None, watch: StatusWatch | None, on_leading: Callable[[], None]) -> None:
        """Start the Raft node. `on_leading` is called whenever it has begun to serve clients.

        A standalone server then waits until it serves clients or a shutdown has been requested, and raises the error
        that prevents it from serving.
        """
        self._watch = watch
        self._on_leading = on_leading
        self.space.start()
        self.healer.start()

        if self._cluster is not None:
            self._memory_reports.start()
            self.raft.start()
            self._cluster.start(self.raft, self.step_down)
            self._started.set_result(None)  # startup does not wait for leadership; a failed promotion is fatal (O424)
            return

        # A standalone server is a cluster of one, which elects itself.
        self._lobby = lobby
        if self.raft.is_new:
            self.raft.form(Configuration.of(secrets.token_bytes(GENESIS_BYTES), [self.raft.member]))
        else:
            self.raft.start()

        outcomes: list[asyncio.Future[Any]] = [self._started, self._shutdown.status]
        await asyncio.wait(outcomes, return_when=asyncio.FIRST_COMPLETED)
        if self._started.done():
            self._started.result()

    async def stop(self) -> None:
        """Finish the client requests in progress, transfer leadership and close the Raft node."""
        self.space.stop()
        self._memory_reports.stop()
        await self.healer.stop()
        await self.step_down.stop()
        if self._handover is not None:
            self._handover.stop()
            defers_acks = self._reloader.options.ack_flush_interval_ns / 1e9 > PROGRESS_INTERVAL_S
            if not self._shutdown.is_fatal:
                await self._handover.leave(expects_deferred_acks=defers_acks)

        successor = await self._end_leadership(self.step_down.candidates())
        if self._cluster is not None:
            await self._cluster.stop()
        if self._shutdown.is_fatal:
            return  # nothing may be written after a fatal error

        if self._cluster is not None:
            # The successor holds the clients' requests, so it gets a chance before any other member may take over.
            if successor:
                await self.raft.transfer(PREFERRED_TIMEOUT_S, node_id=successor)
            await self.raft.transfer(TRANSFER_TIMEOUT_S)
        if self._handover is not None:
            await self._handover.wait()

        await self.healer.files.finish()
        await self.healer.stop()  # that check may have started a task, which must not outlive the scrubber
        await self.raft.close()
        if self.healer.scrubber is not None:  # last, because a slow disk must not delay the leadership transfer
            await self.healer.scrubber.close()

    def _claim_space(self, size: int) -> bool:
        """Connect the Raft node to the space guard, which needs the node and so is built after it."""
        return self.space.claim_space(size)

    def durable(self, index: int) -> None:
        """Trim the Raft log and let waiting proposals proceed, now that the store has written entries up to `index`."""
        self.raft.trim(index)
        self._gate.report_durable()
        if self._router.leadership is not None:
            self._router.leadership.finish_iteration()  # proposing pauses while too much data is unwritten

    def check_reload(self, plan: ReloadPlan) -> None:
        """Raise ConfigError if the new limits would remove unfinished jobs."""
        if not plan.changes_limits:
            return
        store = self._data.store
        old = self._reloader.options.limits.rules()
        new = plan.options.limits.rules()

        leadership = self._router.leadership
        if leadership is not None and leadership.is_serving:
            search = leadership.components.job_losses
        else:
            wall_ns, _ = clock_functions()
            search = JobLosses(store, None, wall_ns)
        if losses := list(search.of_reload(old, new)):
            name, setting, jobs = losses[0]
            others = f", and {len(losses) - 1} more queue(s) would lose jobs too" if len(losses) > 1 else ""
            raise ConfigError(
                f'work queue "{name}" has {jobs} unfinished job(s), which the new {setting} could remove{others}.'
                f" Correct its entry in store_limits, {way_out_of_loss(setting)}, or discard the jobs with"
                " `stan-admin channels purge`"
            )

    def apply_reload(self, plan: ReloadPlan) -> None:
        leadership = self._router.leadership
        self._limit_agreement.note_reload()
        self._limit_agreement.note_unknown_limits(self._reloader.unknown_limits)
        if plan.changes_limits:
            self._apply_limits()
            if leadership is not None:
                leadership.adopt_limits(plan.options.limits)
        if plan.changes_levels and leadership is not None:
            leadership.adopt_trace()

    async def finish_reload(self) -> str:
        """Pass raised limits on to the streams. A follower has nothing to do, because its limits are not in effect."""
        options, leadership = self._reloader.options, self._router.leadership
        if options.limits != self._stream_limits and options.jetstream.is_used and leadership is not None:
            old, new = self._stream_limits.rules(), options.limits.rules()
            if reason := await leadership.limit_streams(
                lambda name: new.limits_of(name).may_keep_more(old.limits_of(name))
            ):
                return (
                    f"the channels have the new limits, but their streams may still have the old ones ({reason})."
                    " Correct that, and reload the leader again before you rely on the new limits"
                )
        self._stream_limits = options.limits
        return ""

    def _apply_limits(self) -> None:
        """Pass the configured channel limits to the cluster node and the archiver, which need them on followers too."""
        if self._cluster is not None:
            self._cluster.adopt_limits(self._reloader.options.limits)
        if self._data.archiving is not None:
            self._data.archiving.adopt_limits(self._reloader.options)

    def on_fatal(self, error: BaseException) -> None:
        self._shutdown.fail(error)

    def on_removed(self) -> None:
        self._shutdown.request(0)

    def on_diverged(self) -> None:
        self._data.mark_diverged()
        _log_diverged()

    def on_link_changed(self) -> None:
        if self._cluster is not None:
            self._cluster.link_changed()
            self.space.update()

    def on_leading(self, term: int) -> None:
        """Start the broker, because this node is now the leader and has applied every entry committed before `term`."""
        if self._cluster is not None:
            logger.info("server became leader, performing leader promotion actions term=%d", term)
            self._cluster.on_leadership_gained()
        self._promotion = self._loop.create_task(self._promote(term))

    def _node_facts(self) -> Mapping[str, NodeFacts]:
        return {} if self._watch is None else self._watch.view.node_facts()

    def _cluster_tag(self) -> str:
        configuration = self.raft.configuration
        return "" if configuration is None else local_socket.tag(configuration.genesis)

    async def _promote(self, term: int) -> None:
        """Build the `Leadership` of `term`, and start serving clients. An error fails the start or stops the node."""
        store = self._data.store
        ft_group = self._ft_group
        wall_ns, monotonic_ns = clock_functions()
        held = None if self._handover is None else self._handover.take(term)

        try:
            self.space.leading()
            leadership = Leadership(
                NodeServices(
                    options=self._reloader.options,
                    parser=self._router.parser,
                    store=store,
                    connection=self._router.connection,
                    loop=self._loop,
                    follow_ups=self.raft.follow_ups,
                    raft=self._gate if store.is_commit_point else self.raft,
                    limit_warnings=self._limit_warnings,
                    extensions=self._extensions,
                    feature_level=self.level,
                    lobby=self._lobby,
                    held=held,
                    missed=None if self._exchange is None else self._exchange.missed,
                    limit_agreement=self._limit_agreement,
                    is_clustered=self._cluster is not None,
                    cluster_tag=self._cluster_tag,
                    lease=self.raft if ft_group is None else FtLease(self.raft, ft_group),
                    wall_ns=wall_ns,
                    monotonic_ns=monotonic_ns,
                    on_fatal=self.raft.fail,
                    on_unreadable=self._on_unreadable,
                    start_scrub=self.healer.scrub_all,
                    member_releases=self.raft.member_releases,
                    disk=self.space,
                    memory=self._memory,
                    follower_memory=self._memory_reports.received,
                    refusal=self._router.refusal,
                )
            )
            self._router.begin_leadership(leadership)
            await leadership.begin()

            if self._handover is not None and held is not None:
                leadership.when_answered(self._handover.answered)
            if self._on_leading is not None:
                self._on_leading()
            if self._lobby is not None:
                await self._lobby.close()
            await self._router.connection.wait_permitted()  # a subscription that NATS denies leaves clients unserved
        except Exception as error:  # noqa: BLE001  any error in this task stops the node and is logged
            if self._started.done():
                self._shutdown.fail(error)
            else:
                self._started.set_exception(error)
            return

        if not self._started.done():
            self._started.set_result(None)
        if self._cluster is not None:
            if self._exchange is not None:
                # When the other servers started, there may have been no leader here to report a channel conflict.
                self._exchange.send_again_soon()
            logger.info("finished leader promotion actions term=%d", term)
        logger.info("%s", banner.READY_LINE)

    def on_lost(self) -> None:
        """Stop serving clients because this node is no longer the leader, before any other callback can run (B396)."""
        if self._cluster is not None:
            logger.info("server lost leadership, performing leader stepdown actions")
            self._cluster.on_leadership_lost()

        if self._promotion is not None:
            self._promotion.cancel()
        self._router.end_leadership()
        self._gate.abandon()

        if self._cluster is not None:
            logger.info("finished leader stepdown actions")
            self._loop.call_later(memory.COLLECT_AFTER_S, self._free_ended_leaderships)

    def _free_ended_leaderships(self) -> None:
        """Count an ended leadership, and run a full garbage collection once enough of them have accumulated.

        The collection pauses the node, so it is rare, and does not run on a leader.
        """
        self._ended_leaderships += 1
        if self._ended_leaderships >= memory.ENDED_LEADERSHIPS_MAX and self._router.leadership is None:
            self._ended_leaderships = 0
            memory.collect_frozen()

    def on_suspended(self) -> None:
        """Stop sending replies and deliveries, because no quorum has renewed the leader's lease in time (B401)."""
        if self._router.leadership is not None:
            self._router.leadership.suspend()

    def on_resumed(self) -> None:
        """Resume sending replies and deliveries, because a quorum has renewed the leader's lease."""
        if self._router.leadership is not None:
            self._router.leadership.resume()
            if self._exchange is not None:
                self._exchange.send_again_soon()  # requests during the suspension went unanswered

    def _on_unreadable(self, error: CorruptionError) -> None:
        """Handle a corrupt stored message: step down if the healer cannot repair it, or log recovery advice once."""
        if self._cluster is not None:
            if self.healer.scrubber is None:
                self.step_down.begin()
        elif not self._is_damage_logged and (advice := advice_on(error, self._reloader.options)):
            self._is_damage_logged = True
            logger.error("unreadable messages are blocking their subscribers: %s", advice)

    async def _end_leadership(self, candidates: Sequence[str]) -> str:
        """End the leadership, first finishing the client requests in progress if entries can still be committed.

        Return the one of `candidates` that holds the later requests and will serve them if it is elected next, or "".
        """
        if self._promotion is not None:
            self._promotion.cancel()
            await asyncio.wait([self._promotion])

        leadership = self._router.leadership
        if leadership is None or self._shutdown.is_fatal:
            return ""

        store = self._data.store
        is_blocked_by_store = store.is_commit_point and store.write_error
        if is_blocked_by_store or not self.raft.is_confirmed:
            leadership.end()  # nothing can be committed
            return ""

        handover = self._handover
        if not (candidates and leadership.is_serving and handover):
            await self._stop_cleanly(leadership)
            return ""

        # These are steps 1 to 3 of `server.node.role.handover`. The caller then transfers the Raft leadership.
        term = self.raft.term
        record = self._router.parser.record()
        successor = await handover.announce(candidates, [*leadership.listener.subscriptions.values()], record)
        if successor:
            await leadership.until_no_request_waits()
        is_clean = await self._stop_cleanly(leadership)
        if not (is_clean and successor):
            return ""
        has_record = await handover.complete(successor, term, record)
        return successor if has_record else ""

    async def _stop_cleanly(self, leadership: Leadership) -> bool:
        """End `leadership`, and return whether it has finished its requests in time."""
        if leadership.shell.is_ended:
            return False

        clustered_s = STOP_CLUSTERED_MAX_S + 4 * self.raft.round_trip_s  # it commits up to four entries in turn
        try:
            async with asyncio.timeout(STOP_MAX_S if self._cluster is None else clustered_s):
                await leadership.stop()
        except (TimeoutError, NatsUnavailableError) as error:
            logger.warning("leadership did not stop cleanly: %r", error)
            leadership.end()
            return False
        return True


def _log_diverged() -> None:
    logger.error(
        "this node's history differs from the quorum's, because a disk was reverted to an earlier state: it keeps its"
        " data and takes no part in the cluster; see `stan-admin manual repair a-diverged-node`"
    )
