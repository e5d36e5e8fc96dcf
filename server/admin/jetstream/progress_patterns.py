"""Merges the rows of `jetstream progress` that need the same command into rows with patterns (O1682). Pure."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace

from server.admin.jetstream.progress_rows import DONE, ERROR, LEFT, MIRRORED, NOT_MOVED, Commands, Row
from server.admin.terminal.output import counted
from server.protocol.sublist import SINGLE_WILDCARD, TAIL_WILDCARD


def merged(rows: Sequence[Row], commands: Commands, options: Sequence[str] = ()) -> list[Row]:
    """Return `rows` with as few moves as cover them, subscribers first. A command with a pattern gets `options`."""
    barred = {row.channel for row in rows if row.state in (LEFT, ERROR)}

    def merge(peers: Sequence[Row], wanted: Sequence[Row]) -> dict[str, list[Row]]:
        """Cover `wanted`, but none of the `peers` that the same command would change or refuse."""
        others = {row for row in peers if row.state != DONE or row.warnings}.difference(wanted)
        return cover(wanted, barred | {row.channel for row in others})

    def move_durables(peers: Sequence[Row], selection: Sequence[str] = ()) -> Iterator[Row]:
        """Yield the moves of `peers`. `selection` is their name and holder, if they belong to one service."""
        for pattern, group in merge(peers, [row for row in peers if row in unmoved]).items():
            if all(row.channel == pattern for row in group):
                yield from group
                continue
            flags = (*selection[1:], *options)
            move = commands.request("jetstream move-durable", pattern, *selection[:1], options=flags)
            row = _summary(group, pattern, move)
            yield row if selection else replace(row, durable="", client="", queue_group="")

    durables = [row for row in rows if row.kind == "durable"]
    unmoved = {row for row in durables if row.state == NOT_MOVED and row.next}
    services: dict[tuple[str, ...], list[Row]] = defaultdict(list)
    for row in durables:
        holder = ("--group", row.queue_group) if row.queue_group else ("--client", row.client)
        services[row.durable, *holder].append(row)
    steps = [step for selection, peers in services.items() for step in move_durables(peers, selection)]
    if not any(row.note for row in unmoved):  # running services are stopped and moved one at a time
        steps = min(steps, list(move_durables(durables)), key=len)

    channels = [row for row in rows if row.kind == "channel"]
    mirrored = [row for row in channels if row.state == MIRRORED and not row.note]
    if len(mirrored) > 1:
        patterns = sorted(merge(channels, mirrored))
        move = commands.request("jetstream move-publishers", *patterns, options=options)
        steps.append(_summary(mirrored, patterns[0] + (" …" if patterns[1:] else ""), move))
    else:
        steps += mirrored

    covered = unmoved.union(mirrored)
    return steps + [row for row in rows if row not in covered]


def _summary(rows: Sequence[Row], channel: str, move: str) -> Row:
    notes = (counted(len(rows), rows[0].kind), *dict.fromkeys(row.note for row in rows if row.note))
    lag = sum(row.lag or 0 for row in rows)
    return replace(rows[0], channel=channel, cluster_group="", stream="", lag=lag, next=move, note="; ".join(notes))


def cover(rows: Iterable[Row], barred: Collection[str]) -> dict[str, list[Row]]:
    """Divide `rows` among few patterns that match no channel in `barred`, and the names of the remaining channels."""
    too_wide = {pattern for name in barred for pattern in _patterns_of(name)}
    remaining: dict[str, list[Row]] = defaultdict(list)
    matches: dict[str, dict[str, None]] = defaultdict(dict)
    for row in rows:
        remaining[row.channel].append(row)
        for pattern in _patterns_of(row.channel):
            if pattern not in too_wide:
                matches[pattern][row.channel] = None

    # Of two patterns with the same channels, the narrower one is less likely to match a channel that is created later.
    result: dict[str, list[Row]] = {}
    for pattern in sorted(matches, key=lambda one: (-len(matches[one]), -one.count("."), one)):
        names = [name for name in matches[pattern] if name in remaining]
        if len(names) > 1:
            result[pattern] = [row for name in names for row in remaining.pop(name)]
    return result | remaining


def _patterns_of(name: str) -> Iterator[str]:
    """Yield all patterns with one wildcard that match the channel `name`."""
    tokens = name.split(".")
    for index in range(len(tokens)):
        yield ".".join((*tokens[:index], SINGLE_WILDCARD, *tokens[index + 1 :]))
        yield ".".join((*tokens[:index], TAIL_WILDCARD))
