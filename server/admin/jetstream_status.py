"""Collects the status of the mirrors and sources of all servers that share a cluster ID (`jetstream status`)."""

import asyncio
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

from rich.style import Style

from server.admin.columns import Column, Columns
from server.admin.confirmation import counted
from server.admin.data_requests import DataLink
from server.admin.numbers import short
from server.admin.retries import REQUEST_TIMEOUT_S
from server.admin.servers import ROUND_S, find_servers
from server.cluster.partitioning.sublist import Sublist
from server.config.units import quote
from server.errors import ServerError
from server.protocol.data_api import UnknownRequestError
from server.protocol.data_requests import CopyInfo, ReadCopies, ReadJetStream, ReadServer, ServerInfo

ALARMING: Final = Style(color="red")

OLD_SERVER: Final = (
    "a server is older than release 0.4.0, so this status was not checked against JetStream and covers only one"
    " cluster group: upgrade the servers"
)

OLD_GROUP: Final = "a server is older than release 0.4.0, so its mirrors and sources are not shown: upgrade it"


@dataclass(slots=True)
class Report:
    """The mirrors and sources, and what is wrong apart from their own errors."""

    rows: list[CopyInfo] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)
    """The reasons why `rows` may be incomplete or out of date."""
    warnings: list[str] = field(default_factory=list)

    @property
    def is_clean(self) -> bool:
        """Whether everything was checked and is working. Lag and past losses do not count."""
        return not self.errors and not any(row.trouble for row in self.rows)


async def collect(data: DataLink, groups: Collection[str]) -> Report:
    """Request the status from every server. `groups` are the cluster groups that the user expects, if any."""
    has_old = False
    try:
        servers, silent = await find_servers(data, groups)
    except UnknownRequestError:
        if not await data.gather(ReadServer(), ROUND_S, skips_old=True):
            return Report(await data.request(ReadJetStream()), [OLD_SERVER])
        has_old, (servers, silent) = True, await find_servers(data, groups, skips_old=True)
    report = Report(errors=[OLD_GROUP] if has_old else [])
    old = " is older than release 0.4.0," if has_old else ""
    report.errors += (
        f"cluster group {quote(group)} does not respond: it has no leader,{old} or runs without -allow_data_requests."
        " If it no longer exists, name the others with --groups"
        for group in silent
    )
    configured = [one for one in servers if one.has_jetstream]
    if not configured and not silent and not has_old:
        await data.request(ReadJetStream())  # raises the server's own error
    report.warnings += (
        f"{_describe(one)} has no `jetstream` section, so its channels are not mirrored"
        for one in servers
        if not one.has_jetstream
    )
    unmatched = await asyncio.gather(*(_read(data, one, report, has_old=has_old) for one in configured))
    report.rows.sort(key=lambda row: row.channel)
    report.warnings += _unmatched([entry for entries in unmatched for entry in entries], report.rows)
    report.warnings += (describe_losses(row) for row in report.rows if row.lost)
    return report


async def _read(data: DataLink, server: ServerInfo, report: Report, *, has_old: bool) -> list[str]:
    """Add the rows of one server to `report`, and return its `mirror` entries that match none of its channels."""
    unmatched: list[str] = []
    request = ReadCopies(server=server.name)
    while True:
        try:
            page = await (data.request_named(request, REQUEST_TIMEOUT_S) if has_old else data.request(request))
        except ServerError as error:
            if not server.is_partitioned:
                raise
            report.errors.append(f"{_describe(server)}: {error}")
            return []
        report.rows += (row.model_copy(update={"group": server.group}) for row in page.copies)
        unmatched += page.unmatched
        if not page.is_cut:
            return unmatched
        after = max((*(row.channel for row in page.copies), *page.unmatched))
        request = ReadCopies(server=server.name, after=after, check=request.check and not page.is_stalled)


def _unmatched(entries: Sequence[str], rows: Sequence[CopyInfo]) -> Iterator[str]:
    """Yield a warning for each of the `mirror` entries that matches no channel of another cluster group either."""
    patterns = Sublist(entries)
    matched = {entry for row in rows for entry in patterns.entries_of(row.channel)}
    return (f"`mirror` entry {quote(entry)} matches no channel" for entry in patterns.entries if entry not in matched)


def _describe(server: ServerInfo) -> str:
    return f"cluster group {quote(server.group)}" if server.group else "a server without a cluster group"


def describe_losses(row: CopyInfo) -> str:
    """Return a sentence that names the messages that a mirror or source has lost."""
    stream, opposite = f"stream {quote(row.stream)}", "from" if row.direction == "to" else "to"
    kinds = (
        (row.lost_sequences, "", f"could not be copied {row.direction} {stream}; stream"),
        (row.unmirrored, f"{stream} lacks ", "that had not been mirrored when it became the source; channel"),
        (row.deleted_sequences, f"{stream} may lack ", "of a deleted channel of this name; channel"),
        (row.opposite_sequences, "", f"could not be copied {opposite} the stream before the direction changed; stream"),
    )
    parts = [
        f"{before}{counted(_count(ranges), 'message')} {after} sequences: {_listed(ranges)}"
        for ranges, before, after in kinds
        if ranges
    ]
    if (unlisted := row.lost - sum(_count(ranges) for ranges, _, _ in kinds)) > 0:
        parts.append(f"only the log lists {counted(unlisted, 'earlier lost message')}")
    return f"channel {quote(row.channel)}: {'; '.join(parts)}"


def _count(ranges: Sequence[tuple[int, int]]) -> int:
    return sum(last + 1 - first for first, last in ranges)


def _listed(ranges: Sequence[tuple[int, int]]) -> str:
    return ", ".join(str(first) if first == last else f"{first} to {last}" for first, last in ranges)


def table(rows: Sequence[CopyInfo]) -> Columns:
    """Return a table of mirrors and sources. It has the columns GROUP, OFFSET and LOST only if a row needs them."""
    columns = [
        (Column("CHANNEL"), [row.channel for row in rows], True),
        (Column("GROUP", rank=2), [row.group for row in rows], any(row.group for row in rows)),
        (Column("STREAM"), [f"{row.direction} {row.stream}" for row in rows], True),
        (Column("LAG", is_number=True), ["-" if row.lag is None else short(row.lag) for row in rows], True),
        (Column("OFFSET", is_number=True, rank=1), [str(row.offset) for row in rows], any(row.offset for row in rows)),
        (Column("LOST", is_number=True), [short(row.lost) for row in rows], any(row.lost for row in rows)),
        (Column("ERROR"), [row.trouble for row in rows], True),
    ]
    return Columns(
        [column for column, _, is_shown in columns if is_shown],
        list(zip(*(cells for _, cells, is_shown in columns if is_shown), strict=True)),
        row_styles={number: ALARMING for number, row in enumerate(rows) if row.trouble or row.lost},
    )
