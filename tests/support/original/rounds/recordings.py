"""Records data directories of the real original, each with its clients and what they see after its restart."""

import io
import json
import tarfile
import tempfile
from dataclasses import asdict
from pathlib import Path
from typing import Final

from tests.support.original.rounds.checker import label
from tests.support.original.rounds.clients import Memory, Subscriber
from tests.support.original.rounds.comparison import restart_of_original
from tests.support.original.rounds.plan import WITH_SNAPSHOT, Setup
from tests.support.original.rounds.probe import View
from tests.support.original.rounds.site import Site, until
from tests.support.original.rounds.steps import Round

DIRECTORY: Final = Path(__file__).resolve().parents[3] / "releases" / "original"
EXPECTED: Final = "expected.json"

SETUPS: Final = {
    "standalone": Setup("standalone", has_limits=True, has_small_files=True, has_random_subjects=True),
    "encrypted": Setup("standalone", is_encrypted=True),
    "encrypted-cluster": Setup("single", is_encrypted=True, has_limits=True, has_generated_id=True),
    "snapshot": WITH_SNAPSHOT,
}

SNAPSHOT_ENTRIES: Final = 8192
SNAPSHOT_TIMEOUT_S: Final = 300.0
"""The original checks every two to four minutes whether its log has SNAPSHOT_ENTRIES. Neither can be configured."""


async def record(name: str) -> None:
    """Run the real original under random traffic, and save its directories as the recording `name`."""
    with tempfile.TemporaryDirectory(prefix="original-") as directory:
        site, reference = (Site(SETUPS[name], Path(directory, part)) for part in ("recorded", "reference"))
        with site:
            memory = await _write(Round(site, seed=1))
        site.copy("a", reference)
        view = await restart_of_original(reference, "a", memory)
        expected = json.dumps({"memory": asdict(memory), "view": view}, indent=1).encode()
        DIRECTORY.mkdir(exist_ok=True)
        with tarfile.open(DIRECTORY / f"{name}.tar.xz", "w:xz", preset=9) as archive:
            archive.add(site.homes["a"], ".")
            entry = tarfile.TarInfo(EXPECTED)
            entry.size = len(expected)
            archive.addfile(entry, io.BytesIO(expected))


async def _write(one: Round) -> Memory:
    site = one.site
    await one.begin(Memory())
    clients = one.clients
    if site.setup.topology == "snapshot":
        await clients.connect("filler")
        for _ in range(SNAPSHOT_ENTRIES):  # equal payloads keep the archive small
            error = (await clients.connected["filler"].publish("few", b"")).error
            assert not error, error
        clients.memory.acknowledged.setdefault("few", []).extend([label(b"")] * SNAPSHOT_ENTRIES)
        await until(lambda: list(site.homes["a"].glob("log/*/snapshots/*[0-9]")), "a snapshot", SNAPSHOT_TIMEOUT_S)
    traffic = await one.traffic(40)
    await traffic.subscribe_twice("orders")
    await traffic.hand_over_jobs("orders")
    await traffic.pause()
    await traffic.pause()
    site.stop()
    await one.close()
    return clients.memory


def unpack(name: str, site: Site) -> tuple[Memory, View]:
    """Give the site's node the directories of a recording. Return its clients and the expected view."""
    with tarfile.open(DIRECTORY / f"{name}.tar.xz") as archive:
        archive.extractall(site.homes["a"])
    expected = json.loads((site.homes["a"] / EXPECTED).read_text())
    memory = Memory(**expected["memory"])
    memory.subscribers = {inbox: Subscriber(**fields) for inbox, fields in memory.subscribers.items()}
    return memory, expected["view"]
