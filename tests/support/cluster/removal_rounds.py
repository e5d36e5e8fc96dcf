"""Damages messages on two nodes, and then lets limits and purges remove some of them."""

import asyncio
import json
import tempfile
from collections import Counter
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from store.entries import block
from store.lmdb import layout, stored
from store.lmdb.environment import environment_of, open_handle
from store.lmdb.reading.load import load
from tests.support.cluster.damage_rounds import DEADLINE_S, SupervisedCluster, flip_in_block, start_replay
from tests.support.monitoring.pages import fetch
from tests.support.network.raw_nats import NoRespondersError
from tests.support.servers.three_nodes import ClusterNode

FILL: Final = 200
"""The number of messages with which a channel starts. They fill several blocks, and about reach its limit."""

LIMITS: Final = {"msgs": f"max_msgs: {FILL}", "bytes": f"max_bytes: {FILL * 1500}", "age": 'max_age: "3s"', "purge": ""}
ACK_WAIT_S: Final = 5.0


@dataclass
class Channel:
    """A channel of one round. The first `FILL` payloads of `sent` have the sequences from 1 on."""

    name: str
    removal: str
    kept: int = FILL
    sent: list[bytes] = field(default_factory=list)
    acked: set[bytes] = field(default_factory=set)


class RemovalRounds(SupervisedCluster):
    """Each round uses new channels, and ends when all stores are intact again."""

    POLL_S = 0.05

    def __init__(self, kind: str, seed: int, stack: ExitStack) -> None:
        channels = "\n".join(f'"{name}.*": {{ {limit} }}' for name, limit in LIMITS.items() if limit)
        file = Path(stack.enter_context(tempfile.TemporaryDirectory()), "limits.conf")
        file.write_text(f"store_limits {{\nmax_channels: 0\nchannels {{\n{channels}\n}}\n}}\n")
        super().__init__(kind, seed, stack, "-sc", str(file))
        self._number = 0
        self._settle()

    def run(self) -> Counter[str]:
        """Run one round, and count how the cluster healed. `fault` describes the damage."""
        before = self._outcomes()
        self._number += 1
        removals = self._chance.sample(list(LIMITS), 2)
        channels = [Channel(f"{removal}.{self._number}", removal) for removal in removals]
        for channel in channels:
            self._supervise_task(self._publish(channel, FILL, DEADLINE_S), "the channel is filled")
            assert len(channel.acked) == FILL, f"an intact cluster refused messages for {channel.name}"
        self._damage_two(channels)
        for channel in channels:
            self._remove(channel)
        if self._chance.random() < 0.5:  # a client meets the remaining damage before a scrub does
            self._check(channels)
        self._scrub()
        self._check(channels)
        for node in self._all:
            assert "Traceback" not in node.log, f"{node.name} logged a traceback"
        return self._outcomes() - before

    async def _publish(self, channel: Channel, count: int, wait_s: float) -> None:
        acks = {}
        for _ in range(count):
            data = b"%d " % len(channel.sent) + self._chance.randbytes(self._chance.randint(10, 3000))
            channel.sent.append(data)
            acks[self._client.publish_nowait(channel.name, data)] = data
        answered, _ = await asyncio.wait(acks, timeout=wait_s)  # a leader change can lose publishes
        channel.acked.update(acks[ack] for ack in answered if not ack.result().error)

    def _damage_two(self, channels: list[Channel]) -> None:
        victims = self._chance.sample(self._all, 2)
        self._supervise(lambda: all(_has_written(node, channels[-1]) for node in victims), "the messages are stored")
        with self._in_any_state(victims, ("running", "stopped", "aborted")):
            for node in victims:
                for channel in channels:
                    self._damage(node, channel)
        self._settle()
        self._admin("cluster", "transfer", self._chance.choice(self._all).node_id, "--yes")
        self._settle()
        self.fault += f", {self.nodes.wait_leader().name} leads"

    def _damage(self, node: ClusterNode, channel: Channel) -> None:
        """Flip a bit in one block. The number of random draws is fixed, so that a seed repeats the later faults."""
        part = self._chance.choice(("header", "sizes", "payload"))
        position = self._chance.random() ** 2  # most removals reach only the older blocks
        offset = self._chance.random()
        bit = self._chance.randrange(8)
        _, blocks = _read_blocks(node, channel)
        if not blocks:  # they have expired already
            return
        first_seq, data = blocks[int(position * len(blocks))]
        header_end = stored.HEAD.size if data.startswith(stored.SEALED) else block.HEADER.size
        sizes_end = header_end + stored.count(data) * block.LENGTH_BYTES
        parts = {
            "header": range(header_end),
            "sizes": range(header_end, sizes_end),
            "payload": range(sizes_end, len(data)),
        }
        at = parts[part][int(offset * len(parts[part]))]
        flip_in_block(_data_file(node), data, at, 1 << bit)
        self.fault += f", {node.name}: bit {bit} of byte {at} ({part}) of {channel.name}:{first_seq}"

    def _remove(self, channel: Channel) -> None:
        """Remove messages in two steps, each of which usually ends within a block."""
        for _ in range(2):
            count = self._chance.randint(20, 80)
            if channel.removal == "purge":
                channel.kept -= count
                words = ("channels", "purge", channel.name, "--keep", str(channel.kept), "--yes")
                self._supervise(lambda words=words: self._admin(*words) == 0, "a leader accepts the purge")
            else:
                self._supervise_task(self._publish(channel, count, ACK_WAIT_S), "the publishes have ended")

    def _check(self, channels: list[Channel]) -> None:
        for channel in channels:
            self._supervise(
                lambda one=channel: self._is_agreed(one), f"all nodes have the same totals for {channel.name}"
            )
            first, last, count, _ = _totals(self._all[0], channel)
            if channel.removal in ("msgs", "purge"):
                assert count == channel.kept, f"{channel.name} has {count} messages instead of {channel.kept}"
            if channel.removal != "age":
                self._supervise_task(self._check_replay(channel, first, last), f"{channel.name} is replayed")

    def _is_agreed(self, channel: Channel) -> bool:
        found = {_totals(node, channel) for node in self._all}
        return len(found) == 1 and (channel.removal != "age" or found.pop()[2:] == (0, 0))

    async def _check_replay(self, channel: Channel, first: int, last: int) -> None:
        replay = await start_replay(self._client, channel.name)
        wanted = set(range(first, last + 1))
        while not wanted <= {one.sequence for one in replay.received}:
            await asyncio.sleep(0.05)
        for one in replay.received:
            possible = [channel.sent[one.sequence - 1]] if one.sequence <= FILL else channel.sent[FILL:]
            assert one.sequence in wanted, f"{channel.name}:{one.sequence} was removed, but is served"
            assert one.data in possible, f"{channel.name}:{one.sequence} has changed"
        retained = channel.acked.intersection(channel.sent[first - 1 :])
        assert retained <= {one.data for one in replay.received}, f"{channel.name} lacks acknowledged messages"
        with suppress(TimeoutError, NoRespondersError):
            await self._client.unsubscribe(replay, timeout_s=2)


def _totals(node: ClusterNode, channel: Channel) -> tuple[int, int, int, int]:
    page = json.loads(fetch(f"{node.monitoring_url}/streaming/channelsz?channel={channel.name}").text)
    return page["first_seq"], page["last_seq"], page["msgs"], page["bytes"]


def _data_file(node: ClusterNode) -> Path:
    return node.directory / "store/data.mdb"


def _has_written(node: ClusterNode, channel: Channel) -> bool:
    node.pause()
    last_seq, _ = _read_blocks(node, channel)
    node.resume()
    return last_seq == FILL


def _read_blocks(node: ClusterNode, channel: Channel) -> tuple[int, list[tuple[int, bytes]]]:
    """Return the last stored sequence, and each block with its first sequence. The node must not be writing."""
    with open_handle(_data_file(node), is_read_only=True) as handle:
        environment = environment_of(handle, node.name, lambda _: None, is_synced=False)
        state, _, _ = load(environment)
        found = state.channels.get(channel.name)
        if found is None:
            return 0, []
        with handle.begin(db=environment.databases[layout.MESSAGES]) as view:
            blocks = [(*layout.MESSAGE_KEY.unpack(key), data) for key, data in view.cursor()]
    return found.last_seq, [(seq, data) for channel_id, seq, data in blocks if channel_id == found.channel_id]
