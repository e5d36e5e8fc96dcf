"""Runs the takeover of the original's data directory at startup, before the store is opened (O531, O807).

*The original* is nats-streaming-server 0.25.6, and a *takeover* imports its data. In a cluster, the nodes on which this
server has *replaced* the original elect the one whose data is imported, and the others join it.

`server.storage.migrate.takeover` does the work on disk, in a thread, so that probes and polls are answered meanwhile.
"""

import asyncio
import logging
import math
import time
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final

from pydantic import TypeAdapter, ValidationError

from raft.membership import Member
from server.cluster.introductions import POLL_ALL, Introduction, parse_introduction
from server.cluster.subjects import RaftSubjects, signed, verified
from server.cluster.takeover_vote import TakeoverBallot, has_won, is_forming, may_join, next_ballot, other_members
from server.config.models.cluster import ClusterOptions
from server.config.models.model import Options
from server.config.units import quote
from server.errors import DataError
from server.nats.link import Link, new_inbox
from server.node.nats_access import NatsAccess
from server.node.shutdown import Shutdown
from server.node.stages import TakeoverStatus
from server.runtime.background import start_in_thread
from server.storage.file_access import explain_access_errors
from server.storage.migrate.ahead import check_room
from server.storage.migrate.takeover import Takeover
from store.errors import CorruptionError, EncryptedSourceError, StoreError
from store.files.room import NoRoomError
from store.original.raft_log import LogEnd

logger = logging.getLogger(__name__)

POLL_INTERVAL_S: Final = 0.1

PATIENCE_POLLS: Final = 30
"""The number of polls after which a silent node counts as down, and a node that cannot import its data exits.

Such a node stays if it votes for another in that time, or finds a cluster that has the data.
"""

LEADERLESS_POLLS: Final = 600
"""The number of polls for which an imported cluster may lack a leader before a waiting node suggests a remedy."""

PROGRESS_INTERVAL_S: Final = 2.0

_BALLOT: Final = TypeAdapter(TakeoverBallot)


class _StoppedError(Exception):
    """A shutdown has interrupted the takeover. The next start continues it."""


async def check_takeover(options: Options, status: TakeoverStatus) -> None:
    """Let the probe of a rolling update succeed only if the import fits on the volume (O811). Raises NoRoomError.

    A cluster node continues without room, because it needs less if another node has already imported the data.
    """
    try:
        await _in_thread(partial(check_room, Path(options.dir), is_compressing=options.file.compress))
    except NoRoomError as error:
        status.obstacle = str(error)
        if options.cluster is None:
            raise
    else:
        status.obstacle = ""


async def take_over(options: Options, nats: NatsAccess, status: TakeoverStatus, shutdown: Shutdown) -> bool:
    """Run the takeover until this server's store can be opened, or a shutdown has been requested.

    Return False if there was nothing to import. Return True if this start ran the import or the vote, even if a
    shutdown has interrupted it.
    """
    with closing(Takeover(options)) as files, suppress(_StoppedError):
        needs_import = await _in_thread(files.begin)
        if not needs_import:
            status.obstacle = ""
            return False

        logger.info("Taking over the data of the original server in %s, whose files stay unchanged", quote(options.dir))
        if options.cluster is None:
            await _in_thread(files.read)
            await _in_thread(partial(files.import_data, _Progress(shutdown), others=lambda: ()))  # no other members
            return True

        async with nats.temporary_link() as link:
            try:
                await _Election(files, link, options.cluster_id, options.cluster, status, shutdown).run()
            finally:
                status.connection = None
    return True


async def _in_thread[T](work: Callable[[], T]) -> T:
    """Run a step of the takeover, and add advice to its errors."""
    try:
        with explain_access_errors():
            return await asyncio.wrap_future(start_in_thread(work))
    except CorruptionError as error:
        raise DataError(
            f"cannot take over the original's data: {error}. To keep what is readable, import it into a new directory"
            " with nats-streaming-server import stan-file --drop-damaged"
        ) from error
    except EncryptedSourceError as error:
        raise DataError(
            f"cannot take over the original's data: {error}. Pass --encrypt with the original's key, or --encrypt=false"
            " if it had none"
        ) from error


@dataclass(slots=True)
class _Progress:
    """Logs the progress of the import, and interrupts it at a shutdown."""

    shutdown: Shutdown
    logged_s: float = field(default_factory=time.monotonic)

    def __call__(self, done: int, total: int) -> None:
        if self.shutdown.is_requested:
            raise _StoppedError
        if time.monotonic() - self.logged_s >= PROGRESS_INTERVAL_S:
            self.logged_s = time.monotonic()
            logger.info("Importing messages: %d of %d MiB", done >> 20, total >> 20)


class _Election:
    """Polls the cluster's other replaced nodes until one has imported its data, by the rules of `takeover_vote`."""

    def __init__(
        self,
        files: Takeover,
        link: Link,
        cluster_id: str,
        cluster: ClusterOptions,
        status: TakeoverStatus,
        shutdown: Shutdown,
    ) -> None:
        self._files = files
        self._link = link
        self._status = status
        self._shutdown = shutdown
        self._subject = RaftSubjects(cluster_id, cluster.group).takeover
        self._secret = cluster.secret.get_secret_value().encode()

        self._ballot: TakeoverBallot | None = None
        """This node's answer to polls, or None until it has read the original's files."""
        self._other_ballots: dict[str, tuple[TakeoverBallot, int]] = {}
        """The latest ballot of each other node, with the number of polls that had been sent when it arrived."""
        self._clusters: dict[str, tuple[Introduction, int]] = {}
        """The latest introduction of each node that already has data, with its poll number."""
        self._polls = 0
        self._leaderless_polls = 0
        self._reported = ""
        """The last text that was logged, or the ID of the last cluster that was warned about, to avoid repetitions."""

        self._inbox = new_inbox()
        self._sid = link.listen(self._inbox, self._on_answer)
        link.listen(self._subject, self._on_poll)
        # This shows an empty node with --cluster_bootstrap that a cluster exists (O620).
        link.listen(RaftSubjects(cluster_id, cluster.group).join, lambda _payload, _reply: None)

    async def run(self) -> None:
        """Poll until this node has imported its data, or is ready to join a cluster that has the data."""
        failure: Exception | None = None
        give_up_after_poll = math.inf
        await self._poll()
        while True:
            # If a cluster exists, there is no vote. The node waits as long as that cluster may lack its messages.
            if clusters := self._recent(self._clusters):
                log_end = await _in_thread(self._files.log_end)
                if any(may_join(log_end, cluster) for cluster in clusters):
                    break
                self._report_cluster(log_end, clusters[0])
                await self._poll()
                continue

            # A node that cannot import stays for a while, because it can still vote for another.
            if failure is not None and self._polls > give_up_after_poll and self._files.record.vote is None:
                raise failure
            try:
                if await self._step(can_import=failure is None):
                    return
            except (DataError, StoreError, OSError) as error:
                if failure is not None or self._files.record.is_committed:
                    raise
                logger.warning("This node cannot import its data: %s", error)
                self._status.obstacle = str(error)
                failure = error
                give_up_after_poll = self._polls + PATIENCE_POLLS
            await self._poll()

        logger.info("Another node has imported the cluster's data: joining it")
        self._status.obstacle = ""
        can_compare = any(cluster.can_compare for cluster in self._recent(self._clusters))
        await _in_thread(partial(self._files.join, can_compare=can_compare))

    async def _step(self, *, can_import: bool) -> bool:
        """Act on the answers so far. Return True if this node has won the vote and imported its data."""
        self._status.connection = None
        record = self._files.record
        me = self._ballot
        if me is None:
            if can_import:
                end = (await _in_thread(self._files.read)).log_end
                assert end is not None
                self._status.obstacle = ""
                await _in_thread(self._files.save)  # the winner may make this incarnation a member
                self._ballot = TakeoverBallot(
                    node_id=record.node_id,
                    incarnation=record.incarnation,
                    log_end=(end.term, end.index),
                    voters=end.voters,
                    vote=record.vote,
                )
            return False

        others = self._recent(self._other_ballots)
        if can_import and has_won(me, others):
            await self._import(me)
            return True

        changed = next_ballot(me, others, can_import=can_import)
        if changed.vote != me.vote:
            record.vote = changed.vote
            await _in_thread(self._files.save)
            # A vote binds until the candidate answers with another token. A late answer to an earlier poll may show
            # an earlier token, and so release the new vote. A new inbox excludes such answers.
            self._link.unsubscribe(self._sid)
            self._inbox = new_inbox()
            self._other_ballots = {}
            self._sid = self._link.listen(self._inbox, self._on_answer)
        self._ballot = changed
        if can_import:
            self._report(changed, others)
        return False

    def _recent[T](self, answers: dict[str, tuple[T, int]]) -> list[T]:
        return [answer for answer, poll in answers.values() if self._polls - poll < PATIENCE_POLLS]

    def _report_cluster(self, log_end: LogEnd, cluster: Introduction) -> None:
        """Log why this node does not join `cluster` yet."""
        self._status.connection = None
        self._leaderless_polls = 0 if cluster.knows_leader else self._leaderless_polls + 1

        if is_forming(log_end, cluster) and self._leaderless_polls < LEADERLESS_POLLS:
            self._report_once("Waiting until the imported cluster serves, because this node's log has later entries")
        elif self._reported != cluster.genesis:
            self._reported = cluster.genesis
            advice = "stop that cluster, and run stan-admin migrate undo on its nodes to import these files"
            if not cluster.is_imported:
                advice = "its data was not imported from the original, so stop it, and move its directories away"
            logger.warning(
                "not joining yet: the cluster of node %s may lack messages that are in this node's files of the"
                " original. If this persists, %s. To keep that cluster's data instead, move this node's directories"
                " away",
                quote(cluster.node_id),
                advice,
            )

    def _report(self, me: TakeoverBallot, others: list[TakeoverBallot]) -> None:
        """Log what the vote waits for. If that is the replacement of more nodes, let monitoring report readiness."""
        text = ""
        if me.vote is not None:
            text = f"Waiting for node {quote(me.vote[0])}, which has the newest log, to import its data"
        elif not me.is_quorum(others):
            missing = sorted({*me.voters} - {me.node_id, *(other.node_id for other in others)})
            text = f"Waiting until a quorum of the original's nodes is replaced; missing: {', '.join(missing)}"
            self._status.connection = self._link.connection
        self._report_once(text)

    def _report_once(self, text: str) -> None:
        if text and text != self._reported:
            self._reported = text
            logger.info("%s", text)

    async def _import(self, me: TakeoverBallot) -> None:
        logger.info("This node has the newest log of a quorum: importing its data term=%d index=%d", *me.log_end)

        def members() -> Iterable[Member]:
            # This runs in the import's thread, while the event loop may add ballots.
            ballots = self._other_ballots.copy()
            return other_members(me, [ballot for ballot, _ in ballots.values()])

        work = partial(self._files.import_data, _Progress(self._shutdown), members)
        importing = asyncio.ensure_future(_in_thread(work))
        while not importing.done():  # nodes that are replaced meanwhile become members from the start
            self._link.publish(self._subject, POLL_ALL, self._inbox)
            await asyncio.wait([importing], timeout=POLL_INTERVAL_S)
        importing.result()

    async def _poll(self) -> None:
        self._polls += 1
        self._link.publish(self._subject, POLL_ALL, self._inbox)
        await asyncio.sleep(POLL_INTERVAL_S)
        if self._shutdown.is_requested:
            raise _StoppedError

    def _on_poll(self, _payload: bytes, reply: bytes) -> None:
        if self._ballot is not None:
            self._link.publish(reply, signed(self._secret, reply, _BALLOT.dump_json(self._ballot)))

    def _on_answer(self, payload: bytes, _reply: bytes) -> None:
        """Record an answer to a poll: an introduction from a node with data, or else a ballot."""
        content = verified(self._secret, self._inbox.encode(), payload)
        if (cluster := parse_introduction(content)) is not None:
            self._clusters[cluster.node_id] = cluster, self._polls
        with suppress(ValidationError):
            ballot = _BALLOT.validate_json(content)
            if ballot.node_id != self._files.record.node_id:
                self._other_ballots[ballot.node_id] = ballot, self._polls
