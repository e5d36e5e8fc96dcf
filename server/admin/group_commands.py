"""The `stan-admin groups` commands, which list the cluster groups and balance their load.

Their dependencies are imported only when a command runs, so that `--help` is fast.
"""

from contextlib import nullcontext
from typing import TYPE_CHECKING, Annotated

import typer

from server.admin.application import command_group
from server.admin.confirmation import DryRun, Yes, confirm, counted, finish_dry_run
from server.admin.connection_options import ClusterAddress, with_connection_options
from server.admin.output import AsJson, fail, show, show_result, warn

if TYPE_CHECKING:
    from server.admin.balancing import Balancing, Step
    from server.admin.group_survey import GroupStatus

groups_app = command_group("groups", "List the cluster groups and balance their load.")

Groups = Annotated[
    str,
    typer.Option(
        "--groups",
        metavar="NAME[,NAME]",
        help="Cluster groups that must respond. Defaults to all that the servers know of.",
    ),
]
Machines = Annotated[
    list[str] | None,
    typer.Option(
        "--machine",
        metavar="NAME=NODE[,NODE]",
        help="A machine and its nodes, each as ID or GROUP/ID. Repeat it for every machine. Replaces what the nodes"
        " report.",
    ),
]


@groups_app.command("ls")
@with_connection_options
def list_groups(
    address: ClusterAddress, groups: Groups = "", machine: Machines = None, as_json: AsJson = False
) -> None:
    """List the cluster groups with their leaders, load and channels.

    LOAD is the share of the last minute in which the leader was busy. The exit status is 1 if a cluster group does not
    respond.
    """
    from server.admin.group_survey import groups_text, problems  # noqa: PLC0415

    found = _survey(address, groups, machine)
    show([one.document() for one in found], as_json=as_json, render=lambda: groups_text(found))
    for line in problems(found):
        warn(line)
    if any(one.error for one in found):
        raise typer.Exit(1)


@groups_app.command()
@with_connection_options
def balance(
    address: ClusterAddress,
    seconds: Annotated[int, typer.Option(min=1, max=60, metavar="N", help="Duration of the measurement.")] = 5,
    max_moves: Annotated[
        int, typer.Option(min=0, metavar="N", help="Move at most N channels. With 0, only leaders change.")
    ] = 10,
    groups: Groups = "",
    machine: Machines = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Spread the leaders over the machines, and move channels to even out the load.

    The command measures the load, prints a plan, and takes one step at a time until one fails. A refused move does not
    stop the other steps. The exit status is 1 unless all steps were completed.
    """
    from rich.console import Console  # noqa: PLC0415

    from server.admin.balancing import measure, propose_checked, warn_of_moves  # noqa: PLC0415
    from server.admin.data_requests import run_requests  # noqa: PLC0415
    from server.admin.group_survey import problems  # noqa: PLC0415

    console = Console(stderr=True)
    found = _survey(address, groups, machine)
    for line in problems(found):
        warn(line)
    if any(one.error for one in found):
        fail("nothing was changed: balancing requires that every cluster group responds")
    with console.status(f"Measuring the load for {seconds} s") if console.is_interactive else nullcontext():
        traffic = run_requests(address, lambda data: measure(data, found, seconds))
        balancing = run_requests(address, lambda data: propose_checked(data, found, traffic, max_moves))
    if not as_json:
        show(None, as_json=False, render=balancing.text)
    elif balancing.steps and not (yes or dry_run):
        console.print(balancing.text())
    if balancing.plan.moves and (dry_run or not yes):  # each move repeats its warnings, but only once it is complete
        run_requests(address, lambda data: warn_of_moves(data, balancing.plan.moves))
    if dry_run:
        finish_dry_run(balancing.effect, balancing.document(), as_json=as_json)
    if not balancing.steps:
        show_result(balancing.document(), f"{balancing.effect}.", as_json=as_json)
        return
    confirm(f"{balancing.effect}. Continue?", yes=yes, changed="the cluster groups")
    _carry_out(address, balancing, as_json=as_json)


def _survey(address: ClusterAddress, groups: str, machines: list[str] | None) -> list["GroupStatus"]:
    from server.admin.cluster_requests import run_connected  # noqa: PLC0415
    from server.admin.group_survey import survey  # noqa: PLC0415

    names = groups.replace(",", " ").split()
    return run_connected(address, lambda link: survey(link, address.cluster_id, names, machines or ()))


def _carry_out(address: ClusterAddress, balancing: "Balancing", *, as_json: bool) -> None:
    from server.admin.balancing import carry_out, describe  # noqa: PLC0415
    from server.admin.cluster_requests import run_connected  # noqa: PLC0415

    def report(step: "Step") -> None:
        state, reason = balancing.outcomes[step]
        if state != "done":
            warn(f"{describe(step)}: {state}: {reason}")
        elif not as_json:
            show_result(None, f"{describe(step)}: done", as_json=False)

    run_connected(address, lambda link: carry_out(link, address.cluster_id, balancing, report))
    done, total = balancing.done_count, len(balancing.steps)
    show_result(balancing.document(), f"Completed {done} of {counted(total, 'step')}.", as_json=as_json)
    if done < total:
        raise typer.Exit(1)
