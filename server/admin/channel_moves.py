"""Requests a channel move to another Raft cluster, and waits for it to complete (`stan-admin channels move`)."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from server.admin.channel_changes import MatchedChannels, find
from server.admin.confirmation import counted
from server.admin.data_requests import DataLink
from server.admin.move_progress import move_progress
from server.admin.move_warnings import warn
from server.admin.retries import RETRY_INTERVAL_S
from server.config.units import quote
from server.errors import ServerError
from server.protocol.data_api import UnknownRequestError
from server.protocol.data_requests import MoveChannel, MoveStatus, ReadDeadLetterSettings

NO_REPLY_TIMEOUT_S: Final = 15.0
"""Seconds without a reply after which waiting for a channel move fails. Both Raft clusters may be holding elections."""


class UnansweredMoveError(ServerError):
    """No cluster group reports on a move, which may therefore still be under way."""


async def plan(data: DataLink, names: Iterable[str], group: str) -> tuple[str, list[dict[str, Any]]]:
    """Return the effect of moving channels to `group`, as a sentence and as JSON objects. Raises ServerError."""
    channels = (await find(data, names)).channels
    if any(one.group is None for one in channels):
        raise ServerError("channel moves require partitioning with cluster groups")
    planned = [
        {"name": one.name, "group": group, "from": one.group or None}
        | {name: 0 if one.group == group else getattr(one, name) for name in ("messages", "subscriptions")}
        for one in channels
    ]
    moving = [one for one in channels if one.group != group]
    if not moving:
        return (
            f"Group {quote(group)} keeps {MatchedChannels(channels, is_all=False).text};"
            " any move in progress is cancelled"
        ), planned
    messages, subscriptions = sum(one.messages for one in moving), sum(one.subscriptions for one in moving)
    return (
        f"Moving {MatchedChannels(moving, is_all=False).text} to group {quote(group)} transfers"
        f" {counted(messages, 'message')}, {counted(subscriptions, 'subscription')},"
        " and any messages that arrive during the move"
    ), planned


async def move_all(data: DataLink, names: Sequence[str], group: str) -> list[str]:
    """Move channels one at a time, and return the names of those that were in `group` already.

    Raises ServerError, which names the channels that have moved. If a name is wrong, none has.
    """
    for name in names if len(names) > 1 else ():
        try:
            await find(data, [name])
        except ServerError as error:
            raise ServerError(f"nothing was moved, because of channel {quote(name)}: {error}") from error
    moved, stayed = list[str](), list[str]()
    for name in names:
        try:
            with move_progress(name, group) as report:
                (moved if await move(data, name, group, report) else stayed).append(name)
        except ServerError as error:
            if not moved:
                raise
            done = ", ".join(map(quote, moved))
            raise ServerError(f"moved {done} to group {quote(group)}, but stopped at {quote(name)}: {error}") from error
    return stayed


async def move(data: DataLink, name: str, group: str, on_progress: Callable[[MoveStatus], None]) -> bool:
    """Move a channel to the Raft cluster named `group`, and wait until it is there. Raises ServerError.

    `on_progress` is called with each progress report of the server. Returns False if the channel was there already.
    """
    loop = asyncio.get_running_loop()
    answered_s = loop.time()
    before, may_ask = None, True
    while True:
        try:
            if may_ask:
                before = await data.poll(ReadDeadLetterSettings(name=name, channel=name))
                may_ask = before is None
        except UnknownRequestError:  # the donor runs an earlier release
            may_ask = False
        found = None
        if not may_ask:  # the donor's settings must be read before the channel leaves it
            found = await data.poll(MoveChannel(channel=name, to=group))
        if found is not None:
            if found.state == "here":
                if before is not None and before.group == group:
                    return False
                if before is not None:
                    await warn(data, name, group, before)
                return True
            answered_s = loop.time()
            on_progress(found)
        elif loop.time() - answered_s > NO_REPLY_TIMEOUT_S:
            raise UnansweredMoveError(
                f"no cluster group responds for channel {quote(name)}: no leader, no such channel, or servers started"
                " without -allow_data_requests. A move that has begun will resume once there is a leader."
                " If the channel has no owner, see `stan-admin channels assign`"
            )
        await asyncio.sleep(RETRY_INTERVAL_S)
