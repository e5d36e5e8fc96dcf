"""`stan-admin durables ls`. It is kept apart from `durables.py`, to avoid importing the NATS client."""

from collections.abc import Sequence
from typing import Final

from server.admin.access.monitoring_client import Entry, Monitor
from server.admin.access.monitors import LocalServer, Urls
from server.admin.terminal.columns import Column, Columns
from server.admin.terminal.output import AsJson, show
from server.admin.views.listings import (
    ChannelOption,
    Limit,
    Offset,
    OnlyChannel,
    backlog_cells,
    client_cell,
    consumers_of,
    listing,
    note_pauses,
    selected_channels,
    state,
)

DURABLE_COLUMNS: Final = (
    Column("CHANNEL"),
    Column("DURABLE"),
    Column("GROUP"),
    Column("CLIENT"),
    Column("UNACKED", is_number=True, rank=2),
    Column("LAG", is_number=True, rank=1),
    Column("STATE"),
)


def list_durables(
    name: OnlyChannel = "",
    urls: Urls = None,
    server: LocalServer = None,
    channel: ChannelOption = "",
    offset: Offset = 0,
    limit: Limit = 0,
    as_json: AsJson = False,
) -> None:
    """List online, offline and moved durables, sorted by channel. A durable queue group has one row."""

    def read(monitor: Monitor) -> list[Entry]:
        return consumers_of(selected_channels(monitor, name, channel))

    with listing(urls, server, read, as_json=as_json) as every:
        durables = [consumer for consumer in every if consumer["is_durable"]][offset:][: limit or None]
        show(durables, as_json=as_json, render=lambda: durables_table(durables))
        note_pauses(durables, server, as_json=as_json)


def durables_table(durables: Sequence[Entry]) -> Columns:
    """Return a table with the names that `durables rm` and `durables reset` take."""
    rows = []
    for durable in durables:
        name, _, group = durable.get("queue_name", "").partition(":")
        names = (durable["channel"], name or durable["durable_name"], group or "-", client_cell(durable))
        rows.append((*names, *backlog_cells(durable), state(durable) or "online"))
    return Columns(DURABLE_COLUMNS, rows)
