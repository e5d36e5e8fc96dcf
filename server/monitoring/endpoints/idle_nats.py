"""The NATS endpoints of a server whose NATS server is external (O304). Pure.

The original serves those of an embedded NATS server that it never starts. Probes and exporters request them, so they
respond here too, and likewise show that this process has no NATS connections or traffic of its own.
"""

import json
from collections.abc import Mapping
from typing import Final

from server.monitoring.response import EndpointResponse, text_response

NOTE: Final = "the NATS server is external, so use its own monitoring port"

_TOTALS: Final = ("connections", "subscriptions", "slow_consumers", "in_msgs", "out_msgs", "in_bytes", "out_bytes")

_FIELDS: Final[Mapping[str, Mapping[str, object]]] = {
    "/varz": dict.fromkeys(_TOTALS, 0),
    "/connz": {"num_connections": 0, "total": 0, "connections": []},
    "/routez": {"num_routes": 0, "routes": []},
    "/subsz": {"num_subscriptions": 0},
    "/gatewayz": {"outbound_gateways": {}, "inbound_gateways": {}},
    "/leafz": {"leafnodes": 0, "leafs": None},
    "/accountz": {"accounts": []},
    "/jsz": {"disabled": True},
}


def respond(path: str, server_id: str) -> EndpointResponse:
    """Return the response for a path without `http_base_path`."""
    if path in ("", "/"):
        return text_response(200, f"The streaming server's endpoints are under /streaming; {NOTE}")
    if path not in _FIELDS:
        return text_response(404, f"404 page not found: {NOTE}")
    document = {"server_id": server_id, "server_name": server_id, "note": NOTE, **_FIELDS[path]}
    return EndpointResponse(200, "application/json", [json.dumps(document, indent=2)])
