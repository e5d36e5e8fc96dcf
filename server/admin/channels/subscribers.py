"""Keeps `channels delete` from deleting a channel under subscribers, which would not notice it (O582, O1202).

The leader decides when it deletes each channel. The check before the prompt only keeps a command that is bound to fail
from deleting some of its channels. A leader of release 0.15.0 does not decide, so the command does that for it.
"""

from collections.abc import Sequence
from typing import Final

from server.admin.access.data_requests import DataLink
from server.config.units import quote
from server.errors import ServerError
from server.protocol.data_requests import ChannelInfo, DeleteChannelRequest, Deleted, ReadChannels
from server.protocol.error_codes import ErrorCode, RefusedError

IN_USE: Final = "has online subscribers, which would not notice the deletion"

OLD_LEADER_ADVICE: Final = (
    "stop them, or close their clients with `stan-admin clients close`."
    " --close-clients needs a leader of release 0.16.0 or later"
)


def subscriber_refusal(channels: Sequence[ChannelInfo], *, close_clients: bool) -> str:
    """Return the reason why subscribers prevent the deletion of these channels, or ""."""
    on_old_leader = [channel for channel in channels if channel.clients is None and channel.online]
    blocked = on_old_leader + [channel for channel in channels if channel.clients and not close_clients]
    if not blocked:
        return ""

    others = f" (one of {len(blocked):,} such channels)" if len(blocked) > 1 else ""
    advice = OLD_LEADER_ADVICE if on_old_leader else "stop them, or pass --close-clients"
    return f"channel {quote(blocked[0].name)}{others} {IN_USE}: {advice}"


async def delete_unless_subscribed(
    data: DataLink, channel: ChannelInfo, last: int | None, *, close_clients: bool
) -> Deleted:
    """Delete a channel that has no subscribers, or whose subscribers are closed first. Raises ServerError."""
    if channel.clients is not None:
        # The field is sent even if it is false, so that an older leader that has taken over meanwhile refuses.
        request = DeleteChannelRequest(channel=channel.name, id=channel.id, last=last, close_clients=close_clients)
        try:
            return await data.request(request)
        except RefusedError as error:
            if error.code != ErrorCode.UNKNOWN_FIELD:  # a leader of release 0.15.0 does not know `close_clients`
                raise
    return await _delete_on_old_leader(data, channel, last)


async def _delete_on_old_leader(data: DataLink, channel: ChannelInfo, last: int | None) -> Deleted:
    current = next(iter((await data.request(ReadChannels(channel=channel.name))).channels), channel)
    if current.online:
        raise ServerError(f"it {IN_USE}: {OLD_LEADER_ADVICE}")

    removed = await data.request(DeleteChannelRequest(channel=channel.name, id=channel.id, last=last))
    if removed.subscriptions > current.subscriptions:
        raise LateSubscriberError(
            "a client subscribed to it at that moment, and receives nothing more: restart the channel's subscribers"
        )
    return removed


class LateSubscriberError(ServerError):
    """An older leader has deleted a channel to which a client had just subscribed."""
