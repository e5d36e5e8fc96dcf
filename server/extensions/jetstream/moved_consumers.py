"""Checks that the JetStream consumers of moved durables still exist, so that `status` can report a missing one."""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from server.broker.channels import CONSUMER_UNCHECKED, ConsumerProblem
from server.config.units import quote
from server.extensions.jetstream.api import RETRY_DELAYS_S, STREAM_NOT_FOUND, JetStream, JetStreamError
from server.extensions.jetstream.consumer_plans import is_finished
from server.extensions.jetstream.consumers import list_consumers
from server.extensions.port import BrokerPort
from store.entries.operations import MarkDurable, MoveMark
from store.machine.state import Channel

WATCH_INTERVAL_S: Final = 15.0


async def marks_in(port: BrokerPort, channels: Iterable[Channel]) -> dict[int, MoveMark]:
    """Return the marks of the moved durables in `channels`, by durable ID. The search runs in time slices."""
    state = port.state
    marks: dict[int, MoveMark] = {}

    def steps() -> Iterator[None]:
        for channel in channels:
            yield
            for key in (*channel.subscription_ids, *channel.group_ids):
                yield
                durable = state.groups.get(key) or state.subscriptions.get(key)
                if durable is not None and durable.moved is not None:
                    marks[key] = durable.moved

    await port.shell.run_in_slices(steps())
    return marks


class MovedConsumers:
    """Knows which consumers existed at the last check. `stream_of` returns a channel's stream, or "" if it has none."""

    def __init__(self, port: BrokerPort, jetstream: JetStream, stream_of: Callable[[Channel], str]) -> None:
        self._port = port
        self._jetstream = jetstream
        self._stream_of = stream_of
        self._checked: dict[int, ConsumerProblem | None] = {}
        """What the last check has found for each moved durable: a problem, or None."""
        self._found: set[int] = set()
        """The durables whose consumers a move has seen, and that no check has examined since."""

    async def watch(self) -> None:
        """Check the consumers now and periodically, until the leadership ends."""
        failures = 0
        while True:
            if await self._check():
                failures = 0
                await asyncio.sleep(WATCH_INTERVAL_S)
            else:
                await asyncio.sleep(RETRY_DELAYS_S[min(failures, len(RETRY_DELAYS_S) - 1)])
                failures += 1

    def found(self, durable_id: int) -> None:
        """Record that a move has just seen the durable's consumer."""
        self._found.add(durable_id)

    def problem(self, durable_id: int) -> ConsumerProblem | None:
        """Return what is wrong with a moved durable's consumer, or None if it existed at the last check."""
        state = self._port.state
        durable = state.groups.get(durable_id) or state.subscriptions.get(durable_id)
        if durable is None or durable.moved is None:
            return None
        stream = durable.moved.stream
        if self._stream_of(state.channels_by_id[durable.channel_id]) != stream:
            return ConsumerProblem(
                "consumer_cut_off", f"the channel has no mirror or source for stream {quote(stream)}"
            )
        return None if durable_id in self._found else self._checked.get(durable_id, CONSUMER_UNCHECKED)

    async def _check(self) -> bool:
        """List the consumers of each stream that a mark names. Return whether JetStream has answered every request."""
        port = self._port
        if port.state.used_level < MarkDurable.level:  # no durable has ever been marked
            return True
        by_stream: dict[str, dict[int, str]] = defaultdict(dict)
        marks = await marks_in(port, tuple(port.state.channels.values()))
        for key, mark in marks.items():
            by_stream[mark.stream][key] = mark.consumer
        self._checked = {key: problem for key, problem in self._checked.items() if key in marks}

        is_answered = True
        for stream, names in by_stream.items():
            # A move that finds its consumer during the request adds the durable again, which overrides the reply.
            self._checked |= dict.fromkeys(self._found.intersection(names))
            self._found.difference_update(names)
            try:
                existing = await self._finished_consumers(stream)
            except JetStreamError as error:
                unchecked = ConsumerProblem("consumer_unchecked", f"its consumer cannot be checked ({error})")
                self._checked |= dict.fromkeys(names, unchecked)
                is_answered = False
            else:
                for key, name in names.items():
                    missing = f"its consumer {quote(name)} of stream {quote(stream)} is missing"
                    self._checked[key] = None if name in existing else ConsumerProblem("consumer_missing", missing)
        return is_answered

    async def _finished_consumers(self, stream: str) -> set[str]:
        try:
            consumers = await list_consumers(self._jetstream, stream)
        except JetStreamError as error:
            if error.code != STREAM_NOT_FOUND:
                raise
            return set()
        return {name for name, info in consumers.items() if is_finished(info)}
