"""The `stan-admin durables` commands, which remove or reposition offline durables.

Their dependencies are imported only when a command runs, so that `--help` is fast.
"""

from typing import TYPE_CHECKING, Annotated

import typer

from server.admin.application import command_group
from server.admin.confirmation import DryRun, Yes, confirm, finish_dry_run
from server.admin.connection_options import ClusterAddress, with_connection_options
from server.admin.output import AsJson, fail, show_result

if TYPE_CHECKING:
    from server.admin.data_requests import DataLink
    from server.protocol.data_requests import DurableInfo


Channel = Annotated[str, typer.Argument(metavar="CHANNEL", help="Name of the channel.")]
Durable = Annotated[str, typer.Argument(metavar="DURABLE", help="Name of the durable.")]
Client = Annotated[
    str, typer.Option("--client", metavar="ID", help="Client that owns the durable, if the name is ambiguous.")
]
Group = Annotated[
    str, typer.Option("--group", metavar="NAME", help="Name of the queue group, for a durable queue group.")
]

durables_app = command_group("durables", "Remove or reposition offline durables.")


@durables_app.command("rm")
@with_connection_options
def remove_durable(  # noqa: PLR0913, PLR0917  options of a command
    address: ClusterAddress,
    channel: Annotated[
        str, typer.Argument(metavar="CHANNEL", help="Name of the channel, or a quoted pattern such as 'tmp.*' or '>'.")
    ],
    durable: Annotated[
        str,
        typer.Argument(metavar="DURABLE", help="Name of the durable, or a quoted pattern: * matches any characters."),
    ],
    client: Client = "",
    group: Group = "",
    offline_for: Annotated[
        str | None,
        typer.Option(metavar="DURATION", help="Remove every match that has been offline this long, such as 30d."),
    ] = None,
    yes: Yes = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Remove offline durables. A client that later subscribes with the same name creates a new durable."""
    from server.admin import durable_removal  # noqa: PLC0415
    from server.admin.data_requests import run_requests, send_request  # noqa: PLC0415
    from server.admin.times import duration_ns  # noqa: PLC0415

    age_ns = 0 if offline_for is None else duration_ns(offline_for)
    if age_ns is None or (offline_for is not None and not age_ns):
        fail(f"--offline-for cannot be {offline_for!r}, allowed: a duration above 0 with a unit, such as 30d or 12h")
    criteria = durable_removal.Criteria(channel, durable, client, group, age_ns)
    selection = run_requests(address, lambda data: durable_removal.select(data, criteria))
    if selection is not None:
        durable_removal.remove_all(address, selection, yes=yes, dry_run=dry_run, as_json=as_json)
        return
    found = run_requests(address, lambda data: find_durable(data, channel, durable, client, group))
    if dry_run:
        finish_dry_run(f"This removes {describe_durable(found, channel)}", found.document("refused"), as_json=as_json)
    confirm(f"Remove {describe_durable(found, channel)}?", yes=yes)
    send_request(address, durable_removal.removal(channel, found))
    show_result(found.document("refused"), f"removed: {_full_name(found, channel)}", as_json=as_json)


@durables_app.command("reset")
@with_connection_options
def reset_durable(  # noqa: PLR0913, PLR0917  options of a command
    address: ClusterAddress,
    channel: Channel,
    durable: Durable,
    to: Annotated[
        str,
        typer.Option(
            metavar="first|last|new|SEQ|TIME",
            help="Next message to deliver: the oldest (first), the newest (last), the next one published (new),"
            " a sequence, or the first message at or after a time.",
        ),
    ],
    client: Client = "",
    group: Group = "",
    yes: Yes = False,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Set the message at which an offline durable resumes. Its earlier unacknowledged messages are skipped."""
    from server.admin.data_requests import run_requests, send_request  # noqa: PLC0415
    from server.admin.durable_positions import effect_text, parse_position, resolve  # noqa: PLC0415
    from server.protocol.data_requests import ResetDurable  # noqa: PLC0415

    position = parse_position(address, channel, to)

    async def read_durable(data: "DataLink") -> "tuple[DurableInfo, int]":
        sequence = await resolve(data, channel, position)
        return await find_durable(data, channel, durable, client, group, sequence), sequence

    found, sequence = run_requests(address, read_durable)
    document = found.document("refused") | {"next": sequence}
    effect = f"Resetting {_full_name(found, channel)} to message {sequence} {effect_text(found)}"
    if dry_run:
        finish_dry_run(effect, document, as_json=as_json)
    confirm(f"{effect}. Continue?", yes=yes)
    # Sending the resolved sequence keeps messages that arrive during the prompt from being skipped too.
    request = ResetDurable(
        channel=channel, id=found.id, offline_since_ns=found.offline_since_ns, to="sequence", value=sequence
    )
    done = send_request(address, request)
    text = f"reset: {_full_name(found, channel)} resumes at message {done.next}"
    show_result(document | done.document(), text, as_json=as_json)


async def find_durable(
    data: "DataLink", channel: str, durable: str, client: str, group: str, reset_to: int | None = None
) -> "DurableInfo":
    """Return the one durable that the arguments identify, with the effect of a reset to the sequence `reset_to`.

    Raises ServerError if there is none, if there are several, or if the server would refuse to change it.
    """
    from server.config.units import quote  # noqa: PLC0415
    from server.errors import ServerError  # noqa: PLC0415
    from server.protocol.data_requests import ReadDurables  # noqa: PLC0415

    if client and group:
        raise ServerError("--client and --group are mutually exclusive: a durable queue group belongs to no client")
    found = await data.request(
        ReadDurables(channel=channel, durable=durable, client=client or None, group=group or None, next=reset_to)
    )
    if not found:
        owner = "".join(f" of {name} {quote(value)}" for name, value in (("client", client), ("group", group)) if value)
        raise ServerError(f"channel {quote(channel)} has no durable {quote(durable)}{owner}")
    if len(found) > 1:
        options = [f"--group {one.group}" if one.group else f"--client {one.client}" for one in found]
        raise ServerError(f"{len(found)} durables are named {quote(durable)}: pass {' or '.join(options[:5])}")
    if found[0].refused:  # fail before prompting for a change that the server would refuse
        raise ServerError(found[0].refused)
    return found[0]


def _full_name(found: "DurableInfo", channel: str) -> str:
    owner = f'queue group "{found.group}"' if found.group else f'client "{found.client}"'
    return f'durable "{found.durable}" of {owner} on channel "{channel}"'


def describe_durable(found: "DurableInfo", channel: str) -> str:
    """Describe a durable and its backlog for a confirmation prompt."""
    return f"{_full_name(found, channel)} (not acknowledged: {found.unacked}, not sent: {found.unsent})"
