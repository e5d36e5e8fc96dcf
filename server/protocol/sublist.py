"""Matches channel names against a list of names and patterns, and finds overlaps between two lists. Pure.

In an entry, `*` matches one token and a final `>` matches one or more (O465, O471). A list is stored as a trie of
tokens. Two lists are compared by walking both tries together, so the cost depends on their common prefixes and not on
the product of their sizes.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

SINGLE_WILDCARD: Final = "*"
"""The wildcard that matches exactly one token of a channel name."""
TAIL_WILDCARD: Final = ">"
"""The wildcard that matches one or more tokens. It is valid only as the last token."""


@dataclass(slots=True)
class _Node:
    """A trie node: its children by next subject token, and the name or pattern that ends at this node, if any."""

    children: dict[str, _Node] = field(default_factory=dict)
    entry: str | None = None


class Sublist:
    """A list of channel names and wildcard patterns."""

    def __init__(self, entries: Iterable[str]) -> None:
        self.entries = tuple(dict.fromkeys(entries))
        self._root = _Node()
        for entry in self.entries:
            node = self._root
            for token in entry.split("."):
                node = node.children.setdefault(token, _Node())
            node.entry = entry

    def entry_of(self, channel: str) -> str | None:
        """Return a name or pattern that matches `channel`, or None. If several match, the choice is deterministic."""
        return next(self.entries_of(channel), None)

    def widest(self) -> Sublist:
        """Return an equivalent list without the names and patterns that a wider pattern already covers."""
        return Sublist(entry for entry in self.entries if all(wider == entry for wider in self.entries_of(entry)))

    def common_with(self, other: Sublist) -> str | None:
        """Return a name or pattern of `other` that shares a channel with this list, or None if there is none."""
        pairs = [(self._root, other._root)]
        while pairs:
            ours, theirs = pairs.pop()
            if ours.entry is not None and theirs.entry is not None:
                return theirs.entry
            if TAIL_WILDCARD in ours.children and theirs.children:
                return _any_entry(next(iter(theirs.children.values())))
            if TAIL_WILDCARD in theirs.children and ours.children:
                return theirs.children[TAIL_WILDCARD].entry
            fewer, more = sorted((ours.children, theirs.children), key=len)
            pairs += [(ours.children[token], theirs.children[token]) for token in fewer if token in more]
            if SINGLE_WILDCARD in ours.children:
                pairs += [
                    (ours.children[SINGLE_WILDCARD], node)
                    for token, node in theirs.children.items()
                    if token != SINGLE_WILDCARD
                ]
            if SINGLE_WILDCARD in theirs.children:
                pairs += [
                    (node, theirs.children[SINGLE_WILDCARD])
                    for token, node in ours.children.items()
                    if token != SINGLE_WILDCARD
                ]
        return None

    def entries_of(self, name: str) -> Iterator[str]:
        """Yield the names and patterns that match every channel that `name` matches, including `name` if listed."""
        tokens = name.split(".")
        stack = [(self._root, 0)]
        while stack:
            node, depth = stack.pop()
            if depth == len(tokens):
                if node.entry is not None:
                    yield node.entry
                continue
            rest = node.children.get(TAIL_WILDCARD)
            if rest is not None and rest.entry is not None:
                yield rest.entry
            if tokens[depth] == TAIL_WILDCARD:
                continue
            following = dict.fromkeys((SINGLE_WILDCARD, tokens[depth]))
            stack += [(node.children[token], depth + 1) for token in following if token in node.children]


def _any_entry(node: _Node) -> str:
    while node.entry is None:
        node = next(iter(node.children.values()))
    return node.entry
