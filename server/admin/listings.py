"""Reads channels, subscriptions and clients from a node's monitoring endpoints, and formats them as tables.

Each row is the endpoint's JSON object. Subscriptions get two additional fields: `channel`, and `lag`, the number of
stored messages that have not been sent yet.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from rich.style import Style

from server.admin import original
from server.admin.columns import Column, Columns
from server.admin.monitoring_client import SERVER_PATH, Entry, Monitor, MonitorError
from server.admin.numbers import short

CHANNELS_PATH: Final = "/streaming/channelsz"
CLIENTS_PATH: Final = "/streaming/clientsz"

CHANNEL_COLUMNS: Final = (
    Column("CHANNEL"),
    Column("MSGS", is_number=True),
    Column("BYTES", is_number=True, rank=2),
    Column("FIRST", is_number=True, rank=3),
    Column("LAST", is_number=True, rank=1),
    Column("SUBS", is_number=True),
)
CLIENT_COLUMNS: Final = (Column("CLIENT"), Column("SUBS", is_number=True), Column("HEARTBEAT INBOX", rank=1))
SUBSCRIPTION_COLUMNS: Final = (
    Column("CHANNEL"),
    Column("SUBSCRIPTION"),
    Column("CLIENT", rank=2),
    Column("SENT", is_number=True, rank=3),
    Column("UNACKED", is_number=True),
    Column("LAG", is_number=True),
    Column("LOST", is_number=True),
    Column("STATE", rank=1),
)
LOST: Final = Style(color="red")
STALLED: Final = Style(color="yellow")
OFFLINE: Final = Style(dim=True)


def read_channels(monitor: Monitor, *, offset: int = 0, limit: int = 0) -> Iterator[Entry]:
    """Yield the channels in order of name, each with its subscriptions."""
    channels = monitor.entries(CHANNELS_PATH, "channels", offset=offset, limit=limit)
    return map(original.convert_channel, channels) if original.is_original(_listable_server(monitor)) else channels


def read_channel(monitor: Monitor, name: str) -> Entry:
    """Return the named channel with its subscriptions. Raises NotFoundError if it does not exist."""
    is_original = original.is_original(_listable_server(monitor))
    channel = monitor.get_json(CHANNELS_PATH, channel=name, subs=1)
    return original.convert_channel(channel) if is_original else channel


def read_clients(monitor: Monitor, *, offset: int = 0, limit: int = 0) -> Iterator[Entry]:
    """Yield the clients in order of ID, without their subscriptions."""
    _listable_server(monitor)
    return monitor.entries(CLIENTS_PATH, "clients", has_subs=False, offset=offset, limit=limit)


def subscriptions_of(channel: Entry) -> list[Entry]:
    """Return a channel's subscriptions, with the fields `channel` and `lag` added."""
    found = []
    for one in channel.get("subscriptions") or ():
        sent = max(one["last_sent"], channel["first_seq"] - 1)
        found.append({"channel": channel["name"], **one, "lag": max(channel["last_seq"] - sent, 0)})
    return found


def pending_of(channels: Iterable[Entry]) -> list[Entry]:
    """Return the subscriptions that have unacknowledged, unsent or lost messages, largest backlog first.

    The members of a queue group are combined into one row, because they share its messages.
    """
    found: list[Entry] = []
    for channel in channels:
        groups: dict[str, Entry] = {}
        for one in subscriptions_of(channel):
            name = one.get("queue_name", "")
            group = groups.get(name) if name else None
            if group is None:
                groups[name] = one | {"members": int(not one["is_offline"])}
                found.append(groups[name])
                continue
            group["members"] += not one["is_offline"]
            group["pending_count"] += one["pending_count"]
            group["is_offline"] &= one["is_offline"]
            group["is_stalled"] &= one["is_stalled"]
            group["client_id"] = ""
    lagging = [one for one in found if _backlog(one)]
    return sorted(lagging, key=lambda one: (-_backlog(one), one["channel"]))


def channels_table(channels: Sequence[Entry]) -> Columns:
    return Columns(
        CHANNEL_COLUMNS,
        [
            (
                one["name"],
                str(one["msgs"]),
                short(one["bytes"], base=1024),
                str(one["first_seq"]),
                str(one["last_seq"]),
                str(one["subs_count"]),
            )
            for one in channels
        ],
    )


def clients_table(clients: Sequence[Entry]) -> Columns:
    # The original has no `subs_count` before release 0.21.0.
    return Columns(CLIENT_COLUMNS, [(one["id"], str(one.get("subs_count", "-")), one["hb_inbox"]) for one in clients])


def subscriptions_table(subscriptions: Sequence[Entry], *, truncate: bool = False) -> Columns:
    """Return a table of subscriptions, highlighting any that are stalled, are offline or have lost messages."""
    rows = [
        (
            one["channel"],
            one.get("queue_name") or one.get("durable_name") or "-",
            _client(one),
            str(one["last_sent"]),
            short(one["pending_count"]),
            short(one["lag"]),
            short(one["lost_count"]) if "lost_count" in one else "-",  # older releases do not report it
            state(one),
        )
        for one in subscriptions
    ]
    styles = {"stalled": STALLED, "offline": OFFLINE}
    row_styles = {number: styles[row[-1]] for number, row in enumerate(rows) if row[-1] in styles}
    row_styles |= {number: LOST for number, one in enumerate(subscriptions) if one.get("lost_count")}
    return Columns(SUBSCRIPTION_COLUMNS, rows, row_styles=row_styles, truncate=truncate)


def state(subscription: Entry) -> str:
    """Return "offline" or "stalled", or an empty string for a subscription that is neither."""
    if subscription["is_offline"]:
        return "offline"
    return "stalled" if subscription["is_stalled"] else ""


def _listable_server(monitor: Monitor) -> Entry:
    """Return the node's `serverz` document. Raises MonitorError if its lists would be falsely empty."""
    serverz = monitor.get_json(SERVER_PATH)
    if serverz.get("cluster_id") == "":  # a standby, or an original that has not read its store yet
        raise MonitorError(f"{monitor.url} is an FT standby or is still starting: pass an active server to --monitor")
    return serverz


def _backlog(subscription: Entry) -> int:
    """Return the total of a subscription's unacknowledged, unsent and lost messages."""
    return int(subscription["pending_count"] + subscription["lag"] + subscription.get("lost_count", 0))


def _client(subscription: Entry) -> str:
    members = subscription.get("members")
    return str(subscription["client_id"]) or (f"{members} members" if members else "-")
