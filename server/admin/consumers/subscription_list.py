"""`stan-admin subs ls`: the subscriptions of one channel or of all."""

from itertools import islice

from server.admin.access.monitoring_client import Entry, Monitor
from server.admin.access.monitors import LocalServer, Urls
from server.admin.terminal.output import AsJson, show
from server.admin.views.listings import (
    ChannelOption,
    Limit,
    Offset,
    OnlyChannel,
    listing,
    note_pauses,
    selected_channels,
    subscriptions_of,
    subscriptions_table,
)


def list_subscriptions(
    name: OnlyChannel = "",
    urls: Urls = None,
    server: LocalServer = None,
    channel: ChannelOption = "",
    offset: Offset = 0,
    limit: Limit = 0,
    as_json: AsJson = False,
) -> None:
    """List subscriptions, sorted by channel. Each queue member has its own row."""

    def read(monitor: Monitor) -> list[Entry]:
        channels = selected_channels(monitor, name, channel)
        every = (subscription for entry in channels for subscription in subscriptions_of(entry))
        return list(islice(every, offset, offset + limit if limit else None))

    with listing(urls, server, read, as_json=as_json) as subscriptions:
        show(subscriptions, as_json=as_json, render=lambda: subscriptions_table(subscriptions))
        note_pauses(subscriptions, server, as_json=as_json)
