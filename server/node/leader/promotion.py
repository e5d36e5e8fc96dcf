"""Two steps of a new leader before it serves: it writes its first log entries, and looks for a duplicate server.

Every node must apply those entries, the *preamble*, before any other entry of that leader.
"""

import logging
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import chain, repeat
from typing import Final

from google.protobuf.message import DecodeError

from server.broker import removal_notes, removal_steps
from server.broker.ingest.batches import Batches
from server.broker.limits.in_effect import LimitsInEffect
from server.broker.outgoing_requests import OutgoingRequests
from server.broker.retention.limit_warnings import limits_exceeded, limits_replaced
from server.errors import AnotherServerError, RequestError
from server.nats.lobby import Lobby
from server.protocol import names
from server.protocol.stan_pb2 import CloseRequest, ConnectRequest, ConnectResponse
from server.protocol.tokens import new_token
from store.constants import SEND_AHEAD_MAX
from store.entries.operations import BeginLeadership, InitCluster, Limits, Operation, SetLimits
from store.machine.state import Channel, Refusal, Result, State

logger = logging.getLogger(__name__)

OPERATIONS_MAX: Final = 2000
"""The maximum number of operations proposed together. A configuration change can require one for every channel."""

_Noted = tuple[Operation, str]
"""An operation, and the text that every node logs when it has applied it. The text is usually empty."""


async def write_preamble(
    state: State, limits: LimitsInEffect, batches: Batches, cluster_id: str, *, is_clustered: bool
) -> None:
    """Write a new leader's initial log entries, and wait until they are applied.

    They hold the cluster identity (only once per cluster), the limit on how many messages may be sent to a subscriber
    beyond its position recorded in the log, and any channel limits that differ from the configuration.
    """
    operations: list[_Noted] = []
    if not state.cluster_id:
        operations.append((InitCluster(cluster_id, new_token()), ""))
    operations.append((BeginLeadership(SEND_AHEAD_MAX), ""))

    limit_changes: list[tuple[Channel, Limits]] = []
    await batches.shell.run_in_slices(_find_changes(state, limits, limit_changes))
    entries = [operations]
    await batches.shell.run_in_slices(_divide(limit_changes, entries))

    if is_clustered and (warning := limits_replaced(limit_changes)) is not None:
        logger.warning("%s", warning)
    overridden = limits.overridden
    if overridden:
        logger.warning(
            'keeping the earlier settings of channels, which this configuration weakens: channels=%d first="%s"',
            len(overridden), min(overridden),
        )  # fmt: skip

    for entry in entries:
        await _apply(batches, entry)


def _find_changes(state: State, limits: LimitsInEffect, changes: list[tuple[Channel, Limits]]) -> Iterator[None]:
    """Append each channel whose stored limits differ from those in effect to `changes`, together with the latter."""
    for channel in tuple(state.channels.values()):
        wanted = limits.for_log(channel.name)
        if channel.limits != wanted:
            changes.append((channel, wanted))
        yield


def _divide(changes: Sequence[tuple[Channel, Limits]], entries: list[list[_Noted]]) -> Iterator[None]:
    """Append operations for the limit `changes` to `entries`, starting a new entry before one gets slow to apply."""
    for channel, limits in changes:
        if (warning := limits_exceeded(channel, limits)) is not None:
            logger.warning("%s", warning)

        # A large removal takes several steps, each in a different entry. Only the first is logged (O935).
        steps = (SetLimits(channel.channel_id, step) for step in removal_steps.steps(channel, limits))
        notes = chain([removal_notes.of_limits(channel, limits)], repeat(""))
        *earlier, last = zip(steps, notes, strict=False)
        entries += [[operation] for operation in earlier]
        if earlier or len(entries[-1]) >= OPERATIONS_MAX:
            entries.append([])
        entries[-1].append(last)
        yield


async def _apply(batches: Batches, operations: Sequence[_Noted]) -> None:
    """Propose `operations`, and wait until they are applied. Raises RequestError if the last one is refused."""
    for operation, note in operations[:-1]:
        batches.add(operation, note=note)
    last, note = operations[-1]
    result: Result = await batches.shell.wait(partial(batches.add, last, note=note))
    if isinstance(result, Refusal):
        raise RequestError(result.text, field="preamble", value=operations[0][0])


async def refuse_second_server(
    requests: OutgoingRequests, *, cluster_id: str, connect_subject: str, timeout_s: float, lobby: Lobby | None
) -> None:
    """Send a connect request as a client would, and return if no server replies within `timeout_s` (B146).

    `lobby` is the extra NATS connection that receives connect requests before this node serves. If it is open, the
    request is sent over it.

    Raises:
        AnotherServerError: another server replied.

    """
    shell = requests.shell
    request = ConnectRequest(clientID=cluster_id, heartbeatInbox=f"{requests.inbox_prefix}.probe")
    # On the main connection, the lobby's subscription would suppress the "no responders" status (503).
    if lobby is not None and lobby.is_open:
        answer = await lobby.request(connect_subject, request.SerializeToString(), timeout_s)
    else:
        answer = await shell.wait(
            partial(requests.send, connect_subject, request.SerializeToString(), timeout_s, is_own=True)
        )
    if answer is None:
        logger.debug("Did not detect another server instance")
        return

    try:
        response = ConnectResponse.FromString(answer)
    except DecodeError:
        return

    # The other server has handled the request like any client's, so close the connection that it has registered.
    if names.is_inbox(response.closeRequests):  # publishing to an invalid subject would break the connection
        close = CloseRequest(clientID=cluster_id).SerializeToString()
        shell.output.send(response.closeRequests, close, is_own=response.closeRequests.startswith("_STAN.close."))
        shell.output.flush()
    raise AnotherServerError(cluster_id=cluster_id)
