"""`stan-admin channels ls` and `channels info`, which need only a monitoring port.

They import no other module of this package, to avoid importing the NATS client.
"""

from collections.abc import Sequence
from typing import Annotated, Final

import typer
from rich.console import Group
from rich.text import Text

from server.admin.access.monitoring_client import Entry, Monitor
from server.admin.access.monitors import LocalServer, Urls
from server.admin.terminal.columns import Column, Columns, short
from server.admin.terminal.output import AsJson, show
from server.admin.views.listings import (
    CHANNELS_PATH,
    Limit,
    Offset,
    OnlyChannel,
    listing,
    note_pauses,
    read_channel,
    read_channels,
    subscriptions_of,
    subscriptions_table,
)
from server.config.table.channel_settings import CHANNEL_SETTINGS

CHANNEL_COLUMNS: Final = (
    Column("CHANNEL"),
    Column("MSGS", is_number=True),
    Column("BYTES", is_number=True, rank=2),
    Column("FIRST", is_number=True, rank=3),
    Column("LAST", is_number=True, rank=1),
    Column("SUBS", is_number=True),
)
LIMIT_COLUMNS: Final = (Column("SETTING"), Column("IN EFFECT"))

_JSON_KEYS: Final = {"max_subs": "max_subscriptions"}
"""The settings that the endpoints name differently from the configuration file."""

_UNKNOWN_NOTE: Final = (
    "The limits in effect are unknown: the leader is unreachable, or its release does not report them."
)
_INHERITED_NOTE: Final = "The channel keeps earlier settings that differ from the leader's configuration."


def list_channels(
    name: OnlyChannel = "",
    urls: Urls = None,
    server: LocalServer = None,
    offset: Offset = 0,
    limit: Limit = 0,
    as_json: AsJson = False,
) -> None:
    """List channels, sorted by name."""

    def read(monitor: Monitor) -> list[Entry]:
        if name:
            return [read_channel(monitor, name)][offset:]
        return list(read_channels(monitor, offset=offset, limit=limit))

    with listing(urls, server, read, as_json=as_json) as channels:
        for channel in channels:
            channel.pop("subscriptions", None)
        show(channels, as_json=as_json, render=lambda: channels_table(channels))


def show_channel(
    name: Annotated[str, typer.Argument(help="Name of the channel.")],
    urls: Urls = None,
    server: LocalServer = None,
    as_json: AsJson = False,
) -> None:
    """Show one channel with its limits and subscriptions.

    The limits and the work queue's settings are those that the leader applies, whichever node you query.
    """

    def read(monitor: Monitor) -> Entry:
        channel = read_channel(monitor, name)
        at_leader = monitor.get_json(CHANNELS_PATH, channel=name, limits=1, leader=1)
        return channel | {"limits": at_leader.get("limits")}

    with listing(urls, server, read, as_json=as_json) as channel:
        subscriptions = subscriptions_of(channel)
        document = channel | {"subscriptions": subscriptions}
        show(document, as_json=as_json, render=lambda: _channel_tables(channel, subscriptions))
        note_pauses(subscriptions, server, as_json=as_json)


def _channel_tables(channel: Entry, subscriptions: Sequence[Entry]) -> Group:
    tables = Group(channels_table([channel]), "", _limits_table(channel["limits"]))
    if subscriptions:
        tables.renderables.extend(("", subscriptions_table(subscriptions)))
    return tables


def _limits_table(limits: Entry | None) -> Group:
    if limits is None:
        return Group(Text(_UNKNOWN_NOTE))

    # The server omits the settings that are off.
    values = {setting: limits.get(_JSON_KEYS.get(setting.key, setting.key)) for setting in CHANNEL_SETTINGS}
    texts = {setting.key: setting.text(value) for setting, value in values.items() if value is not None}
    if limits["keeps_for_all"]:
        texts["keep_for"] += ", and every other durable"

    table = Columns(LIMIT_COLUMNS, list(texts.items()))
    return Group(table, Text(_INHERITED_NOTE)) if limits["is_inherited"] else Group(table)


def channels_table(channels: Sequence[Entry]) -> Columns:
    return Columns(
        CHANNEL_COLUMNS,
        [
            (
                channel["name"],
                str(channel["msgs"]),
                short(channel["bytes"], base=1024),
                str(channel["first_seq"]),
                str(channel["last_seq"]),
                str(channel["subs_count"]),
            )
            for channel in channels
        ],
    )
