"""A problem to show to the operator, with its severity and its place. Pure."""

from dataclasses import dataclass, replace
from typing import Final

from server.monitoring.status.findings import Finding

ERROR: Final = "error"
WARNING: Final = "warning"
UNKNOWN: Final = "unknown"
SEVERITIES: Final = (ERROR, WARNING, UNKNOWN)
"""The severities, worst first. An `unknown` problem is something that could not be checked."""

SERVER: Final = "this server"
"""The name by which a problem refers to a server that has no node ID."""

CLUSTER: Final = "cluster"


@dataclass(frozen=True)
class Problem:
    """A problem to show to the operator. The field names are JSON keys; docs/reference/problems.md lists the kinds."""

    kind: str
    severity: str
    place: str
    text: str
    advice: str
    """What the operator should do. Backticks mark commands and configuration keys."""
    node: str = ""
    channel: str = ""
    consumer_id: int = 0


def at_node(node_id: str, kind: str, severity: str, text: str, advice: str) -> Problem:
    return Problem(kind, severity, f'node "{node_id}"' if node_id else SERVER, text, advice, node=node_id)


def at_channel(name: str, part: str, kind: str, severity: str, text: str, advice: str) -> Problem:
    place = f'channel "{name}", {part}' if part else f'channel "{name}"'
    return Problem(kind, severity, place, text, advice, channel=name)


def at_consumer(finding: Finding, kind: str, severity: str, text: str, advice: str) -> Problem:
    problem = at_channel(finding.channel, finding.consumer, kind, severity, text, advice)
    return replace(problem, consumer_id=finding.consumer_id)
