"""Confirms and sends the requests of a move, which can take long, and which a leader of 0.15.0 must not run."""

import sys
from typing import Final

from server.admin.access.data_requests import DataLink
from server.admin.terminal.output import confirm, counted, warn
from server.errors import ServerError
from server.protocol.data_api import Request
from server.protocol.data_requests import ComparisonProgress, ConsumerInfo, ConsumerPosition
from server.protocol.error_codes import ErrorCode, RefusedError

NEW_LEVEL: Final = "This uses feature level 7, after which the cluster cannot be rolled back to 0.15.0"

OLD_LEADER: Final = (
    "the channel's leader runs a release before 0.16.0, which cannot mark a durable as moved:"
    " upgrade all nodes first (`stan-admin manual upgrade`)"
)


def warn_of_new_level(*, yes: bool) -> None:
    """Print `NEW_LEVEL` as a warning if nobody will see it in a prompt: with --yes, or without a terminal."""
    if yes or not sys.stdin.isatty():
        warn(f"warning: {NEW_LEVEL}")


def confirm_with_level(effect: str, *, uses_new_level: bool, yes: bool) -> None:
    """Call `confirm` for `effect`, and add the end of rollbacks if the change `uses_new_level`."""
    if uses_new_level:
        warn_of_new_level(yes=yes)
        effect += f". {NEW_LEVEL}"
    confirm(f"{effect}. Continue?", yes=yes)


async def require_new_leader(data: DataLink, channel: str) -> str | None:
    """Return the channel's cluster group, as `DataLink.owner_of` does, unless its leader runs release 0.15.0.

    That raises ServerError, before the leader can give advice that no longer applies. NATS permissions may deny this
    lookup, and the leader may change, so `request_from_new_leader` checks again.
    """
    info = await data.channel_info(channel)
    if info is None:
        return None
    if info.clients is None:
        raise ServerError(OLD_LEADER)
    return info.group or None


async def request_from_new_leader[Result](data: DataLink, request: Request[Result], owner: str | None) -> Result:
    """Send `request`, and return its result. Raises ServerError, also if the leader runs release 0.15.0.

    A change must set a field that 0.15.0 does not know, even if only to its default, so that such a leader refuses it
    instead of removing the durable. It ignores those fields in a preview, but its reply then lacks `marks`.
    """
    try:
        reply = await data.request(request, owner=owner)
    except RefusedError as error:
        if error.code in (ErrorCode.UNKNOWN_FIELD, ErrorCode.UNKNOWN_REQUEST):
            raise ServerError(OLD_LEADER) from error
        raise

    if isinstance(reply, ConsumerInfo | ConsumerPosition) and not reply.marks:
        raise ServerError(OLD_LEADER)
    return reply


async def request_to_end[Result](
    data: DataLink, request: Request[Result | ComparisonProgress | None], owner: str | None
) -> Result:
    """Repeat `request_from_new_leader` until the server has the result, and print the progress meanwhile."""
    while True:
        reply = await request_from_new_leader(data, request, owner)
        if isinstance(reply, ComparisonProgress):
            warn(f"compared {reply.done:,} of {counted(reply.total, 'message')} with the stream")
        elif reply is not None:
            return reply
