"""Requests a channel move to another Raft cluster, and waits for it to complete (`stan-admin channels move`)."""

import asyncio
from collections.abc import Callable, Iterable
from typing import Any, Final

from server.admin.channel_changes import Entry, MatchedChannels, find
from server.admin.confirmation import counted
from server.admin.data_requests import DataLink
from server.admin.retries import RETRY_INTERVAL_S
from server.config.units import quote
from server.errors import ServerError

NO_REPLY_TIMEOUT_S: Final = 15.0
"""Seconds without a reply after which waiting for a channel move fails. Both Raft clusters may be holding elections."""


async def plan(data: DataLink, names: Iterable[str], group: str) -> tuple[str, list[Entry]]:
    """Return the effect of moving channels to `group`, as a sentence and as JSON objects. Raises ServerError."""
    channels = (await find(data, names)).channels
    if any(one.get("group", "") is None for one in channels):  # release 0.2.0 does not report the group
        raise ServerError("channel moves require partitioning with cluster groups")
    planned = [
        {"name": one["name"], "group": group, "from": one.get("group")}
        | {name: 0 if one.get("group") == group else one[name] for name in ("messages", "subscriptions")}
        for one in channels
    ]
    moving = [one for one in channels if one.get("group") != group]
    if not moving:
        return (
            f"Group {quote(group)} keeps {MatchedChannels(channels, is_all=False).text};"
            " any move in progress is cancelled"
        ), planned
    messages, subscriptions = (sum(one[name] for one in moving) for name in ("messages", "subscriptions"))
    return (
        f"Moving {MatchedChannels(moving, is_all=False).text} to group {quote(group)} transfers"
        f" {counted(messages, 'message')}, {counted(subscriptions, 'subscription')},"
        " and any messages that arrive during the move"
    ), planned


async def move(data: DataLink, name: str, group: str, on_progress: Callable[[dict[str, Any]], None]) -> None:
    """Move a channel to the Raft cluster named `group`, and wait until it is there. Raises ServerError.

    `on_progress` is called with each progress report of the server.
    """
    loop = asyncio.get_running_loop()
    answered_s = loop.time()
    while True:
        found = await data.poll("change.channels.move", channel=name, to=group)
        if found is not None:
            if found["state"] == "here":
                return
            answered_s = loop.time()
            on_progress(found)
        elif loop.time() - answered_s > NO_REPLY_TIMEOUT_S:
            raise ServerError(
                f"no cluster group responds for channel {quote(name)}: no leader, no such channel, or servers started"
                " without -allow_data_requests. A move that has begun will resume once there is a leader"
            )
        await asyncio.sleep(RETRY_INTERVAL_S)
