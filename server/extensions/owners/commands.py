"""Handles the data API's requests that give a channel an owner, and that delete a stale copy (O783, O784)."""

from functools import partial

from server.cluster.partitioning.exchange import CLUSTER_GROUP
from server.config.units import quote
from server.errors import NatsUnavailableError, RequestError
from server.extensions.backlog import count_backlog
from server.extensions.owners.census import STATUS_ATTEMPTS
from server.extensions.owners.owners_pb2 import Claim, Report
from server.extensions.owners.service import Owners
from server.extensions.port import Committed, Handlers, Respond, replying
from server.extensions.refusals import refusal_of
from server.protocol.data_api import InvalidValueError
from server.protocol.group_requests import (
    AssignChannel,
    Assignment,
    DiscardStaleCopy,
    PlanAssignment,
    ReadStaleCopy,
    StaleCopyRange,
)
from server.protocol.names import NAME_MAX_BYTES, is_channel
from server.protocol.subjects import INTERNAL_CHANNEL_PREFIX
from store.machine.state import Channel, Refusal


def handlers(owners: Owners) -> Handlers:
    return {
        PlanAssignment: partial(_begin_assignment, owners),
        AssignChannel: partial(_begin_assignment, owners),
        ReadStaleCopy: partial(_read_stale_copy, owners),
        DiscardStaleCopy: partial(_discard, owners),
    }


def _begin_assignment(owners: Owners, request: PlanAssignment | AssignChannel, done: Respond[Assignment]) -> None:
    name = request.channel
    if not is_channel(name) or name.startswith(INTERNAL_CHANNEL_PREFIX):
        raise InvalidValueError("channel", name, f"a channel name of at most {NAME_MAX_BYTES} bytes without wildcards")

    async def run() -> None:
        try:
            done(await _assign(owners, name, is_planned=not isinstance(request, AssignChannel)))
        except RequestError as error:
            done(refusal_of(error))
        except TimeoutError, NatsUnavailableError:
            done(Refusal("the leader of another cluster group does not respond, and may serve the channel: try again"))

    owners.port.shell.start(run, f"Assigning channel {quote(name)}", retry_s=None)


async def _assign(owners: Owners, name: str, *, is_planned: bool) -> Assignment | Committed[Assignment] | Refusal:
    reports: list[Report] = []
    await owners.census.take(reports.append, channel=name, attempts=STATUS_ATTEMPTS)
    if listed := await owners.census.find_listed(CLUSTER_GROUP + owners.group, [name], ()):
        return Refusal(f"channel {quote(name)} is served by server {quote(listed[name])}")
    claims = {report.group: claim for report in reports for claim in report.claims} | {owners.group: owners.claim(name)}
    operation = owners.view.assignment(name, claims)
    if owners.is_busy(name):
        return Refusal(f"the owner of channel {quote(name)} is changing: try again")
    if refusal := owners.port.store.owners_refusal(name):
        return Refusal(refusal)
    last_owner = max(claims.values(), key=lambda claim: claim.epoch).home
    channel = owners.state.channels.get(name)
    plan = Assignment(
        epoch=operation.epoch,
        last_owner=last_owner,
        is_last_owner_running=last_owner in claims,
        kept=None if channel is None else _describe(channel),
        other_copies=sorted(
            group for group, claim in claims.items() if claim.holding != Claim.NOTHING and group != owners.group
        ),
    )
    if is_planned:
        return plan
    result = await owners.assign(operation, is_owner_lost=not plan.is_last_owner_running)
    return result if isinstance(result, Refusal) else Committed(plan)


def _read_stale_copy(owners: Owners, request: ReadStaleCopy, done: Respond[StaleCopyRange]) -> None:
    channel = _stale_copy(owners, request.channel)
    first, last = channel.first_seq, channel.last_seq
    count_backlog(
        owners.port, channel, last, lambda backlog: done(StaleCopyRange(first=first, last=last, backlog=backlog))
    )


def _discard(owners: Owners, request: DiscardStaleCopy, done: Respond[StaleCopyRange]) -> None:
    copy = _describe(_stale_copy(owners, request.channel))
    owners.discard(request.channel, request.requester, replying(done, lambda: copy))


def _stale_copy(owners: Owners, name: str) -> Channel:
    if name not in owners.state.stale or owners.is_busy(name):
        text = f"group {quote(owners.group)} has no stale copy of channel {quote(name)}"
        raise RequestError(text, field="channel", value=name)
    return owners.state.channels[name]


def _describe(channel: Channel) -> StaleCopyRange:
    return StaleCopyRange(first=channel.first_seq, last=channel.last_seq)
