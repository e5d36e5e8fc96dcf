"""Copies of the stores of stopped nodes are compared at one index, and a difference is detected (R6)."""

import asyncio
import shutil
from pathlib import Path

import pytest

from raft.errors import CorruptionError
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.offline import MissingDataError, StoppedNode, compare, read_entries
from tests.support.servers.server_process import ServerProcess

pytestmark = pytest.mark.slow

COUNT = 50
EARLY_OFFSET = 64
"""The offset of a byte in the first frame of a journal."""


def fill(directory: Path, text: bytes = b"x", *, is_killed: bool) -> StoppedNode:
    """Create a standalone server's data by publishing, and then stopping or killing the server."""

    async def publish(url: str) -> None:
        async with await RawClient.connect(url, "client") as client:
            for number in range(COUNT):
                await client.publish("channel", text + str(number).encode())

    with ServerProcess(store="FILE", directory=directory) as server:
        asyncio.run(publish(server.url))
        if is_killed:
            server.kill()
    return StoppedNode(directory, directory)


def content(directory: Path) -> dict[str, bytes]:
    """Return the content of every file except for LMDB's lock."""
    return {
        str(file.relative_to(directory)): file.read_bytes()
        for file in directory.rglob("*")
        if file.is_file() and file.name != "lock.mdb"
    }


def test_comparing_stopped_nodes_replays_their_journals_without_changing_their_files(tmp_path: Path) -> None:
    """A killed server's store lacks the latest journal entries, so they are applied to a copy."""
    node = fill(tmp_path / "one", is_killed=True)
    before = content(node.data_directory)
    comparison = compare({"a": node, "b": node}, tmp_path / "copies")
    assert comparison.violations == []
    assert comparison.index > 1
    assert content(node.data_directory) == before


def test_different_content_at_the_same_index_is_found(tmp_path: Path) -> None:
    """R6."""
    nodes = {
        "a": fill(tmp_path / "a", b"x", is_killed=False),
        "b": fill(tmp_path / "b", b"y", is_killed=False),
    }
    assert {violation.invariant for violation in compare(nodes, tmp_path / "copies").violations} == {"R6"}


def test_node_whose_journal_ends_before_the_common_index_is_found(tmp_path: Path) -> None:
    """R6."""
    nodes = {"a": fill(tmp_path / "a", is_killed=False)}
    with ServerProcess(store="FILE", directory=tmp_path / "b"):
        pass
    nodes["b"] = StoppedNode(tmp_path / "b", tmp_path / "b")
    (violation,) = compare(nodes, tmp_path / "copies").violations
    assert "b ends at" in violation.text


def test_comparing_nodes_fails_if_a_store_is_missing(tmp_path: Path) -> None:
    with pytest.raises(MissingDataError, match="no store"):
        compare({"a": StoppedNode(tmp_path, tmp_path)}, tmp_path / "copies")


def test_comparing_nodes_fails_if_a_journal_is_corrupt(tmp_path: Path) -> None:
    """Damage before the journal's last frame must not be treated as the end of the journal."""
    node = fill(tmp_path / "a", is_killed=False)
    (segment,) = tmp_path.rglob("*.segment")
    data = bytearray(segment.read_bytes())
    data[EARLY_OFFSET] ^= 3  # a single flipped bit would be corrected
    segment.write_bytes(data)
    with pytest.raises(CorruptionError):
        read_entries(node.log_directory)
    with pytest.raises(CorruptionError):
        compare({"a": node}, tmp_path / "copies")


def test_node_with_injected_corruption_is_reported_but_not_compared_with_others(tmp_path: Path) -> None:
    """F11: a checksum detects the damage, so the server would not have served that data."""
    node = fill(tmp_path / "a", is_killed=False)
    damaged = tmp_path / "b"
    shutil.copytree(node.data_directory, damaged)
    (segment,) = damaged.rglob("*.segment")
    data = bytearray(segment.read_bytes())
    data[EARLY_OFFSET] ^= 3  # a single flipped bit would be corrected
    segment.write_bytes(data)
    nodes = {"a": node, "b": StoppedNode(damaged, damaged, is_damaged=True)}
    comparison = compare(nodes, tmp_path / "copies")
    assert comparison.violations == []
    (text,) = comparison.damage
    assert text.startswith("b: ")
