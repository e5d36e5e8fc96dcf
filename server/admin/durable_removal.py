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

Entry = dict[str, Any]
"""A durable as the server describes it, with its `channel`."""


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


def identity(found: Entry) -> dict[str, int]:
    """Return the fields that identify the durable `found` in a change request: its ID and when it went offline.

    The server refuses the change if a client has used the durable since it was looked up.
    """
    return {name: found[name] for name in ("id", "offline_since_ns") if name in found}


async def select(data: DataLink, criteria: Criteria) -> Selection | None:
    """Return the matching durables, or None if the arguments name one durable literally. Raises ServerError."""
    channels = [criteria.channel]
    if not is_literal(criteria.channel):
        channels = [one["name"] for one in (await find(data, channels)).channels]
    may_be_single = channels == [criteria.channel] and not criteria.age_ns and "*" not in criteria.client
    if may_be_single and (
        "*" not in criteria.durable
        or await data.request("read.durables", channel=criteria.channel, durable=criteria.durable)
    ):
        return None
    durables: list[Entry] = []
    times_ns = []
    for channel in channels:
        after, is_cut = 0, True
        while is_cut:
            page = await _page(data, channel, after)
            durables += [{"channel": channel} | one for one in page["durables"]]
            times_ns.append(page["now_ns"])
            is_cut = page["is_cut"]
            after = durables[-1]["id"] if is_cut else 0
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


async def _page(data: DataLink, channel: str, after: int) -> Any:
    try:
        return await data.request("read.durables.all", channel=channel, after=after)
    except ServerError as error:
        if str(error).startswith("unknown request"):
            raise ServerError(
                "name patterns and --offline-for need a newer server: remove each durable by its exact name"
            ) from error
        raise


def choose(durables: Sequence[Entry], criteria: Criteria, now_ns: int) -> Selection:
    """Decide which of `durables` to remove. A name may contain `*`, so an existing name is never read as a pattern."""
    named = [one for one in durables if _name(one, criteria) == criteria.durable or one["durable"] == criteria.durable]
    removed: list[Entry] = []
    kept: dict[str, int] = {}
    for one in named or [one for one in durables if _matches(_name(one, criteria), criteria.durable)]:
        if criteria.client and (one["group"] or not _matches(one["client"], criteria.client)):
            continue
        if criteria.group and one["group"] != criteria.group:
            continue
        if reason := _reason_to_keep(one, criteria.age_ns, now_ns):
            kept[reason] = kept.get(reason, 0) + 1
        else:
            removed.append({name: value for name, value in one.items() if name != "refused"})
    return Selection(removed, kept)


def _name(one: Entry, criteria: Criteria) -> str:
    """Return the name of the durable `one` that is compared with the user's pattern.

    It is `durable:group` for a queue group if the pattern contains a colon, and otherwise just the durable name.
    """
    return f"{one['durable']}:{one['group']}" if one["group"] and ":" in criteria.durable else str(one["durable"])


def _matches(name: str, pattern: str) -> bool:
    """Return whether `name` matches `pattern`, in which only `*` is a wildcard."""
    return fnmatchcase(name, re.sub(r"[?\[]", r"[\g<0>]", pattern))


def _reason_to_keep(one: Entry, age_ns: int, now_ns: int) -> str:
    if one["refused"]:
        return "online"
    if age_ns and not one["offline_since_ns"]:
        return "offline since an unknown time (remove without --offline-for)"
    if age_ns and now_ns - one["offline_since_ns"] < age_ns:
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
    messages = counted(sum(one["unacked"] + one["unsent"] for one in chosen), "unacknowledged or unsent message")
    effect = f"{counted(len(chosen), 'durable')} with {messages}"
    if dry_run:
        finish_dry_run(f"This removes {effect}", list(chosen), as_json=as_json)
    if chosen:
        confirm(f"Remove {effect}?", yes=yes)
    done: list[Entry] = []

    async def remove(data: DataLink) -> str:
        for one in chosen:
            try:
                await data.request("change.durables.remove", channel=one["channel"], **identity(one))
            except ServerError as error:
                return f"stopped at durable {quote(one['durable'])} on channel {quote(one['channel'])}: {error}"
            done.append(one)
        return ""

    problem = run_requests(address, remove)
    show_result(done, f"removed: {counted(len(done), 'durable')}", as_json=as_json)
    if problem:
        fail(problem)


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
            *(one[name] or "-" for name in texts),
            str(one["unacked"]),
            str(one["unsent"]),
            rfc3339(one["offline_since_ns"] // 10**9 * 10**9, UTC) if one["offline_since_ns"] else "unknown",
        )
        for one in durables
    ]
    return Columns(columns, rows)
