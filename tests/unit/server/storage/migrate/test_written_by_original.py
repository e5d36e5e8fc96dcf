"""Data that the real original wrote is imported completely.

The recordings of release 0.25.6 are in this repository. The tests of other releases need TEST_ORIGINAL_DATA, which
names a directory with archives, and with an `expected.json` that lists what must be served.
"""

import json
import os
import tarfile
from pathlib import Path

import pytest

from server.storage.migrate.importing import examine, import_data
from server.storage.migrate.source import ReadOptions, opened
from store.errors import EncryptedSourceError
from tests.support.original.rounds import recordings
from tests.support.original.rounds.comparison import differences, observe
from tests.support.original.rounds.site import Site
from tests.support.stores.imported_data import QUIET, imported

FOLDER = Path(os.environ["TEST_ORIGINAL_DATA"]) if os.environ.get("TEST_ORIGINAL_DATA") else None
ARCHIVES = {path.name.removesuffix(".tar.xz"): path for path in sorted(FOLDER.glob("v*.tar.xz"))} if FOLDER else {}
assert ARCHIVES or not FOLDER, f"no archives in {FOLDER}"

needs_archives = pytest.mark.skipif(not FOLDER, reason="TEST_ORIGINAL_DATA is not set")


@pytest.mark.spec("O531")
@pytest.mark.slow
@pytest.mark.asyncio
@pytest.mark.parametrize("name", recordings.SETUPS)
async def test_a_takeover_serves_what_the_original_served(name, tmp_path):
    with Site(recordings.SETUPS[name], tmp_path) as site:
        memory, expected = recordings.unpack(name, site)
        view, clients = await observe(site, "a", memory, is_original=False, is_after_snapshot=site.has_snapshot)
        await clients.nats.close()
    assert differences(expected, view, marking=view if site.setup.is_clustered else None) == []


def extracted(name, directory):
    """Extract an archive and return its directory."""
    with tarfile.open(ARCHIVES[name]) as archive:
        archive.extractall(directory)
    return directory / name


@pytest.mark.spec("O580")
@needs_archives
@pytest.mark.parametrize("name", [name for name in ARCHIVES if "encrypted" in name])
@pytest.mark.parametrize("is_salvaging", [False, True])
def test_encrypted_messages_need_their_key(name, is_salvaging, tmp_path):
    store = extracted(name, tmp_path) / "store"
    for key in (b"", b"another"):
        with pytest.raises(EncryptedSourceError) as found:
            examine(opened(store, ReadOptions(key=key, is_salvaging=is_salvaging)), QUIET)
        assert found.value.has_key == bool(key)


@pytest.mark.spec("O530")
@needs_archives
@pytest.mark.parametrize("name", [name for name in ARCHIVES if "encrypted" not in name])
def test_data_of_earlier_releases_is_imported_completely(name, tmp_path):
    extracted(name, tmp_path)
    expected = json.loads((FOLDER / "expected.json").read_text())[name]
    is_clustered = (tmp_path / name / "raft").is_dir()
    reading = ReadOptions(log_path=tmp_path / name / "raft" if is_clustered else None)
    report = import_data(opened(tmp_path / name / "store", reading), tmp_path / "new", None, QUIET)
    assert (report.changes, report.losses) == ([], [])
    if is_clustered:
        assert (report.log_end.is_latest, report.log_end.not_compared) == (False, ["b", "c"])
    state, messages = imported(tmp_path / "new")
    assert list(messages["orders"]) == list(range(1, expected["orders"] + 1))
    assert len(messages["odd.sizes"]) == len(expected["odd"])
    first, last = expected["limited"]  # its limits are those of the next start
    assert list(messages["limited"])[first - 1 :] == list(range(first, last + 1))
    billing = next(
        subscription for subscription in state.subscriptions.values() if subscription.durable_name == "billing"
    )
    acked = set(range(1, billing.floor + 1)) | {
        seq for low, high in billing.acked.ranges() for seq in range(low, high + 1)
    }
    assert acked == set(expected["billing_acked"])
    (crew,) = state.groups.values()
    held = crew.holders.held()
    assert set(range(1, crew.holders.last + 1)) - set(held) == set(expected["crew_acked"])
