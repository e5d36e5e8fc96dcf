"""Selects durables by pattern and age, and removes them (`stan-admin durables rm`)."""

import re
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC
from fnmatch import fnmatchcase
from typing import Any

from rich.console import Console

from server.admin.channel_changes import find
from server.admin.columns import Column, Columns
from server.admin.confirmation import confirm, counted, finish_dry_run
from server.admin.connection_options import ClusterAddress
from server.admin.data_requests import DataLink, run_requests
from server.admin.output import fail, show, show_result
from server.config.channel_limits import is_literal
from server.config.units import quote
from server.errors import ServerError
from server.monitoring.endpoints.json_times import rfc3339
from server.protocol.data_api import UnknownRequestError
from server.protocol.data_requests import DurableInfo, DurablePage, ReadAllDurables, ReadDurables, RemoveDurable

Entry = tuple[str, DurableInfo]
"""The name of a channel, and one of its durables."""


@dataclass(frozen=True, slots=True)
class Criteria:
    """The selection arguments of `durables rm`. An empty `client` or `group`, or an `age_ns` of 0, is not set."""

    channel: str
    durable: str
    client: str = ""
    group: str = ""
    age_ns: int = 0


@dataclass(frozen=True, slots=True)
class Selection:
    """The matching durables: the ones to remove, and the number that are kept for each reason."""

    removed: Sequence[Entry]
    kept: dict[str, int]


def removal(channel: str, found: DurableInfo) -> RemoveDurable:
    """Return the request to remove `found`. The server refuses it if a client has used the durable since the lookup."""
    return RemoveDurable(channel=channel, id=found.id, offline_since_ns=found.offline_since_ns)


async def select(data: DataLink, criteria: Criteria) -> Selection | None:
    """Return the matching durables, or None if the arguments name one durable literally. Raises ServerError."""
    channels = [criteria.channel]
    if not is_literal(criteria.channel):
        channels = [one.name for one in (await find(data, channels)).channels]
    if channels == [criteria.channel] and not criteria.age_ns and "*" not in criteria.client:
        if "*" not in criteria.durable:
            return None
        named = await data.request(ReadDurables(channel=criteria.channel, durable=criteria.durable))
        if named:
            return None
    durables: list[Entry] = []
    times_ns = []
    for channel in channels:
        after, is_cut = 0, True
        while is_cut:
            page = await _page(data, channel, after)
            durables += [(channel, one) for one in page.durables]
            times_ns.append(page.now_ns)
            is_cut = page.is_cut
            after = page.durables[-1].id if is_cut else 0
    selection = choose(durables, criteria, min(times_ns))
    if not selection.removed and not selection.kept:
        raise ServerError(
            f"no durable on {quote(criteria.channel)} matches {quote(criteria.durable)}"
            + "".join(
                f" of {name} {quote(value)}"
                for name, value in (("client", criteria.client), ("group", criteria.group))
                if value
            )
        )
    return selection


async def _page(data: DataLink, channel: str, after: int) -> DurablePage:
    try:
        return await data.request(ReadAllDurables(channel=channel, after=after))
    except UnknownRequestError as error:
        raise ServerError(
            "name patterns and --offline-for need a newer server: remove each durable by its exact name"
        ) from error


def choose(durables: Sequence[Entry], criteria: Criteria, now_ns: int) -> Selection:
    """Decide which of `durables` to remove. A name may contain `*`, so an existing name is never read as a pattern."""
    named = [(channel, one) for channel, one in durables if criteria.durable in (_name(one, criteria), one.durable)]
    removed: list[Entry] = []
    kept: dict[str, int] = {}
    for channel, one in named or [entry for entry in durables if _matches(_name(entry[1], criteria), criteria.durable)]:
        if criteria.client and (one.group or not _matches(one.client, criteria.client)):
            continue
        if criteria.group and one.group != criteria.group:
            continue
        if reason := _reason_to_keep(one, criteria.age_ns, now_ns):
            kept[reason] = kept.get(reason, 0) + 1
        else:
            removed.append((channel, one))
    return Selection(removed, kept)


def _name(one: DurableInfo, criteria: Criteria) -> str:
    """Return the name of the durable `one` that is compared with the user's pattern.

    It is `durable:group` for a queue group if the pattern contains a colon, and otherwise just the durable name.
    """
    return f"{one.durable}:{one.group}" if one.group and ":" in criteria.durable else one.durable


def _matches(name: str, pattern: str) -> bool:
    """Return whether `name` matches `pattern`, in which only `*` is a wildcard."""
    return fnmatchcase(name, re.sub(r"[?\[]", r"[\g<0>]", pattern))


def _reason_to_keep(one: DurableInfo, age_ns: int, now_ns: int) -> str:
    if one.refused:
        return "online"
    if age_ns and not one.offline_since_ns:
        return "offline since an unknown time (remove without --offline-for)"
    if age_ns and now_ns - (one.offline_since_ns or 0) < age_ns:
        return "offline for less than --offline-for"
    return ""


def remove_all(address: ClusterAddress, selection: Selection, *, yes: bool, dry_run: bool, as_json: bool) -> None:
    """Show the selection, prompt, and remove exactly those durables. The first failure stops the command."""
    chosen = selection.removed
    if chosen and dry_run and not as_json:
        show(None, as_json=False, render=lambda: _table(chosen))
    elif chosen and not dry_run and not yes:
        Console(stderr=True).print(_table(chosen))
    for reason, count in selection.kept.items():
        print(f"stan-admin: keeping {counted(count, 'durable')}: {reason}", file=sys.stderr)
    messages = counted(sum(one.unacked + one.unsent for _, one in chosen), "unacknowledged or unsent message")
    effect = f"{counted(len(chosen), 'durable')} with {messages}"
    if dry_run:
        finish_dry_run(f"This removes {effect}", _documents(chosen), as_json=as_json)
    if chosen:
        confirm(f"Remove {effect}?", yes=yes)
    done: list[Entry] = []

    async def remove(data: DataLink) -> str:
        for channel, one in chosen:
            try:
                await data.request(removal(channel, one))
            except ServerError as error:
                return f"stopped at durable {quote(one.durable)} on channel {quote(channel)}: {error}"
            done.append((channel, one))
        return ""

    problem = run_requests(address, remove)
    show_result(_documents(done), f"removed: {counted(len(done), 'durable')}", as_json=as_json)
    if problem:
        fail(problem)


def _documents(durables: Sequence[Entry]) -> list[dict[str, Any]]:
    return [{"channel": channel} | one.document("refused") for channel, one in durables]


def _table(durables: Sequence[Entry]) -> Columns:
    texts = ("channel", "durable", "client", "group")
    columns = (
        *(Column(name.upper()) for name in texts),
        Column("UNACKED", is_number=True),
        Column("LAG", is_number=True),
        Column("OFFLINE SINCE"),
    )
    rows = [
        (
            *(name or "-" for name in (channel, one.durable, one.client, one.group)),
            str(one.unacked),
            str(one.unsent),
            rfc3339(one.offline_since_ns // 10**9 * 10**9, UTC) if one.offline_since_ns else "unknown",
        )
        for channel, one in durables
    ]
    return Columns(columns, rows)
