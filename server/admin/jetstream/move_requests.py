"""Sends the requests of a move."""

from server.admin.access.data_requests import DataLink
from server.admin.terminal.output import counted, warn
from server.protocol.data_api import Request
from server.protocol.data_requests import ComparisonProgress
from server.protocol.error_codes import RefusedError


async def request_move[Result](data: DataLink, request: Request[Result], owner: str | None = None) -> Result:
    """Send `request`. Raises ServerError, which never advises an option that only release 0.16.0 has."""
    try:
        return await data.request(request, owner=owner)
    except RefusedError as error:
        if "--accept-drops" not in str(error):
            raise
        text = "the leader runs release 0.16.0, under which a stream can drop this queue's jobs: upgrade it first"
        raise RefusedError(text, error.code) from error


async def request_to_end[Result](
    data: DataLink, request: Request[Result | ComparisonProgress | None], owner: str | None
) -> Result:
    """Repeat `request` until the server has the result, and print the progress meanwhile. Raises ServerError."""
    while True:
        reply = await request_move(data, request, owner)
        if isinstance(reply, ComparisonProgress):
            warn(f"compared {reply.done:,} of {counted(reply.total, 'message')} with the stream")
        elif reply is not None:
            return reply
