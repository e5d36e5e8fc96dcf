"""Names the machine of each node of the cluster groups, from the nodes' reports or from `--machine` (O802). Pure."""

from collections import defaultdict
from collections.abc import Collection, Iterable
from typing import Final

from pydantic import BaseModel, ValidationError

from server.errors import ServerError

Node = tuple[str, str]
"""A node's cluster group and ID."""

BOOT_ID_CHARS: Final = 8
"""Number of characters of a boot ID that name a machine."""


class Report(BaseModel):
    """A node's description of its machine, as defined in server/cluster/machine.py."""

    group: str
    node_id: str
    host: str
    boot_id: str


def parse_reports(replies: Iterable[bytes]) -> dict[Node, Report]:
    """Return the valid reports among `replies`."""
    reports = {}
    for reply in replies:
        try:
            report = Report.model_validate_json(reply)
        except ValidationError:
            continue
        reports[report.group, report.node_id] = report
    return reports


def reported_machines(reports: Collection[Report]) -> dict[Node, str]:
    """Return the machine of each node that reports a boot ID.

    A machine is named by its host name if all its nodes, and no others, report that name. Otherwise it is named by the
    start of its boot ID, as in containers.
    """
    known = [one for one in reports if one.boot_id]
    hosts: dict[str, set[str]] = defaultdict(set)
    boot_ids: dict[str, set[str]] = defaultdict(set)
    for one in known:
        hosts[one.boot_id].add(one.host)
        boot_ids[one.host].add(one.boot_id)
    return {
        (one.group, one.node_id): (
            one.host
            if one.host and len(hosts[one.boot_id]) == len(boot_ids[one.host]) == 1
            else f"boot-{one.boot_id[:BOOT_ID_CHARS]}"
        )
        for one in known
    }


def stated_machines(values: Iterable[str], nodes: Collection[Node], *, has_all: bool = True) -> dict[Node, str]:
    """Return the machines that the values of `--machine` assign to `nodes`. Raises ServerError.

    Unless `has_all` is set, other names are ignored, because they may belong to a cluster group that does not respond.
    """
    machines: dict[Node, str] = {}
    for value in values:
        machine, _, listed = (part.strip() for part in value.partition("="))
        names = listed.replace(",", " ").split()
        if not machine or not names:
            raise ServerError(f"--machine cannot be {value!r}, allowed: NAME=NODE[,NODE], such as left=eu-1,us-1")
        for name in names:
            matches = [node for node in nodes if name in (node[1], "/".join(node))]
            if has_all and not matches:
                allowed = ", ".join(map("/".join, nodes))
                raise ServerError(f"--machine cannot name node {name!r}, allowed: {allowed}, or the ID alone")
            for node in matches:
                if machines.setdefault(node, machine) != machine:
                    raise ServerError(
                        f"--machine puts node {'/'.join(node)!r} on {machines[node]!r} and on {machine!r},"
                        " allowed: one machine for each node"
                    )
    return machines
