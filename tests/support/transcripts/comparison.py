"""Compares two observations field by field, and knows the differences that are allowed. This module is pure."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import groupby
from typing import Any, Final

from tests.support.transcripts.steps import CHANNELS_PAGE, TRUNCATED_FIELD, Observation, Step

ORDER: Final = "order of subscriptions"


@dataclass(frozen=True, slots=True)
class Difference:
    """A value that differs. None stands for a missing one."""

    path: tuple[str | int, ...]
    original: Any
    ours: Any
    owner: Any
    """The original's object that contains the value."""

    def __str__(self) -> str:
        return f"{'/'.join(map(str, self.path))}: the original has {self.original!r}, this server has {self.ours!r}"


@dataclass(frozen=True, slots=True)
class Allowance:
    """A known difference. `number` is its specification entry, and an item of docs/differences.md contains `words`."""

    number: str
    words: str
    keys: tuple[str, ...]
    holds: Callable[[Difference, Step, Observation], bool]


def _channel(entry: dict, seen: Observation) -> dict:
    return next(one for one in seen[CHANNELS_PAGE]["body"]["channels"] if entry in one.get("subscriptions", []))


def _is_position_of_group(one: Difference, _: Step, seen: Observation) -> bool:
    entries, name = _channel(one.owner, seen)["subscriptions"], one.owner.get("queue_name", "")
    return one.ours == max((entry["last_sent"] for entry in entries if entry.get("queue_name") == name), default=-1)


def _skips_removed_message(one: Difference, _: Step, seen: Observation) -> bool:
    channel = _channel(one.owner, seen)
    return not channel["msgs"] and one.original < one.ours <= channel["last_seq"]


def _is_order_within_kinds(one: Difference, *_: object) -> bool:
    """Whether the lists have the same sections, and ours has the non-durable plain ones in the order of creation."""
    inboxes = [entry["inbox"] for entry in one.owner]
    plain = sorted(entry["inbox"] for entry in one.owner if not (entry["is_durable"] or "queue_name" in entry))
    if [inbox for inbox in one.ours if inbox in plain] != plain:
        return False

    def sections(order: list[str]) -> list[str]:
        entries = (one.owner[inboxes.index(inbox)] for inbox in order)
        runs = groupby(entries, lambda entry: entry.get("queue_name", entry["is_offline"]))
        return [{False: "online", True: "offline"}.get(key, "queue group") for key, _ in runs]

    return str(one.path[0]).startswith("clientsz") or sections(one.original) == sections(one.ours)


ALLOWANCES: Final = (
    Allowance(
        "B17",
        "two tokens",
        ("ackInbox", "ack_inbox"),
        lambda one, *_: one.ours == str(one.original).replace("<token>", "<token>.<token>"),
    ),
    Allowance(
        "B72",
        "ping without a connID",
        ("ping.0",),
        lambda one, step, _: one.ours is None and not step.requests[0].fields,
    ),
    Allowance(
        "B90",
        "has no guid",
        ("guid",),
        lambda one, step, _: (
            one.ours is None
            and any(
                sent.fields.get("guid") == one.original and sent.suffix == TRUNCATED_FIELD for sent in step.requests
            )
        ),
    ),
    Allowance("O317", "own version", ("version",), lambda one, *_: str(one.ours).count(".") == 2),
    Allowance("O317", "`go` contains", ("go",), lambda one, *_: str(one.ours).startswith("python3.")),
    Allowance("O316", "content type", ("type",), lambda one, *_: one.path[0] == "isFTActive" and one.original is None),
    Allowance("O342", "`lost_count`", ("lost_count",), lambda one, *_: one.original is None),
    Allowance("O334", "order of their creation", (ORDER,), _is_order_within_kinds),
    Allowance("O340", "queue group's `last_sent`", ("last_sent",), _is_position_of_group),
    Allowance("B220", "emptied channel", ("last_sent",), _skips_removed_message),
    Allowance(
        "O340",
        "`is_stalled` is true exactly",
        ("is_stalled",),
        lambda one, *_: one.ours is (one.owner["pending_count"] >= one.owner["max_inflight"]),
    ),
    Allowance(
        "O340",
        "`client_id`",
        ("client_id",),
        lambda one, *_: one.original == "" and one.owner["is_offline"] and "queue_name" in one.owner,
    ),
)


def _inboxes(entries: list) -> list[str]:
    return [entry["inbox"] for entry in entries if isinstance(entry, dict) and "inbox" in entry]


def differences(original: Any, ours: Any, path: tuple = (), owner: Any = None) -> Iterator[Difference]:
    """Generate all differences, including those in the order of keys."""
    if isinstance(original, dict) and isinstance(ours, dict):
        keys = [key for key in original if key in ours], [key for key in ours if key in original]
        if keys[0] != keys[1]:
            yield Difference((*path, "order of keys"), *keys, original)
        for key in original | ours:
            yield from differences(original.get(key), ours.get(key), (*path, key), original)
    elif isinstance(original, list) and isinstance(ours, list) and len(original) == len(ours):
        expected, found = _inboxes(original), _inboxes(ours)
        if expected != found and sorted(expected) == sorted(found):
            yield Difference((*path, ORDER), expected, found, original)
            ours = [ours[found.index(inbox)] for inbox in expected]
        for index, pair in enumerate(zip(original, ours, strict=True)):
            yield from differences(*pair, (*path, index), original)
    elif original != ours or type(original) is not type(ours):
        yield Difference(path, original, ours, owner)


def allowance_for(one: Difference, step: Step, original: Observation) -> Allowance | None:
    return next(
        (known for known in ALLOWANCES if one.path[-1] in known.keys and known.holds(one, step, original)), None
    )


def unlisted(step: Step, original: Observation, ours: Observation) -> list[Difference]:
    return [one for one in differences(original, ours) if not allowance_for(one, step, original)]
