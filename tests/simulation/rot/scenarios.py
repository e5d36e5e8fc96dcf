"""Scripted damage, and the planted defects that it must reveal."""

from collections.abc import Callable
from typing import Any

from raft.node import RaftNode
from server.cluster.repair_link import RepairLink
from server.storage.damage import crashes
from store.errors import CorruptionError
from store.lmdb import layout, stored
from store.lmdb.reading import reader, scrub
from store.lmdb.reading.check import check_file
from store.machine import recounts
from tests.simulation.client import Client
from tests.simulation.defects import DEFECTS, Defect
from tests.simulation.host import Host
from tests.simulation.scenarios import scenario

from . import files
from .world import BUS_ERROR, Rot


class _Scripted(Rot):
    healing_s = 10.0


def rot_scenario(**fields: Any) -> Callable[[Callable[[Rot], None]], None]:
    return scenario(_Scripted, rot=("scripted",), weather="rough", tail_max_bytes=0, **fields)


def publish(world: Rot, blocks: int) -> None:
    """Store further blocks of three messages in the channel `limited`. Smaller blocks would be merged."""
    client = Client(world, f"p{next(world.numbers)}")
    world.do(client.connect())
    for _ in range(blocks):
        for _ in range(3):
            client.publish("limited", 2000)
        world.wait(0.2)


def damage(world: Rot, node_id: str, number: int, part: str) -> None:
    host = world.hosts[node_id]
    world.damage_block(host, files.intact_blocks(host)[number], part)


@rot_scenario()
def aborts_with_damaged_messages(world: Rot) -> None:
    """Every node has another damaged block, and checks its store at the next start."""
    world.begin()
    while min(len(files.intact_blocks(host)) for host in world.hosts.values()) < len(world.hosts):
        publish(world, 1)  # the store joins some of the blocks
    for number, host in enumerate(world.hosts.values()):
        damage(world, host.node_id, number, "payload")
        world.abort(host, BUS_ERROR)


@rot_scenario()
def replay_of_damaged_messages(world: Rot) -> None:
    """A subscriber reaches the leader's damaged block before a scrub does."""
    world.begin("n1")
    publish(world, 4)
    damage(world, "n1", 1, "payload")
    world.do(world.read("limited"))


@rot_scenario(max_bytes=30_000)
def limit_reaches_damaged_sizes(world: Rot) -> None:
    """The sizes of the same messages are unreadable on all nodes when `max_bytes` removes them."""
    world.begin()
    publish(world, 4)
    for node_id in world.hosts:
        damage(world, node_id, 1, "sizes")
    publish(world, 6)


@rot_scenario(is_encrypted=True)
def damaged_record_of_the_leader(world: Rot) -> None:
    """The leader transfers leadership, and replaces its store."""
    host = world.begin().host
    publish(world, 2)
    world.damage_record(host, _identity(host))


@rot_scenario()
def damaged_record_at_the_start(world: Rot) -> None:
    """The node sets its files aside, and joins as a new member."""
    host = world.begin().host
    publish(world, 2)
    world.abort(host)
    world.damage_record(host, _identity(host))
    world.until(lambda: world.counts["rebuilds"], "the node was not rebuilt")


def _identity(host: Host) -> files.Item:
    """Return a record that no later write replaces."""
    return next(item for item in files.read_items(host, layout.META) if item.key == layout.IDENTITY_KEY)


DEFECTS["blocks_checked_at_the_start"] = Defect(
    "damaged messages keep a node from starting after a crash",
    lambda: [(crashes, "check_records", check_file)],
    "aborts_with_damaged_messages",
    ("lost vote",),
)
DEFECTS["no_messages_for_peers"] = Defect(
    "a node does not supply messages to a damaged one",
    lambda: [(RepairLink, "_chunk", lambda *_: b"")],
    "aborts_with_damaged_messages",
    ("R19",),
)
DEFECTS["blocks_not_scrubbed"] = Defect(
    "a scrub skips the messages",
    lambda: [
        (scrub, "_check_blocks", lambda _environment, _pages, at: scrub.ScrubStep(scrub.ScrubPosition(at.stage + 1)))
    ],
    "aborts_with_damaged_messages",
    ("R19",),
)
DEFECTS["unverified_blocks"] = Defect(
    "a read does not verify the block",
    lambda: [(stored, "from_stored", lambda _key, value, _keyring: value)],
    "replay_of_damaged_messages",
    ("wrong message",),
)
DEFECTS["exit_at_damaged_sizes"] = Defect(
    "a removal fails at unreadable sizes",
    lambda: [(reader, "DamagedBlockError", lambda where, *_: CorruptionError(where, "sizes", "none"))],
    "limit_reaches_damaged_sizes",
    ("node failed",),
)
DEFECTS["guessed_sizes"] = Defect(
    "`max_bytes` trusts the channel's size during a recount",
    lambda: [(recounts, "_least_counted_bytes", lambda channel, _recount: channel.counted_bytes)],
    "limit_reaches_damaged_sizes",
    ("removed",),
)
DEFECTS["store_never_replaced"] = Defect(
    "a node keeps a store with a damaged record",
    lambda: [(RaftNode, "replace_store", lambda _node: None)],
    "damaged_record_of_the_leader",
    ("R19",),
)
