"""Detects another server with the same cluster ID by sending a connect request, as a client would (B146)."""

import logging
from functools import partial

from google.protobuf.message import DecodeError

from server.broker.outgoing_requests import OutgoingRequests
from server.errors import AnotherServerError
from server.nats.lobby import Lobby
from server.protocol import names
from server.protocol.stan_pb2 import CloseRequest, ConnectRequest, ConnectResponse

logger = logging.getLogger(__name__)


async def refuse_second_server(
    requests: OutgoingRequests, *, cluster_id: str, connect_subject: str, timeout_s: float, lobby: Lobby | None
) -> None:
    """Send a connect request for `cluster_id`, and return if no server replies within `timeout_s`.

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
        answer = await shell.wait(partial(requests.send, connect_subject, request.SerializeToString(), timeout_s))
    if answer is None:
        logger.debug("Did not detect another server instance")
        return
    try:
        response = ConnectResponse.FromString(answer)
    except DecodeError:
        return
    if names.is_inbox(response.closeRequests):  # publishing to an invalid subject would break the connection
        shell.output.send(response.closeRequests, CloseRequest(clientID=cluster_id).SerializeToString())
        shell.output.flush()
    raise AnotherServerError(cluster_id=cluster_id)
