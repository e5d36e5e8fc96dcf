"""Builds the reply to a successful connect request. Pure."""

from typing import Final

from server.protocol.stan_pb2 import ConnectRequest, ConnectResponse
from server.protocol.subjects import Subjects

SERVER_PROTOCOL: Final = 1
"""The protocol version that every ConnectResponse reports (B21)."""


def connect_response(subjects: Subjects, request: ConnectRequest) -> bytes:
    """Return the serialized reply, which has the subjects for the client's further requests."""
    response = ConnectResponse(
        pubPrefix=subjects.publish_prefix,
        subRequests=subjects.subscribe,
        unsubRequests=subjects.unsubscribe,
        closeRequests=subjects.close,
        subCloseRequests=subjects.close_subscription,
        protocol=SERVER_PROTOCOL,
    )
    if request.protocol >= 1:
        response.pingRequests = subjects.ping
        response.pingInterval = request.pingInterval
        response.pingMaxOut = request.pingMaxOut
    return response.SerializeToString()


def connect_response_bytes(subjects: Subjects, *, has_pings: bool) -> int:
    """Return the size of the smallest reply to a client with pings, or to one of protocol 0, which has none."""
    request = ConnectRequest(protocol=int(has_pings), pingInterval=1, pingMaxOut=2)
    return len(connect_response(subjects, request))
