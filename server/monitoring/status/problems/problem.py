"""A problem to show to the operator, with its severity and its place. Pure."""

from dataclasses import dataclass, field, replace
from string.templatelib import Template
from typing import Final

from server.monitoring.commands import QuotedCommand
from server.monitoring.status.findings import Finding

ERROR: Final = "error"
WARNING: Final = "warning"
UNKNOWN: Final = "unknown"
SEVERITIES: Final = (ERROR, WARNING, UNKNOWN)
"""The severities, worst first. An `unknown` problem is something that could not be checked."""

SERVER: Final = "this server"
"""The name by which a problem refers to a server that has no node ID."""

CLUSTER: Final = "cluster"

type Advice = str | Template
"""An advice that offers a `QuotedCommand` is a template string, which keeps the command apart from the sentence."""


@dataclass(frozen=True)
class Problem:
    """A problem to show to the operator. The field names are JSON keys; docs/reference/problems.md lists the kinds."""

    kind: str
    severity: str
    place: str
    text: str
    advice: str
    """What the operator should do. Backticks mark commands and configuration keys, and no name in it has one."""
    node: str = ""
    channel: str = ""
    consumer_id: int = 0
    commands: list[str] = field(default_factory=list)
    """The complete command lines that appear in `advice`."""


def at_node(node_id: str, kind: str, severity: str, text: str, advice: Advice) -> Problem:
    place = f'node "{node_id}"' if node_id else SERVER
    return Problem(kind, severity, place, text, _sentences(advice), node=node_id, commands=_commands(advice))


def at_channel(name: str, part: str, kind: str, severity: str, text: str, advice: Advice) -> Problem:
    place = f'channel "{name}", {part}' if part else f'channel "{name}"'
    return Problem(kind, severity, place, text, _sentences(advice), channel=name, commands=_commands(advice))


def at_consumer(finding: Finding, kind: str, severity: str, text: str, advice: Advice) -> Problem:
    problem = at_channel(finding.channel, finding.consumer, kind, severity, text, advice)
    return replace(problem, consumer_id=finding.consumer_id)


def _sentences(advice: Advice) -> str:
    if isinstance(advice, str):
        return advice
    return "".join(part if isinstance(part, str) else str(part.value) for part in advice)


def _commands(advice: Advice) -> list[str]:
    values = () if isinstance(advice, str) else advice.values
    return [value for value in values if isinstance(value, QuotedCommand)]
