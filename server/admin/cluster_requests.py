"""Sends membership queries, membership changes and leadership transfers to a cluster's leader (O430-O434)."""

import asyncio
import json
import logging
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from typing import Any, Final, TypeVar

from rich.style import Style

from raft.consensus.admission import LEADERSHIP_LOST, NOT_LEADER
from server.admin import original
from server.admin.columns import Column, Columns
from server.admin.connection_options import ClusterAddress
from server.admin.numbers import short
from server.admin.output import fail
from server.admin.retries import REQUEST_TIMEOUT_S, AttemptFailedError, Effect, NoLeaderError, Retries
from server.cluster.subjects import RaftSubjects
from server.config.units import quote
from server.errors import NatsUnavailableError, ServerError
from server.nats import control
from server.nats.address import parse
from server.nats.dial import Security
from server.nats.link import Link, NoRespondersError, new_inbox
from server.protocol.names import is_inbox
from server.protocol.responses import CLIENT_REPLACED
from server.protocol.subjects import DEFAULT_DISCOVER_PREFIX, Subjects

Result = TypeVar("Result")

COLUMNS: Final = (Column("NODE"), Column("STATE"), Column("LAG", is_number=True))
UNREACHABLE: Final = Style(color="red")


@dataclass(frozen=True, slots=True)
class Members:
    """The cluster's membership as its leader reports it. Two values are equal if leader and term are equal."""

    leader: str
    term: int
    members: Sequence[dict[str, Any]] = field(compare=False)
    """The `node_id`, `state` and `lag` of each cluster member, as defined in server/cluster/peers.py."""

    @property
    def states(self) -> dict[str, str]:
        """The state of each node, by its ID."""
        return {one["node_id"]: one["state"] for one in self.members}


class Cluster:
    """A client for the membership requests of one cluster. `group` selects a cluster group under partitioning.

    A request that is refused or not answered raises ServerError. The leader replies `+OK` even if there was nothing to
    do (O432), so the effect of a change is determined by comparing the membership before and after it.
    """

    def __init__(self, link: Link, cluster_id: str, group: str = "") -> None:
        self._link = link
        self._cluster_id = cluster_id
        self._subjects = RaftSubjects(cluster_id, group)
        if not is_inbox(self._subjects.peers):
            raise ServerError(
                f"invalid cluster ID {quote(cluster_id)}: it must not contain spaces, wildcards or empty tokens"
            )
        self._refusing: set[Members] = set()
        """The leaders, each identified by node ID and term, that are known to have membership changes disabled."""
        self._retries = Retries(
            self._probe,
            f'no leader of cluster "{cluster_id}" responds at {link.connection.connected_url}: '
            "wrong cluster ID or cluster group, no quorum, or the server is not clustered",
            lambda: refuse_original(link, cluster_id),
        )

    async def members(self) -> Members:
        """Return the current membership, waiting for a leader if necessary."""
        return await self._retries.leader()

    async def members_to_change(self) -> Members:
        """Return the membership before a change. Raises ServerError if the leader has membership changes disabled."""
        now = await self.members()
        self._check_accepts_changes(now)
        return now

    def refuses_changes(self, now: Members) -> bool:
        """Return whether the leader in `now` is known to have membership changes and transfers disabled."""
        return now in self._refusing

    def _check_accepts_changes(self, now: Members) -> None:
        if self.refuses_changes(now):
            raise ServerError(
                f'the leader, node "{now.leader}", does not accept this request:'
                " start the nodes with -cluster_allow_add_remove_node"
            )

    async def add(self, node_id: str) -> tuple[bool, str]:
        """Add a node. Return whether it is a new member, and its state afterwards."""
        before = await self.members()
        await self._change(self._subjects.add, node_id)
        try:
            state = (await self.members()).states.get(node_id, "removed")
        except NoLeaderError as error:
            raise ServerError(f"node {quote(node_id)} was added, but a later request failed: {error}") from error
        return before.states.get(node_id, "joining") == "joining", state

    async def remove(self, node_id: str) -> Members:
        """Remove a node if it is a cluster member. Return the membership from before the removal."""
        before = await self.members()
        if node_id in before.states:
            await self._change(self._subjects.remove, node_id)
        return before

    async def transfer(self, node_id: str) -> Members:
        """Transfer leadership to `node_id`, or to any other node if it is empty. Return the new membership."""
        before = await self.members()
        # Without a node ID, a repeated request would make the new leader step down too.
        await self._change(self._subjects.transfer, node_id, lambda now: not node_id and now.leader != before.leader)
        try:
            after = await self._retries.leader(other_than=None if node_id == before.leader else before)
        except NoLeaderError as error:
            raise ServerError(
                f"no other node became the leader within {REQUEST_TIMEOUT_S:.0f} s: see stan-admin status"
            ) from error
        if after.leader != node_id if node_id else after.leader == before.leader:
            raise ServerError(
                f'node "{after.leader}" is the leader: the requested node did not take over, or lost leadership again'
            )
        return after

    async def _probe(self) -> Members:
        reply = await request_once(self._link, self._subjects.peers, b"")
        try:
            found = json.loads(reply)
            members = Members(found["leader"], found["term"], found["members"])
            if found.get("refuses_changes"):
                self._refusing.add(members)
        except (ValueError, KeyError, TypeError) as error:
            raise ServerError(
                f'unrecognised reply from cluster "{self._cluster_id}": is it another server implementation?'
            ) from error
        return members

    async def _change(
        self, subject: str, node_id: str, is_done: Callable[[Members], bool] = lambda _now: False
    ) -> None:
        """Send a membership change or leadership transfer, and retry until a leader applies or refuses it.

        Retrying also stops if `is_done` returns true for the current membership.

        Each request names the desired end state, so it is safe to repeat.
        """
        unsubscribed: set[Members] = set()

        async def send(now: Members) -> None:
            if is_done(now):
                return
            self._check_accepts_changes(now)
            try:
                reply = (await request_once(self._link, subject, os.fsencode(node_id))).decode(errors="replace")
            except NoRespondersError:
                # A leader of release 0.2.0 does not report that it refuses changes; it just does not subscribe. One
                # "no responders" status may be due to a leader change, but a second one under the same leader is not.
                if now in unsubscribed:
                    self._refusing.add(now)
                unsubscribed.add(now)
                raise
            if reply.endswith((f": {NOT_LEADER}", f": {LEADERSHIP_LOST}")):
                raise AttemptFailedError(reply.removeprefix("-ERR "), is_uncertain=reply.endswith(LEADERSHIP_LOST))
            if reply != "+OK":
                raise ServerError(reply.removeprefix("-ERR "))

        await self._retries.request(send, Effect.IDEMPOTENT)


async def request_all(
    link: Link, subject: str, payload: bytes, timeout_s: float, is_complete: Callable[[list[bytes]], bool]
) -> list[bytes]:
    """Send one request, and return all replies when `is_complete` accepts them or after `timeout_s`."""
    replies: list[bytes] = []
    completed = asyncio.Event()

    def receive(reply: bytes, _reply_to: bytes) -> None:
        if reply:  # the "no responders" status is empty
            replies.append(reply)
            if is_complete(replies):
                completed.set()

    inbox = new_inbox()
    sid = link.listen(inbox, receive)
    try:
        link.publish(subject, payload, inbox)
        await asyncio.wait_for(completed.wait(), timeout_s)
    except TimeoutError:
        await link.connection.barrier()  # replies may be unread if this process was stalled
    finally:
        link.unsubscribe(sid)
    return replies


async def request_once(link: Link, subject: str, payload: bytes, timeout_s: float = REQUEST_TIMEOUT_S) -> bytes:
    """Send one request and return the reply. Raises NatsUnavailableError at once if NATS is disconnected."""
    if not link.connection.is_connected:
        raise NatsUnavailableError("not connected to NATS")
    return await link.request_or_raise(subject, payload, timeout_s)


async def refuse_original(link: Link, cluster_id: str, timeout_s: float = REQUEST_TIMEOUT_S) -> None:
    """Raise OriginalServerError if the original serves this cluster ID. Ruling that out can take `timeout_s`."""
    try:
        reply = await request_once(link, Subjects(cluster_id).ping, original.PING, timeout_s)
    except (TimeoutError, ServerError):
        return
    if CLIENT_REPLACED.encode() in reply:
        raise original.OriginalServerError(cluster_id)


@asynccontextmanager
async def connected(urls: Sequence[str], security: Security) -> AsyncIterator[Link]:
    """Yield a connection to one of these NATS servers, or to a server that they advertise.

    Pending requests fail with ServerError if the NATS server sends an error, and with NatsUnavailableError if the
    connection is lost, in which case they may be sent again. Raises NatsUnavailableError, naming the URLs, if the
    initial connection fails.
    """
    logging.getLogger("server.nats").addHandler(logging.NullHandler())  # errors are reported as exceptions

    def on_disconnected(reason: str) -> None:
        link.fail_requests(NatsUnavailableError(f"the connection to the NATS server was lost: {reason}"))

    def on_control(line: bytes) -> None:
        if control.verb(line) is not control.Verb.ERROR:
            return
        fault = control.fault(line)
        # Operators need no permission for the ping of `refuse_original`.
        if not fault.subject.startswith(f"{DEFAULT_DISCOVER_PREFIX}."):
            link.fail_requests(ServerError(f"NATS server: {fault.text}"))

    link = Link(
        name="stan-admin",
        servers=urls,
        security=security,
        on_disconnected=on_disconnected,
        on_control=on_control,
    )
    try:
        await link.connect()
    except NatsUnavailableError as error:
        tried = ", ".join(parse(url).url for url in urls)
        raise NatsUnavailableError(f"{tried}: {error}", reasons=error.reasons) from error
    # Fail over quickly, because the NATS server may hang along with the leader's machine.
    link.connection.shorten_timeouts()
    try:
        yield link
    finally:
        await link.close()


def run_connected(address: ClusterAddress, work: Callable[[Link], Awaitable[Result]]) -> Result:
    """Connect to the cluster's NATS servers and return the result of `work`. Any ServerError exits the command."""

    async def run() -> Result:
        async with connected(address.urls, address.security()) as link:
            return await work(link)

    try:
        return asyncio.run(run())
    except ServerError as error:
        fail(str(error))


def members_table(found: Members) -> Columns:
    """Return a table with one row per cluster member, highlighting unreachable members."""
    rows = [(one["node_id"], one["state"], "-" if one["lag"] is None else short(one["lag"])) for one in found.members]
    row_styles = {number: UNREACHABLE for number, row in enumerate(rows) if row[1] == "unreachable"}
    return Columns(COLUMNS, rows, row_styles=row_styles)
