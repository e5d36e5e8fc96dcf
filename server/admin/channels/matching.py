"""Finds the channels that a command's names and patterns select."""

import asyncio
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from server.admin.access.data_requests import DataLink, find_servers
from server.config.models.channel_limits import PATTERN_ALLOWED, is_pattern
from server.config.units import quote
from server.errors import ServerError
from server.protocol.data_requests import ChannelInfo, NameKind, ReadChannels, ReadNames, ServerInfo
from server.protocol.group_requests import ReadGroup
from server.protocol.subjects import INTERNAL_CHANNEL_PREFIX
from server.protocol.sublist import SINGLE_WILDCARD, TAIL_WILDCARD, Sublist

CONCURRENT_LOOKUPS_MAX: Final = 32


def has_wildcard(argument: str) -> bool:
    """Return whether an argument is a pattern. A `*` or `>` within a token is an ordinary character."""
    return not {SINGLE_WILDCARD, TAIL_WILDCARD}.isdisjoint(argument.split("."))


async def read_matches(
    data: DataLink, name: str, *, keep: int | None = None, before: int | None = None
) -> list[ChannelInfo]:
    """Return the channels that match a name or pattern, with the preview of a purge by `keep` or `before`.

    Raises ServerError if there are none. A partitioned server refuses patterns.
    """
    channels: list[ChannelInfo] = []
    after, is_cut = 0, True
    while is_cut:
        reply = await data.request(ReadChannels(channel=name, after=after, keep=keep, before=before))
        channels += reply.channels
        is_cut = reply.is_cut
        after = reply.channels[-1].id if is_cut else 0
    if not channels:
        raise _no_match(name)
    return channels


def _no_match(pattern: str) -> ServerError:
    return ServerError(f"no channel matches {quote(pattern)}")


@dataclass(frozen=True, slots=True)
class Match:
    """A channel that a command's arguments select."""

    name: str
    info: ChannelInfo | None = None
    """The channel's description if only a pattern selects it, so that a command may skip it for what it is.

    None if an argument names the channel, which need not exist then, or if the lookup has failed.
    """


class ChannelDirectory:
    """Lists the channels of all servers that share a cluster ID. Its methods raise ServerError.

    `groups` are the cluster groups that must respond, or empty for all that the servers know of.
    """

    def __init__(self, data: DataLink, groups: Collection[str]) -> None:
        self._data = data
        self._groups = groups
        self._servers: list[ServerInfo] = []

    async def servers(self) -> list[ServerInfo]:
        """Return all leaders and standalone servers. Refuse to work with only some of them, as if they were all."""
        if not self._servers:
            servers, silent = await find_servers(self._data, self._groups)
            if silent:
                raise ServerError(
                    f"cluster group {quote(silent[0])} does not respond: it has no leader, or runs without"
                    " -allow_data_requests. To continue without it, name the others with --groups"
                )
            self._servers = servers
        return self._servers

    async def match(self, arguments: Sequence[str]) -> list[Match]:
        """Return each selected channel once, sorted by name. A pattern that matches nothing is an error."""
        matches = {name: Match(name) for name in arguments if not has_wildcard(name)}
        if patterns := [argument for argument in arguments if has_wildcard(argument)]:
            matches = {match.name: match for match in await self._match_patterns(patterns)} | matches
        return [matches[name] for name in sorted(matches)]

    async def names(self, server: ServerInfo, kind: NameKind) -> list[str]:
        """Return the channels that `server` serves, its non-empty outboxes, or the entries of an option."""
        names, after = [], 0
        while True:
            page = await self._data.request(ReadNames(server=server.name, kind=kind, after=after))
            names += page.names
            if not (after := page.after):
                return names

    async def _match_patterns(self, patterns: Iterable[str]) -> list[Match]:
        servers = await self.servers()
        if not servers[0].is_partitioned:
            return [Match(one.name, one) for pattern in patterns for one in await read_matches(self._data, pattern)]

        served = [name for server in servers for name in await self._served(server)]
        selected: set[str] = set()
        for pattern in patterns:
            if not is_pattern(pattern):
                raise ServerError(f"channel cannot be {quote(pattern)}, allowed: {PATTERN_ALLOWED}")
            sublist = Sublist([pattern])
            names = [name for name in served if sublist.entry_of(name) is not None]
            if not names:
                raise _no_match(pattern)
            selected.update(names)

        semaphore = asyncio.Semaphore(CONCURRENT_LOOKUPS_MAX)

        async def look_up(name: str) -> Match:
            async with semaphore:
                return Match(name, await self._data.channel_info(name))

        return await asyncio.gather(*map(look_up, selected))

    async def _served(self, server: ServerInfo) -> list[str]:
        """Return the channels that a partitioned server serves, and those that are moving to or from it."""
        # The moves are read before the channels, so that a channel that arrives in between is in one of the lists.
        group = await self._data.request(ReadGroup(server=server.name))
        if group.moves_count > len(group.moves):
            raise ServerError(f"cluster group {quote(server.group)} is moving too many channels: try again later")
        moving = [move.channel for move in group.moves if not move.channel.startswith(INTERNAL_CHANNEL_PREFIX)]
        return moving + await self.names(server, "channels")
