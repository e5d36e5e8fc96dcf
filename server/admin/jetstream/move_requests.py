"""Sends the requests of a move."""

from server.admin.access.data_requests import DataLink
from server.admin.terminal.output import counted, warn
from server.protocol.data_api import Request
from server.protocol.data_requests import ComparisonProgress


async def request_to_end[Result](
    data: DataLink, request: Request[Result | ComparisonProgress | None], owner: str | None
) -> Result:
    """Repeat `request` until the server has the result, and print the progress meanwhile. Raises ServerError."""
    while True:
        reply = await data.request(request, owner=owner)
        if isinstance(reply, ComparisonProgress):
            warn(f"compared {reply.done:,} of {counted(reply.total, 'message')} with the stream")
        elif reply is not None:
            return reply
