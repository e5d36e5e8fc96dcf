"""The commands `channels delete`, `channels purge`, `channels move` and `clients close`.

Their dependencies are imported only when a command runs, so that `--help` is fast.
"""

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import TYPE_CHECKING, Annotated, Any, NoReturn

import typer

from server.admin.cluster_commands import run_cluster_request
from server.admin.confirmation import DryRun, IgnoredYes, Yes, confirm, counted, finish_dry_run
from server.admin.connection_options import ClusterAddress, with_connection_options
from server.admin.output import AsJson, fail, show, show_result, warn
from server.admin.view_commands import channels_app, clients_app

if TYPE_CHECKING:
    from server.admin.columns import Columns
    from server.admin.data_requests import DataLink

Names = Annotated[
    list[str],
    typer.Argument(
        metavar="NAME",
        help="Channel names or quoted patterns: * matches one token, and > matches all remaining tokens.",
    ),
]


@channels_app.command("delete")
@with_connection_options
def delete_channels(
    address: ClusterAddress, names: Names, yes: Yes = False, dry_run: DryRun = False, as_json: AsJson = False
) -> None:
    """Delete channels with their messages and subscriptions. Publishing to a deleted channel recreates it."""
    from server.admin.channel_changes import delete, deletion_table, find, mirror_fields, mirror_notices  # noqa: PLC0415
    from server.admin.data_requests import run_requests  # noqa: PLC0415

    found = run_requests(address, lambda data: find(data, names))
    notices = mirror_notices(found.channels, is_deletion=True)
    if dry_run:
        fields = ("name", "messages", "first", "last", "subscriptions", "online")
        planned = [
            {name: getattr(one, name) for name in fields} | mirror_fields(one, one.last + 1) for one in found.channels
        ]
        _finish_dry_run_with_table(
            deletion_table(found.channels), notices, found.deletion_effect, planned, as_json=as_json
        )
    _confirm_with_table(lambda: deletion_table(found.channels), notices, found.deletion_effect, yes=yes)
    results = run_requests(address, lambda data: delete(data, found.channels, only_as_shown=not yes))
    _report_results(results, "deleted", as_json=as_json)


@channels_app.command("purge")
@with_connection_options
def purge_channels(
    address: ClusterAddress,
    names: Names,
    keep: Annotated[int | None, typer.Option(min=0, metavar="N", help="Keep the newest N messages.")] = None,
    before: Annotated[
        str | None,
        typer.Option(metavar="TIME", help="Remove only messages older than this, such as 2026-03-31T08:30 or 48h."),
    ] = None,
    to_seq: Annotated[
        int | None, typer.Option(min=1, metavar="N", help="Remove only messages up to and including this sequence.")
    ] = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Remove old messages from channels.

    Without --keep, --before or --to-seq, all messages are removed. Subscriptions are kept, and continue with the next
    remaining message.
    """
    from server.admin.channel_changes import find, mirror_fields, mirror_notices, purge, purge_table  # noqa: PLC0415
    from server.admin.data_requests import run_requests  # noqa: PLC0415
    from server.admin.time_options import past_time_ns  # noqa: PLC0415

    before_ns = None if before is None else past_time_ns(address, names[0], "--before", before)
    if sum(one is not None for one in (keep, before, to_seq)) > 1:
        fail("--keep, --before and --to-seq are mutually exclusive: pass only one")
    found = run_requests(address, lambda data: find(data, names, keep=keep, before=before_ns))
    if to_seq is not None:
        for one in found.channels:
            one.first_kept = max(one.first, min(one.first_kept, to_seq + 1))
    wanted = [one for one in found.channels if one.first_kept > one.first]
    notices = mirror_notices(wanted, is_deletion=False)
    if dry_run:
        planned = [
            {"name": one.name, "messages": one.first_kept - one.first, "first": one.first, "last": one.first_kept - 1}
            | mirror_fields(one, one.first_kept)
            for one in wanted
        ]
        _finish_dry_run_with_table(purge_table(found.channels), notices, found.purge_effect, planned, as_json=as_json)
    if wanted:
        _confirm_with_table(lambda: purge_table(found.channels), notices, found.purge_effect, yes=yes)
    results = run_requests(address, lambda data: purge(data, wanted)) if wanted else []
    _report_results(results, "purged", as_json=as_json)


@channels_app.command("move")
@with_connection_options
def move_channels(
    address: ClusterAddress,
    names: Annotated[list[str], typer.Argument(metavar="NAME", help="Channel names.")],
    to: Annotated[str, typer.Option("--to", metavar="GROUP", help="Cluster group that receives the channels.")],
    yes: IgnoredYes = False,  # noqa: ARG001
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Move channels to another cluster group while they are in use.

    The command waits until each move is complete. Ctrl-C stops waiting, but does not cancel a move in progress.
    """
    from server.admin.channel_moves import move_all, plan  # noqa: PLC0415
    from server.admin.data_requests import run_requests  # noqa: PLC0415
    from server.admin.move_warnings import warn_of_plan  # noqa: PLC0415

    if dry_run:
        effect, planned = run_requests(address, lambda data: plan(data, names, to))
        # This checks that the cluster group exists.
        run_cluster_request(replace(address, cluster_group=to), lambda cluster: cluster.members())
        run_requests(address, lambda data: warn_of_plan(data, names, to))
        finish_dry_run(effect, planned, as_json=as_json)

    stayed = run_requests(address, lambda data: move_all(data, names, to))
    text = f'{_count(len(names), "channel")} now in cluster group "{to}"'
    if stayed:
        which = "nothing moved" if len(stayed) == len(names) else f"{len(stayed):,} did not move"
        text += f" ({which}: already there, and any move in progress is cancelled)"
    show_result([{"name": name, "group": to} for name in names], text, as_json=as_json)


@clients_app.command("close")
@with_connection_options
def close_client(
    address: ClusterAddress,
    client: Annotated[str, typer.Argument(metavar="ID", help="ID of the client.")],
    yes: Yes = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Close a client's connection as if it had missed its heartbeats.

    The client library notices within seconds, and most applications then reconnect.
    """
    from server.admin.data_requests import run_requests, send_request  # noqa: PLC0415
    from server.protocol.data_requests import CloseClient  # noqa: PLC0415

    if dry_run or not yes:
        count = run_requests(address, lambda data: _count_subscriptions(data, client))
        subscriptions = (
            "its subscriptions (this server cannot look up clients)"
            if count is None
            else counted(count, "subscription")
        )
        effect = f'Closing client "{client}" ends {subscriptions}; durables keep their positions'
        if dry_run:
            finish_dry_run(effect, {"client": client, "subscriptions": count}, as_json=as_json)
        confirm(f"{effect}. Continue?", yes=yes)
    found = send_request(address, CloseClient(client=client))
    show_result({"client": client} | found.document(), f'client "{client}" closed', as_json=as_json)


async def _count_subscriptions(data: "DataLink", client: str) -> int | None:
    """Return the number of a client's subscriptions, or None if the server (release 0.2.0) lacks the request."""
    from server.protocol.data_api import UnknownRequestError  # noqa: PLC0415
    from server.protocol.data_requests import ReadClient  # noqa: PLC0415

    try:
        return (await data.request(ReadClient(client=client))).subscriptions
    except UnknownRequestError:
        return None


def _finish_dry_run_with_table(
    table: "Columns", notices: Iterable[str], effect: str, planned: list[dict[str, Any]], *, as_json: bool
) -> NoReturn:
    if not as_json:
        show(planned, as_json=False, render=lambda: table)
    for line in notices:
        warn(line)
    finish_dry_run(effect, planned, as_json=as_json)


def _confirm_with_table(table: Callable[[], "Columns"], notices: Iterable[str], effect: str, *, yes: bool) -> None:
    """Show the affected channels and prompt. The table goes to stderr, so that stdout has only the result."""
    if not yes:
        from rich.console import Console  # noqa: PLC0415

        Console(stderr=True).print(table())
    for line in notices:
        warn(line)
    confirm(f"{effect}. Continue?", yes=yes)


def _report_results(results: list[dict[str, Any]], verb: str, *, as_json: bool) -> None:
    """Print totals, or each channel's result as JSON. Exit with an error if any channel could not be changed."""
    done = [one for one in results if "error" not in one]
    failed = [one for one in results if "error" in one]
    messages = sum(one["messages"] for one in done)
    if done or not failed or as_json:
        show_result(results, f"{verb}: {_count(len(done), 'channel')}, {_count(messages, 'message')}", as_json=as_json)
    if failed:
        negation = "possibly not" if any("outcome" in one for one in failed) else "not"
        fail(f'{negation} {verb}: {_count(len(failed), "channel")}; "{failed[0]["name"]}": {failed[0]["error"]}')


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'s' * (number != 1)}"
