"""`stan-admin pending`: the subscriptions that are falling behind."""

from server.admin.access.monitoring_client import Entry, Monitor
from server.admin.access.monitors import LocalServer, Urls
from server.admin.terminal.output import AsJson, show, warn
from server.admin.views.listings import (
    ChannelOption,
    Limit,
    Offset,
    OnlyChannel,
    listing,
    note_pauses,
    pending_of,
    selected_channels,
    subscriptions_table,
)


def pending(
    name: OnlyChannel = "",
    urls: Urls = None,
    server: LocalServer = None,
    channel: ChannelOption = "",
    offset: Offset = 0,
    limit: Limit = 0,
    as_json: AsJson = False,
) -> None:
    """List the subscriptions that are falling behind, worst first.

    A subscription is listed if it has unacknowledged messages, has stored messages still to be sent, or has lost
    messages to the channel's limits. DRAIN is the time until the backlog is gone.
    `stan-admin manual slow-consumers` explains the states.
    """

    def read(monitor: Monitor) -> tuple[list[Entry], str]:
        every = pending_of(selected_channels(monitor, name, channel, leader=1))
        return every[offset:][: limit or None], monitor.take_fallback()

    with listing(urls, server, read, as_json=as_json) as (rows, fallback):
        show(rows, as_json=as_json, render=lambda: subscriptions_table(rows, has_rates=True))
        note_pauses(rows, server, as_json=as_json)
        if fallback and not as_json:
            warn(fallback)
