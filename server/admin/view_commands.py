"""The read-only commands that show nodes, channels, subscriptions and clients from the monitoring endpoints.

Their dependencies are imported only when a command runs, so that `--help` is fast.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import TYPE_CHECKING, Annotated, TypeVar

import typer

from server.admin.application import app, command_group
from server.admin.connection_options import addresses
from server.admin.output import AsJson, fail, show

if TYPE_CHECKING:
    from server.admin.monitoring_client import Entry, Monitor

Result = TypeVar("Result")

Urls = Annotated[
    list[str],
    typer.Option(
        "--monitor",
        "-m",
        metavar="URL[,URL]",
        envvar="STAN_MONITOR",
        help="Monitoring URLs of the nodes, separated by commas or spaces.",
    ),
]
Offset = Annotated[int, typer.Option(min=0, help="Number of rows to skip.")]
Limit = Annotated[int, typer.Option(min=0, help="Maximum number of rows to show, or 0 for all.")]

DEFAULT_URLS = ["http://127.0.0.1:8222"]

channels_app = command_group("channels", "Inspect, purge, delete and move channels.")
subs_app = command_group("subs", "List subscriptions.")
clients_app = command_group("clients", "List and close clients.")


@app.command()
def status(urls: Urls = DEFAULT_URLS, as_json: AsJson = False) -> None:
    """Show the role, health and totals of each node, and list the current problems.

    The exit status is 1 if any node is unreachable, not ready, without a leader or low on disk space, or if a channel
    has no owner.
    """
    from server.admin.nodes import nodes_text, read_nodes  # noqa: PLC0415

    with _monitors(urls) as monitors:
        nodes = read_nodes(monitors)
    show(nodes, as_json=as_json, render=lambda: nodes_text(nodes))
    if not all(node.is_ready for node in nodes):
        raise typer.Exit(1)


@channels_app.command("ls")
def list_channels(urls: Urls = DEFAULT_URLS, offset: Offset = 0, limit: Limit = 0, as_json: AsJson = False) -> None:
    """List channels, sorted by name."""
    from server.admin.listings import channels_table, read_channels  # noqa: PLC0415

    channels = _read(urls, lambda monitor: list(read_channels(monitor, offset=offset, limit=limit)))
    for channel in channels:
        channel.pop("subscriptions", None)
    show(channels, as_json=as_json, render=lambda: channels_table(channels))


@channels_app.command("info")
def show_channel(
    name: Annotated[str, typer.Argument(help="Name of the channel.")],
    urls: Urls = DEFAULT_URLS,
    as_json: AsJson = False,
) -> None:
    """Show one channel with its subscriptions."""
    from rich.console import Group  # noqa: PLC0415

    from server.admin.listings import channels_table, read_channel, subscriptions_of, subscriptions_table  # noqa: PLC0415

    channel = _read(urls, lambda monitor: read_channel(monitor, name))
    subscriptions = subscriptions_of(channel)

    def render() -> Group:
        tables = Group(channels_table([channel]))
        if subscriptions:
            tables.renderables.extend(("", subscriptions_table(subscriptions)))
        return tables

    show(channel | {"subscriptions": subscriptions}, as_json=as_json, render=render)


@subs_app.command("ls")
def list_subscriptions(
    urls: Urls = DEFAULT_URLS,
    channel: Annotated[str, typer.Option(help="List only the subscriptions of this channel.")] = "",
    offset: Offset = 0,
    limit: Limit = 0,
    as_json: AsJson = False,
) -> None:
    """List subscriptions, sorted by channel. Each queue member has its own row."""
    from server.admin.listings import read_channel, read_channels, subscriptions_of, subscriptions_table  # noqa: PLC0415

    def read(monitor: "Monitor") -> list["Entry"]:
        channels = [read_channel(monitor, channel)] if channel else read_channels(monitor)
        every = (one for found in channels for one in subscriptions_of(found))
        return list(islice(every, offset, offset + limit if limit else None))

    subscriptions = _read(urls, read)
    show(subscriptions, as_json=as_json, render=lambda: subscriptions_table(subscriptions))


@clients_app.command("ls")
def list_clients(urls: Urls = DEFAULT_URLS, offset: Offset = 0, limit: Limit = 0, as_json: AsJson = False) -> None:
    """List connected clients, sorted by ID."""
    from server.admin.listings import clients_table, read_clients  # noqa: PLC0415

    clients = _read(urls, lambda monitor: list(read_clients(monitor, offset=offset, limit=limit)))
    show(clients, as_json=as_json, render=lambda: clients_table(clients))


@app.command()
def pending(urls: Urls = DEFAULT_URLS, offset: Offset = 0, limit: Limit = 0, as_json: AsJson = False) -> None:
    """List the subscriptions that are falling behind, worst first.

    A subscription is listed if it has unacknowledged messages, has stored messages still to be sent, or has lost
    messages to the channel's limits.
    """
    from server.admin.listings import pending_of, read_channels, subscriptions_table  # noqa: PLC0415

    found = _read(urls, lambda monitor: pending_of(read_channels(monitor)))[offset:][: limit or None]
    show(found, as_json=as_json, render=lambda: subscriptions_table(found))


@app.command()
def top(
    urls: Urls = DEFAULT_URLS,
    interval: Annotated[float, typer.Option(min=0.1, help="Seconds between refreshes.")] = 2.0,
    count: Annotated[int, typer.Option(min=0, help="Exit after this many refreshes. 0 runs until q or Ctrl-C.")] = 0,
    as_json: AsJson = False,
) -> None:
    """Watch nodes, busy channels and lagging subscriptions."""
    from server.admin.top import RateSampler, print_views  # noqa: PLC0415

    with _monitors(urls) as monitors:
        sampler = RateSampler(monitors)
        if sys.platform != "win32" and sys.stdin.isatty() and sys.stdout.isatty() and not as_json:
            from server.admin.screen import show_live  # noqa: PLC0415

            show_live(sampler.sample, interval_s=interval, count=count)
        else:
            print_views(sampler, interval_s=interval, count=count, as_json=as_json)


@contextmanager
def _monitors(urls: list[str]) -> Iterator[list["Monitor"]]:
    """Yield a client for each monitoring URL. A MonitorError within the block exits the command."""
    from server.admin.monitoring_client import Monitor, MonitorError  # noqa: PLC0415

    try:
        yield [Monitor(url) for text in urls for url in addresses(text)]
    except MonitorError as error:
        fail(str(error))


def _read(urls: list[str], read: Callable[["Monitor"], Result]) -> Result:
    """Call `read` on one of the nodes, preferably the leader, and return its result."""
    from server.admin.nodes import read_from_best  # noqa: PLC0415

    with _monitors(urls) as monitors:
        return read_from_best(monitors, read)
