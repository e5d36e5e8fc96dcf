"""The `stan-admin cluster` commands, which list and change cluster members over NATS."""

from collections.abc import Awaitable, Callable, Collection, Mapping
from typing import TYPE_CHECKING, Annotated, Final, TypeVar

import typer

from server.admin.application import command_group
from server.admin.confirmation import DryRun, IgnoredYes, Yes, confirm, counted, finish_dry_run
from server.admin.connection_options import ClusterAddress, with_connection_options
from server.admin.output import AsJson, fail, show, show_result

if TYPE_CHECKING:
    from server.admin.cluster_requests import Cluster

Result = TypeVar("Result")

UNREACHABLE_STATUS: Final = 3
"""Exit status of `add` if the new member does not respond. Status 1 is a failure, and 2 a usage error."""

NodeId = Annotated[str, typer.Argument(metavar="ID", help="ID of the node.")]

cluster_app = command_group("cluster", "List and change the members of a cluster.")


@cluster_app.command()
@with_connection_options
def peers(address: ClusterAddress, as_json: AsJson = False) -> None:
    """List the cluster members as the leader sees them. LAG is the number of log entries that a node is missing."""
    from server.admin.cluster_requests import members_table  # noqa: PLC0415

    found = run_cluster_request(address, lambda cluster: cluster.members())
    show(found, as_json=as_json, render=lambda: members_table(found))


@cluster_app.command()
@with_connection_options
def add(
    address: ClusterAddress,
    node_id: NodeId,
    yes: IgnoredYes = False,  # noqa: ARG001
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Add a node to the cluster.

    A node that does not respond is added anyway and counts towards the quorum. The exit status is then 3.
    """
    if dry_run:
        states = run_cluster_request(address, lambda cluster: cluster.members_to_change()).states
        is_new = states.get(node_id, "joining") == "joining"
        effect = f'Node "{node_id}" is already a member'
        if is_new:
            effect = (
                f'Adding node "{node_id}" gives cluster "{address.cluster_id}" {_quorum(states | {node_id: "new"})}'
            )
        finish_dry_run(effect, {"added": node_id, "changed": is_new}, as_json=as_json)
    is_new, state = run_cluster_request(address, lambda cluster: cluster.add(node_id))
    text = f'node "{node_id}" is a member' if is_new else f'node "{node_id}" was already a member'
    if state == "unreachable":
        text += (
            ", but does not respond, and the quorum counts it: start it, or, if the ID is misspelt,"
            f" run stan-admin cluster remove {node_id}"
        )
    show_result({"added": node_id, "changed": is_new, "state": state}, text, as_json=as_json)
    if state == "unreachable":
        raise typer.Exit(UNREACHABLE_STATUS)


@cluster_app.command()
@with_connection_options
def remove(
    address: ClusterAddress, node_id: NodeId, yes: Yes = False, dry_run: DryRun = False, as_json: AsJson = False
) -> None:
    """Remove a node from the cluster.

    A removed follower keeps running until you stop it, whereas a removed leader exits. The command fails if the node is
    not a cluster member.
    """

    def check_member(members: Collection[str]) -> None:
        if node_id not in members:
            error = _no_member(address, node_id, members)
            if as_json:
                show_result({"removed": None, "changed": False, "error": error}, error, as_json=True)
            fail(error)

    if dry_run or not yes:
        states = run_cluster_request(address, lambda cluster: cluster.members_to_change()).states
        check_member(states)
        state = states.pop(node_id)
        if not states:
            fail(f'node "{node_id}" is the only member of cluster "{address.cluster_id}", and cannot be removed')
        effect = f'Removing node "{node_id}" ({state}) leaves cluster "{address.cluster_id}" with {_quorum(states)}'
        if dry_run:
            finish_dry_run(effect, {"removed": node_id, "changed": True}, as_json=as_json)
        confirm(f"{effect}. Continue?", yes=yes, changed="the cluster")
    check_member(run_cluster_request(address, lambda cluster: cluster.remove(node_id)).states)
    show_result({"removed": node_id, "changed": True}, f'node "{node_id}" was removed', as_json=as_json)


@cluster_app.command()
@with_connection_options
def transfer(
    address: ClusterAddress,
    node_id: Annotated[
        str, typer.Argument(metavar="ID", help="ID of the new leader. If omitted, the current leader chooses one.")
    ] = "",
    yes: Yes = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Transfer leadership to another node. Client requests are delayed briefly, as when a leader shuts down."""
    if dry_run or not yes:
        now = run_cluster_request(address, lambda cluster: cluster.members_to_change())
        if node_id and node_id not in now.states:
            fail(_no_member(address, node_id, now.states))
        if now.states.get(node_id) in ("unreachable", "joining"):
            fail(f'node "{node_id}" cannot become the leader: it is {now.states[node_id]}')
        if not node_id and "follower" not in now.states.values():
            fail(f'cluster "{address.cluster_id}" has no reachable follower to transfer leadership to')
        wanted = f'node "{node_id}"' if node_id else "another node"
        effect = f'Leadership of cluster "{address.cluster_id}" passes from node "{now.leader}" to {wanted}'
        if node_id == now.leader:
            effect = f'Node "{node_id}" is already the leader'
        if dry_run:
            finish_dry_run(effect, {"from": now.leader, "leader": node_id or None}, as_json=as_json)
        confirm(f"{effect}. Continue?", yes=yes, changed="the cluster")
    found = run_cluster_request(address, lambda cluster: cluster.transfer(node_id))
    show_result({"leader": found.leader, "term": found.term}, f'node "{found.leader}" is the leader', as_json=as_json)


def _no_member(address: ClusterAddress, node_id: str, members: Collection[str]) -> str:
    return f'cluster "{address.cluster_id}" has no member "{node_id}"; its members are {", ".join(members)}'


def _quorum(states: Mapping[str, str]) -> str:
    """Describe the size and quorum of a cluster whose nodes have these states. Joining nodes do not vote."""
    voters = [state for state in states.values() if state != "joining"]
    unreachable = f" ({voters.count('unreachable')} unreachable)" if "unreachable" in voters else ""
    return f"{counted(len(voters), 'member')}{unreachable} and a quorum of {len(voters) // 2 + 1}"


def run_cluster_request(address: ClusterAddress, request: Callable[["Cluster"], Awaitable[Result]]) -> Result:
    """Connect to the cluster and return the result of `request`. Any ServerError exits the command."""
    from server.admin.cluster_requests import Cluster, run_connected  # noqa: PLC0415  only when a command runs

    return run_connected(address, lambda link: request(Cluster(link, address.cluster_id, address.cluster_group)))
