"""The `stan-admin jetstream progress` command, which shows what is left of a migration to JetStream (O1350)."""

import asyncio
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Annotated

import typer
from rich.console import Group, RenderableType
from rich.text import Text

from server.admin.access.connection import ClusterAddress, Groups, with_connection_options
from server.admin.access.data_requests import DataLink, find_servers, run_linked
from server.admin.jetstream.batches import CONCURRENT_ITEMS_MAX
from server.admin.jetstream.progress_patterns import merged
from server.admin.jetstream.progress_rows import (
    DONE,
    ERROR,
    LEFT,
    Commands,
    Listing,
    Row,
    rows_of,
    with_accepted_losses,
    with_idle_allowed,
    with_left,
)
from server.admin.jetstream.status import check_servers, describe_server
from server.admin.terminal.columns import ALARMING, Column, Columns, short
from server.admin.terminal.output import AsJson, clean, counted, fail, show, warn
from server.config.models.channel_limits import PATTERN_ALLOWED, is_pattern
from server.config.units import quote
from server.errors import ServerError
from server.nats.address import parse
from server.protocol.data_requests import ServerInfo
from server.protocol.error_codes import ErrorCode, RefusedError
from server.protocol.migration_requests import PlanHandover, ReadMigration

Leave = Annotated[
    list[str] | None,
    typer.Option(
        metavar="PATTERN",
        help="Channels that are left behind on purpose, with their durables. Repeat the option for several.",
    ),
]
AllowIdle = Annotated[
    list[str] | None,
    typer.Option(
        metavar="DURABLE",
        help="Durable of a scheduled job, whose consumer need not have advanced yet. Repeat the option for several.",
    ),
]
Partitions = Annotated[
    int,
    typer.Option(
        min=0,
        metavar="COUNT",
        show_default=False,
        help="Number of partitions that must respond. Required with partitioning without cluster groups.",
    ),
]


@with_connection_options
def progress(
    address: ClusterAddress,
    is_all: Annotated[bool, typer.Option("--all", help="List each channel and durable, even if it is done.")] = False,
    leave: Leave = None,
    allow_idle: AllowIdle = None,
    accept_loss: Annotated[
        bool,
        typer.Option("--accept-loss", help="Only warn of lost messages, and of weaker streams and consumers."),
    ] = False,
    groups: Groups = "",
    partitions: Partitions = 0,
    as_json: AsJson = False,
) -> None:
    """Show what is left of the migration, and whether it is safe to finish.

    It checks every channel and durable against JetStream, and lists those that need something, with the next step. LAG
    is the number of messages that are outstanding on the side that is in use. Rows that need the same step share a
    pattern. The JSON output always has all rows.

    The exit status is 0 only if no STAN client is connected, every durable has moved and its consumer exists, and every
    channel has a source. A channel that receives dead letters needs only a complete mirror. Warnings do not count.
    No stream or consumer may guarantee less than its channel, and a consumer with a backlog must have advanced since
    the move. The last step is then `jetstream finish`.
    """
    report = check_migration(address, leave, allow_idle, groups, partitions, accept_loss=accept_loss)
    if report.is_finished:
        report = run_linked(address, partial(_with_handovers, report))
    show_report(report, is_all=is_all, as_json=as_json)
    if not report.is_finished:
        raise typer.Exit(1)


def check_migration(
    address: ClusterAddress,
    leave: Sequence[str] | None,
    allow_idle: Sequence[str] | None,
    groups: str,
    partitions: int,
    *,
    accept_loss: bool,
) -> MigrationReport:
    """Check all servers as the options of `progress` say, or exit."""
    for pattern in leave or ():
        if not is_pattern(pattern):
            fail(f"--leave cannot be {quote(pattern)}, allowed: {PATTERN_ALLOWED}", status=2)

    group_names = groups.replace(",", " ").split()
    commands = commands_for(address)
    report = run_linked(
        address, lambda data: collect(data, group_names, partitions, leave or (), commands, allow_idle=allow_idle or ())
    )
    options = [f"--leave={pattern}" for pattern in leave or ()]
    options += (f"--allow-idle={name}" for name in allow_idle or ())
    scope = [f"--groups={groups}"] if groups else []
    options += scope
    if partitions:
        options.append(f"--partitions={partitions}")
    if accept_loss:
        options.append("--accept-loss")
        report = replace(report, rows=with_accepted_losses(report.rows))
    # A pattern could match channels that an incomplete report lacks.
    steps = None if report.errors else merged(report.rows, commands, scope)
    return replace(report, steps=steps, last_step=commands.request("jetstream finish", options=options))


async def _with_handovers(report: MigrationReport, data: DataLink) -> MigrationReport:
    """Add the number of streams that `finish` has yet to hand over, and an error for each that it would refuse."""
    semaphore = asyncio.Semaphore(CONCURRENT_ITEMS_MAX)
    refusals: list[str] = []

    async def is_waiting(channel: str) -> bool:
        async with semaphore:
            try:
                plan = await data.request(PlanHandover(channel=channel, accept_loss=True))
            except RefusedError as error:
                if error.code != ErrorCode.NO_CHANNEL:
                    refusals.append(f"`finish` would refuse channel {quote(channel)}: {error}")
                return False
        return not (plan.was_done or plan.is_foreign)

    handovers = sum(await asyncio.gather(*map(is_waiting, report.finished_channels())))
    return replace(report, handovers=handovers, errors=sorted(refusals))


def show_report(report: MigrationReport, *, is_all: bool, as_json: bool) -> None:
    show(report.document(), as_json=as_json, render=lambda: render(report, is_all=is_all), wraps=False)
    for error in report.errors:
        warn(error)


@dataclass(frozen=True, slots=True)
class MigrationReport:
    """The result of `jetstream progress`."""

    rows: Sequence[Row]
    client_count: int
    errors: Sequence[str]
    """The reasons why `rows` may be incomplete, or why `finish` would be refused."""
    last_step: str = ""
    """The `finish` command with the same options."""
    steps: Sequence[Row] | None = None
    """The rows, of which those that need the same command are merged."""
    handovers: int = 0
    """The number of streams that `finish` has yet to hand over."""

    @property
    def is_finished(self) -> bool:
        return not self.errors and not any(row.blocks for row in self.rows)

    def finished_channels(self) -> list[str]:
        """Return the channels whose streams `finish` hands over."""
        left = {row.channel for row in self.rows if row.state == LEFT}
        return [row.channel for row in self.rows if row.kind == "channel" and row.channel not in left]

    def states(self, kind: str) -> dict[str, int]:
        """Return the number of rows of this kind in each state, the most frequent first."""
        return dict(Counter(row.state for row in self.rows if row.kind == kind).most_common())

    def document(self) -> dict[str, object]:
        totals = {"channels": self.states("channel"), "durables": self.states("durable"), "clients": self.client_count}
        return {"is_finished": self.is_finished, "totals": totals, "errors": self.errors, "rows": self.rows}


def commands_for(address: ClusterAddress) -> Commands:
    """Return the formatter of commands for the same cluster. They omit credentials, including those in a URL."""
    default = ClusterAddress()
    server: tuple[str, ...] = ()
    if address.is_local:
        server = ("--server", address.server)
    elif address.server != default.server and address.server_config is None:
        server = ("--server", ",".join(parse(url).url for url in address.urls))
    cluster = () if address.cluster_id == default.cluster_id else ("--cluster", address.cluster_id)
    return Commands(server, cluster)


def _partition_error(servers: Sequence[ServerInfo], expected: int) -> str:
    """Return an error unless exactly `expected` partitions without a cluster group have responded (O1395).

    Such partitions do not know of each other, so only the operator can tell whether one is down.
    """
    count = sum(server.is_partitioned and not server.group for server in servers)
    if count == expected:
        return ""
    responded = f"{counted(count, 'partition')} without a cluster group responded"
    if not expected:
        return (
            f"{responded}, and nothing shows whether there are others: pass their total number with --partitions."
            " local:// reaches only one, so use a NATS URL, or check each with --partitions 1"
        )
    if count > expected or not servers[0].is_partitioned:
        return f"--partitions is {expected}, but {responded}: correct the option"
    return (
        f"--partitions is {expected}, but only {responded}: start the others with -allow_data_requests."
        " local:// reaches only one, so use a NATS URL"
    )


async def collect(
    data: DataLink,
    groups: Collection[str],
    partitions: int,
    leave: Sequence[str],
    commands: Commands,
    *,
    allow_idle: Sequence[str] = (),
) -> MigrationReport:
    """Check every server. Raises ServerError.

    `groups` are the cluster groups that the user expects, if any, and `partitions` is the number of other partitions.
    """
    servers, silent = await find_servers(data, groups)
    errors: list[str] = []
    if mismatch := _partition_error(servers, partitions):
        errors.append(mismatch)

    async def read(server: ServerInfo) -> Listing:
        try:
            return await read_listing(data, server)
        except ServerError as error:
            if not server.is_partitioned:
                raise
            errors.append(f"{describe_server(server)}: {error}")
            return Listing()

    # The mirrors are checked last, so that a lag of 0 covers what a client has caused just before it disconnected.
    listings = await asyncio.gather(*map(read, servers))
    status = await check_servers(data, servers, silent)
    errors += status.errors

    rows = rows_of(listings, status.rows, status.channels, commands)
    try:
        rows = with_left(with_idle_allowed(rows, allow_idle), leave)
    except ServerError as error:
        if not errors:
            raise
        errors.append(str(error))  # the pattern may be meant for a server that has not answered

    # With partitioning, a client is registered with every server.
    return MigrationReport(rows, max(listing.client_count for listing in listings), errors)


async def read_listing(data: DataLink, server: ServerInfo) -> Listing:
    listing = Listing(server.group)
    request = ReadMigration(server=server.name)
    while True:
        page = await data.request(request)
        listing.channels += page.channels
        listing.durables += page.durables
        if page.client_count > listing.client_count:
            listing.client_count = page.client_count
            listing.clients = page.clients
        if not page.is_cut:
            return listing

        positions = [(channel.id, 0) for channel in page.channels]
        positions += ((durable.channel_id, durable.id) for durable in page.durables)
        after_channel, after_durable = max(positions)
        request = ReadMigration(server=server.name, after_channel=after_channel, after_durable=after_durable)


def render(report: MigrationReport, *, is_all: bool) -> Group:
    rows = report.rows if is_all else [row for row in report.steps or report.rows if row.state != DONE]
    lines = [f"warning: {_name(row)}: {warning}" for row in report.rows for warning in row.warnings]
    lines += (_total(report, "channel"), _total(report, "durable"), counted(report.client_count, "STAN client"))
    if report.is_finished:
        waiting = f" {counted(report.handovers, 'stream')} must still be handed over." if report.handovers else ""
        lines += (
            f"It is safe to finish the migration.{waiting}",
            f"The last step, which can be repeated: {report.last_step}",
        )
    else:
        lines.append("The migration is not finished.")

    parts: list[RenderableType] = [table(rows), ""] if rows else []
    return Group(*parts, *(Text(clean(line)) for line in lines))


def _name(row: Row) -> str:
    if not row.stream:
        channel = f"channel {quote(row.channel)}"
        return f"durable {quote(row.durable)} of {channel}" if row.durable else channel
    stream = f"stream {quote(row.stream)}"
    return f"consumer {quote(row.consumer)} of {stream}" if row.consumer else stream


def _total(report: MigrationReport, kind: str) -> str:
    states = report.states(kind)
    total = counted(sum(states.values()), kind)
    details = ", ".join(f"{count:,} {state}" for state, count in states.items())
    return f"{total}: {details}" if details else total


def table(rows: Sequence[Row]) -> Columns:
    """Return a table of `rows`. It has the column GROUP only if a row needs it."""
    columns = [
        (Column("CHANNEL"), [row.channel or "-" for row in rows]),
        (Column("DURABLE"), [_durable_cell(row) for row in rows]),
        (Column("STATE"), [row.state for row in rows]),
        (Column("STREAM/CONSUMER"), [_stream_cell(row) for row in rows]),
        (Column("LAG", is_number=True), ["-" if row.lag is None else short(row.lag) for row in rows]),
        (Column("NEXT"), [_next_cell(row) for row in rows]),
    ]
    if any(row.cluster_group for row in rows):
        columns.insert(1, (Column("GROUP"), [row.cluster_group or "-" for row in rows]))
    return Columns(
        [column for column, _ in columns],
        list(zip(*(cells for _, cells in columns), strict=True)),
        row_styles={number: ALARMING for number, row in enumerate(rows) if row.state in (ERROR, "consumer missing")},
    )


def _durable_cell(row: Row) -> str:
    if row.queue_group:
        return f"{row.durable}:{row.queue_group}"
    return row.durable or "-"


def _stream_cell(row: Row) -> str:
    if row.consumer:
        return f"{row.stream}/{row.consumer}"
    return row.stream or "-"


def _next_cell(row: Row) -> str:
    """Return the command, followed by the note as a shell comment."""
    if row.next and row.note:
        return f"{row.next}  # {row.note}"
    return row.next or row.note
