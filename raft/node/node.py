"""`RaftNode`, the interface through which the server uses Raft.

The node connects a `Replica`, which makes all Raft decisions, to the journal, the store, the network and snapshot
transfers. `Driver` schedules the work, and `LeaderRole` does a leader's work. These components call back into the node
through small protocols, which document the `on_` methods. An entry takes this path on the leader:

1. `RaftNode.propose` appends it to the log in memory, through `Consensus.propose`.
2. `Driver.replicate` sends it to the followers, and submits it to the journal writer.
3. `Driver._step` follows the fsync (`_on_written`) and each response (`receive`), and ticks once a quorum has it.
4. In `Consensus.tick`, PySyncObj commits the entry, and applies it to the store through `ReplicatedStore.apply`.
5. `Proposals._complete` passes the store's result to the proposer's callback.

After the first failure, the node reports the error to `on_fatal`, and applies, proposes and writes nothing more.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence
from random import Random, SystemRandom

from raft.consensus.admission import Admission, MembershipCallback
from raft.consensus.history_check import align_history
from raft.consensus.replica import Replica
from raft.engine import CONFIGURATION, RandomSource, Role, Timing
from raft.errors import NotLeaderError
from raft.journal.alignment import align_journal
from raft.journal.log import Log, LogEntry
from raft.journal.trailing import TrailingBounds, TrailingEntries
from raft.journal.writer import JournalWriter
from raft.membership import Configuration, Member, decode_optional_configuration
from raft.messages import AppendResponse, CatchUpRequest, Message, SnapshotMessage
from raft.space import SpaceLevel
from raft.state_machine import PreparedSnapshot, StateMachine
lazy from raft.peers.peers import Network, Peers
lazy from raft.snapshot.exchange import CatchUpCopier, SnapshotExchange, SnapshotPorts

from .driver import Driver, FsyncGate
from .events import NodeEvents
from .follow_ups import FollowUps
from .leader_role import LeaderRole
from .lease_keeper import LeaseKeeper
from .proposals import Done, Proposals
from .queries import NodeQueries
from .snapshot_need import SnapshotNeed
from .wakeup import CallScheduler

logger = logging.getLogger(__name__)
engine_logger = logging.getLogger("raft.engine")  # for Raft-internal events (O429)


class RaftNode(NodeQueries):
    """One member of a Raft cluster. Call `start`, then `propose` while `is_serving` is true, and finally `close`.

    All calls and callbacks run on the event loop's thread. The journal writer must report completion on that thread,
    and never call `done` inside `submit`. `loop` defaults to the running loop, and `random` to a generator that the
    system seeds. Without `network`, the node is standalone. `is_diverged` is whether an earlier run has reported
    `NodeEvents.on_diverged`. A follower appends entries only if `claim_space` returns true for their size in bytes.

    The constructor reconciles the Raft log with the last entry that the store has applied. It raises RecoveryError if
    the journal does not continue from the store's last entry, and SelfCheckError if PySyncObj is not the tested
    version.
    """

    def __init__(  # noqa: PLR0913  # keyword-only collaborators
        self,
        *,
        member: Member,
        log: Log,
        writer: JournalWriter,
        state_machine: StateMachine,
        events: NodeEvents,
        claim_space: Callable[[int], bool],
        is_diverged: bool,
        network: Network | None = None,
        snapshots: SnapshotPorts | None = None,
        copier: CatchUpCopier | None = None,
        trailing: TrailingBounds | None = None,
        loop: CallScheduler | None = None,
        random: RandomSource | None = None,
        timing: Timing | None = None,
    ) -> None:
        self.member = member
        self._log = log
        self._state_machine = state_machine
        self._events = events
        self._loop = asyncio.get_running_loop() if loop is None else loop
        self._timing = Timing() if timing is None else timing
        self.follow_ups = FollowUps(self._loop)
        """The queue of follow-ups. The server uses it too, so that a publish can complete in one loop iteration."""
        self._proposals = Proposals()

        if network is None:  # a standalone node has no lagging members to keep entries for
            self._trailing_bounds = TrailingBounds(0, 0)
        else:
            self._trailing_bounds = trailing or TrailingBounds()

        # Reconcile the log with the store before the replica reads either.
        missing_up_to = align_journal(log, *state_machine.last_applied(), can_fetch=snapshots is not None)
        self._need = SnapshotNeed(missing_up_to, copier)
        self._may_fetch = True
        if not missing_up_to:
            align_history(log, state_machine)
        self._trailing = TrailingEntries(log, self.last_applied)

        self._peers = None if network is None else Peers(member, network, self, self._loop.time)
        self._gate = FsyncGate(log)
        self._keepalive_sent_s = float("-inf")
        self._replica = Replica(
            me=member,
            log=log,
            store=state_machine,
            ports=self,
            # A store that needs a snapshot may hold an outdated configuration.
            applied=None if missing_up_to else decode_optional_configuration(state_machine.configuration()),
            clock=self._loop.time,
            random=Random(SystemRandom().getrandbits(64)) if random is None else random,  # noqa: S311  only for jitter
            timing=self._timing,
            claim_space=claim_space,
            records_history=network is not None,
            is_diverged=is_diverged,
        )
        self._update_declines_entries()
        self._history_check = self._replica.history_check
        if self._replica.is_alone:
            # There is no member to fetch a snapshot from, so missing entries raise RecoveryError.
            align_journal(log, *state_machine.last_applied(), can_fetch=False)

        self._consensus = self._replica.consensus
        self._lease = LeaseKeeper(self._replica, self._loop, self._timing, events)
        self.check_lease = self._lease.is_confirmed
        """Returns whether the leader's lease is valid. It is bound directly to save a function call on the hot path."""
        self._exchange = None if snapshots is None else SnapshotExchange(snapshots, self, self._loop.time, copier)
        self._admission = Admission(self._replica, self, self._loop.time)
        self._driver = Driver(
            node=self,
            replica=self._replica,
            log=log,
            writer=writer,
            gate=self._gate,
            peers=self._peers,
            carrier=None if network is None else network.carrier,
            exchange=self._exchange,
            loop=self._loop,
            follow_ups=self.follow_ups,
        )
        self._leader_role = LeaderRole(
            node=self,
            replica=self._replica,
            driver=self._driver,
            lease=self._lease,
            admission=self._admission,
            proposals=self._proposals,
            events=events,
        )
        self.receive = self._driver.receive
        """Handles frames from other nodes. Responses that need no fsync are sent before it returns."""

        if is_diverged and self._peers is not None:
            self._peers.set_diverged()
        self.configure_peers()

    # ---- commands

    def start(self) -> None:
        """Start the node. The only member of a cluster elects itself at once, and serves after the next fsync."""
        try:
            self._replica.start()
        except Exception as error:  # noqa: BLE001  # any error stops the node, and `fail` reports it
            self.fail(error)
        else:
            self._driver.tick()

    def form(self, configuration: Configuration) -> None:
        """Form a new cluster: log its first configuration, and start the node. Requires `is_new`."""
        assert self.is_new
        self._replica.form(configuration)
        self.configure_peers()
        self.start()

    def propose(self, parts: Sequence[bytes | memoryview], done: Done, encoded_from: object = None) -> int:
        """Append an entry that consists of `parts`, send it, start the journal write, and return the entry's index.

        `done` is called once with the outcome, after this method has returned. The last argument is the object that was
        encoded into `parts`, which the state machine receives so that it need not decode the entry.

        May be called from `done` and from `on_leading`. Raises NotLeaderError, and logs no entry, unless the
        node is serving.
        """
        if self._leader_role.is_stopped:
            raise NotLeaderError(None)
        if not self._leader_role.is_serving:
            leader = self._consensus.leader
            raise NotLeaderError(None if leader is None else leader.node_id)

        index = self._log[-1].index + 1
        on_result = self._proposals.add(index, self._consensus.term, done, encoded_from)
        self._consensus.propose(parts, on_result)
        self._driver.replicate()
        return index

    def trim(self, durable_index: int) -> None:
        """Discard the log entries that the store has made durable, which are those up to `durable_index`.

        Recent entries are kept for lagging members, and so are the entries after a snapshot that is being fetched. If
        applying had paused because the store had too much unwritten data, it resumes.
        """
        index = self._trailing.trim_index(durable_index, self._trailing_bounds)
        # A snapshot transfer may delay the trim only while the log is within its memory limit.
        if self._exchange is not None and self._log.bytes_in_memory < self._trailing_bounds.hold_bytes_max:
            index = self._exchange.trim_limit(index, self._log.first_index)

        if index and not self._need.missing_up_to:
            self._log.trim(index)
            if self._exchange is not None:
                self._exchange.server.set_log_start(self._log[0].index)

        if self._consensus.has_committed_unapplied:  # the state machine was full
            self._driver.tick_soon()

    def write_trim(self) -> None:
        """Persist the log's latest trim now, not with the next journal write, so that old segments can be freed."""
        if not self._leader_role.is_stopped:
            self._log.record_trim()
            self._driver.write()

    def discard_entries(self, last_index: int) -> bool:
        """Trim the entries up to `last_index` and persist that, even if a lagging member then needs a snapshot.

        Return whether all are gone. The log keeps its last two entries, and those from the store's last one onwards.
        """
        self._log.trim(min(last_index + 1, self._state_machine.durable_index()))
        if self._exchange is not None:
            self._exchange.server.set_log_start(self._log.first_index)
        self._log.record_trim()
        self._driver.write()
        return self._log.first_index > last_index

    def set_withdrawn(self, is_withdrawn: bool, *, may_fetch: bool) -> None:
        """Keep a node that has lost its files from accepting entries and from standing for election (O921).

        It still votes, by the log in its memory. A leader stays one until its owner transfers the leadership.
        `may_fetch` is whether a snapshot may replace the store.
        """
        self._replica.is_withdrawn = is_withdrawn
        self._may_fetch = may_fetch
        if self._exchange is not None and not may_fetch:
            self._exchange.stop_fetching()
        self._update_declines_entries()

    def set_space(self, level: SpaceLevel, headroom_mib: int, room_mib: int = 0) -> None:
        """Report this node's free disk space to the other nodes (O603)."""
        if self._exchange is not None and level is not SpaceLevel.OK:
            self._exchange.server.remove_unused()
        if self._peers is not None and not self._driver.is_closed:
            self._peers.set_space(level, headroom_mib, room_mib)
            self._driver.flush_links()

    def set_memory(self, limit_mib: int, used_mib: int) -> None:
        """Report this node's memory limit and usage to the other nodes (B486)."""
        if self._peers is not None and not self._driver.is_closed:
            self._peers.set_memory(limit_mib, used_mib)
            self._driver.flush_links()

    def admit(self, member: Member, done: MembershipCallback) -> None:
        """Handle a join request. `done` receives None if `member` is accepted, or the reason for refusal (O403)."""
        self._admission.admit(member, done)
        self._leader_role.advance_admission()

    def add_node(self, node_id: str, done: MembershipCallback) -> None:
        """Add a node at an operator's request. `done` is called when that is committed or refused (O430 to O434)."""
        self._admission.add(node_id, done)
        self._leader_role.advance_admission()

    def remove_node(self, node_id: str, done: MembershipCallback) -> None:
        """Remove a node at an operator's request. `done` is called when that is committed or refused."""
        self._admission.remove(node_id, done)
        self._leader_role.advance_admission()

    def set_hello_targets(self, node_ids: Sequence[str], peers_digest: int = 0) -> None:
        """Send hello messages to `node_ids` as well as to the cluster members, in order to connect to those nodes.

        They are the initial peers of a new cluster, or the leader that this node joins. `peers_digest` is a hash of the
        configured peer list, with which the nodes of a new cluster check that their lists agree.
        """
        if self._peers is not None:
            self._peers.set_hello_targets(node_ids, peers_digest)
            self.configure_peers()

    def link_restarted(self) -> None:
        """Start a new link session, because the connection was lost or replaced, and frames may have been lost."""
        if self._peers is not None and not self._driver.is_closed:
            self._peers.restart()
            self._driver.set_timer()

    async def transfer(self, timeout_s: float, *, keep_running: bool = False, node_id: str = "") -> bool:
        """Try for `timeout_s` to transfer leadership, and return whether this node is no longer the leader.

        The successor is `node_id` or, by default, the first member that has the whole log. Proposals are refused during
        the transfer and, because it normally precedes a shutdown, afterwards too. With `keep_running`, the node
        continues as a follower, even if no member took over in time. If the call is cancelled, proposals remain
        refused.
        """
        return await self._leader_role.transfer(timeout_s, keep_running=keep_running, node_id=node_id)

    async def close(self) -> None:
        """Refuse further proposals, finish the journal writes in progress, apply what they commit, and stop.

        Proposals that are still uncommitted complete as `Unknown`. The caller must close the log and the writer.
        """
        self._leader_role.is_stopped = True
        if self.leader is not None and self._consensus.has_committed_unapplied:  # a follower may have postponed them
            self._driver.tick_soon()
        await self._driver.wait_idle()
        self._end()

    def fail(self, error: BaseException) -> None:
        """Stop the node permanently, and call `on_fatal` once. The journal writer's `on_failure` must call this."""
        if self._driver.is_closed:
            return
        try:
            self._end()
        finally:
            self._events.on_fatal(error)

    def _end(self) -> None:
        """Stop all work at once. This is the last step of `close`, and the first of `fail`."""
        # Ending the leader role runs callbacks, which by then can neither propose an entry nor schedule a step.
        self._leader_role.is_stopped = True
        self._driver.close()
        self._leader_role.end()
        if self._exchange is not None:
            self._exchange.close()

    # ---- calls from `Consensus`, `Replica` and `Driver`

    def may_apply(self) -> bool:
        needs_snapshot = self._need.missing_up_to or self._need.is_incomplete
        return not (needs_snapshot or self._state_machine.is_full() or self._driver.is_closed)

    def on_store_ready(self) -> None:
        self._driver.step_soon()

    def encoded_from(self, index: int, term: int) -> object:
        return self._proposals.encoded_from(index, term)

    def on_applied(self, entries: list[LogEntry]) -> None:
        index = entries[-1].index
        size = 0
        has_configuration = False
        for command, _, _ in entries:
            size += len(command)
            has_configuration |= command[:1] == CONFIGURATION
        self._trailing.applied(index, len(entries), size)

        if has_configuration:
            self._replica.configuration_applied(index)
            self._leader_role.advance_admission()
        if self._consensus.is_leader and not self._leader_role.is_serving:
            self._leader_role.begin_if_ready(index)

    def on_heartbeat_due(self) -> float:
        return self._replica.send_heartbeats()

    def on_timer(self) -> None:
        self._leader_role.advance_admission_if_busy()

    def on_role_changed(self, old: Role, new: Role) -> None:
        self._replica.role_changed(old, new)
        engine_logger.info("role changed from=%s to=%s term=%d", old.name, new.name, self._consensus.term)
        if old is Role.LEADER:
            self._leader_role.end()
        self.configure_peers()

    def on_snapshot_needed(self, leader: Member, base_index: int) -> None:
        if self._exchange is not None and self._may_fetch:
            self._exchange.fetch_snapshot(leader, max(base_index, self._need.missing_up_to))
            self._update_declines_entries()

    def on_diverged(self) -> None:
        if self._peers is not None:
            self._peers.set_diverged()
        if self._exchange is not None:
            self._exchange.close()
        self._events.on_diverged()

    def on_configuration_changed(self) -> None:
        logger.info("configuration members=%s", ", ".join(self.configuration.node_ids if self.configuration else ()))
        self.configure_peers()

    # ---- snapshots

    @property
    def is_log_trimmed(self) -> bool:
        return self._log.first_index > 1

    @property
    def is_replacing_store(self) -> bool:
        """Whether this node waits for a snapshot because its store is damaged (see `replace_store`)."""
        return 0 < self._need.missing_up_to == self.last_applied

    @property
    def required_entry(self) -> tuple[int, int]:
        """The index and term of a committed entry that a snapshot must contain, or this node would forget entries."""
        index = max(self._need.missing_up_to, 1)
        applied_index, applied_term = self._state_machine.last_applied()
        if applied_index >= index:
            return applied_index, applied_term
        return index, self._log[index - self._log.first_index].term

    def _update_declines_entries(self) -> None:
        """Read whether the store holds an unfinished copy, and decide whether the replica accepts entries."""
        self._need.read_is_incomplete()
        self._replica.declines_entries = self._replica.is_withdrawn or self._need.declines_entries

    def replace_store(self) -> None:
        """Make this follower replace its damaged store with a snapshot from the leader (O912).

        Until then it applies nothing and does not stand for election. It still votes and acknowledges entries, because
        those promises rest on its journal.
        """
        if self.role is Role.FOLLOWER and self._exchange is not None:
            self._need.store_damaged(self.last_applied, self._loop.time())

    def keep_store(self) -> None:
        """Cancel `replace_store`, so that this node applies entries and can be elected again."""
        if self.is_replacing_store and self._exchange is not None:
            self._need.store_usable()
            self._exchange.stop_fetching()
            self._driver.tick_soon()

    def discard_snapshot(self) -> None:
        """Stop serving the current snapshot, because it is a copy of damage that has since been repaired."""
        if self._exchange is not None:
            self._exchange.server.drop()

    def install_snapshot(self, prepared: PreparedSnapshot) -> None:
        """Replace the store's state with a fetched snapshot, unless it contains nothing new or has another history."""
        # A damaged or incomplete store can use a snapshot of its own index. An intact one needs a newer snapshot.
        is_store_unusable = self.is_replacing_store or self._need.is_incomplete
        min_index = self.last_applied if is_store_unusable else self.last_applied + 1
        check = self._history_check
        if self._driver.is_closed or prepared.index < min_index or check.is_abandoned(prepared):
            prepared.discard()
            return
        if check.would_lose_entries(prepared):  # the leader is of a release that sends no history
            prepared.discard()
            self._replica.diverge()
            return

        index = prepared.index
        term = prepared.term
        logger.info("restoring from snapshot index=%d term=%d", index, term)
        try:
            assert self._exchange is not None
            self._exchange.ports.install(prepared)
            self._exchange.stop_fetching()
            self._need.store_usable()
            self._update_declines_entries()
            self._replica.installed(index, term, decode_optional_configuration(self._state_machine.configuration()))
            self._trailing = TrailingEntries(self._log, index)
        except Exception as error:  # noqa: BLE001  # any error stops the node, and `fail` reports it
            self.fail(error)
            return

        logger.info("done restoring from snapshot index=%d term=%d", index, term)
        self._driver.tick_soon()

    def _on_snapshot_message(self, member: Member, message: SnapshotMessage) -> None:
        if self._exchange is None:
            return
        if isinstance(message, CatchUpRequest):
            # The member has checked the history of one leadership. This node's disk may have reverted since then.
            if message.leadership != self.leadership:
                return
            self._leader_role.commit_reported(message.index, message.term)
            if message.holds_log:
                self._exchange.holds.add(member, self._state_machine.durable_index())
        self._exchange.handle(member, message)

    # ---- links to the other nodes

    def configure_peers(self) -> None:
        """Pass the current members, learners and role to `Peers`, so that it contacts the right nodes."""
        if self._peers is not None:
            self._peers.configure(self.configuration, is_new=self.is_new, newcomers=self._admission.targets())
            self._peers.set_followers(self.term if self._consensus.is_leader else 0, self._replica.followers)

    def send(self, member: Member, message: Message) -> None:
        if not self._gate.hold(member, message):
            self.send_now(member, message)
        elif isinstance(message, AppendResponse) and len(self._gate.waiting[member]) > 1:
            # An earlier response still waits too. Without a keepalive, the leader's lease would depend on this disk.
            self._send_keepalive(member, message.term, message.next_index, message.round)

    def _send_keepalive(self, leader: Member, term: int, next_index: int, round_number: int) -> None:
        """Show the leader that this follower is alive, with a response that neither accepts nor rejects entries.

        It is sent at most twice per heartbeat interval.
        """
        now = self._loop.time()
        if now - self._keepalive_sent_s >= self._timing.heartbeat_s / 2:
            self._keepalive_sent_s = now
            self.send_now(leader, AppendResponse(term, next_index, round_number, is_success=False, is_rejection=False))

    def send_now(self, member: Member, message: Message) -> None:
        """Send `message` to `member` at once, without first waiting for the Raft log to be fsynced."""
        if self._peers is not None:
            if self._replica.is_patient and isinstance(message, AppendResponse):
                message.is_patient = True
            self._peers.send(member, message)
            self._driver.step_soon()

    def on_connected(self, member: Member) -> None:
        self._replica.connected(member)
        self._leader_role.advance_admission_if_busy()
        self._driver.step_soon()

    def on_disconnected(self, member: Member) -> None:
        self._gate.drop(member)

    def on_link_changed(self) -> None:
        self._events.on_link_changed()

    def on_excluded(self, term: int) -> None:
        self._replica.excluded(term)

    def on_fragment(self, member: Member) -> None:
        """Send the leader a keepalive when part of a large message from it has arrived.

        On a slow network, a large message delays all others, so this follower would seem unresponsive. The keepalive
        prevents the leader from stepping down, but does not renew its lease.
        """
        if self._driver.is_closed or self._history_check.is_diverged:
            return
        if self._replica.fragment_received(member):
            self._send_keepalive(member, self._consensus.term, next_index=0, round_number=0)

    def on_message(self, member: Member, message: Message) -> None:
        if self._driver.is_closed or self._history_check.is_diverged:
            return

        try:
            if isinstance(message, SnapshotMessage):
                self._on_snapshot_message(member, message)
                return
            self._replica.receive(member, message)
        except Exception as error:  # noqa: BLE001  # any error stops the node, and `fail` reports it
            self.fail(error)
            return

        if isinstance(message, AppendResponse):
            self._leader_role.response_received()

        # The leader offers a snapshot only for entries that it has trimmed, so a node with an unusable store must ask.
        needs_snapshot = self._need.missing_up_to or self._need.is_incomplete
        if needs_snapshot and self.leader == member and self._loop.time() >= self._need.fetch_after_s:
            self.on_snapshot_needed(member, self.last_applied)
