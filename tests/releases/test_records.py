"""The codecs in internals/formats.md exist, and agree with the bytes that released code wrote."""

import json
import pkgutil
import re
import tarfile
from pathlib import Path
from urllib.parse import unquote_to_bytes

import lmdb
import pytest

from server.storage.backup.records import START_MAGIC, decode_records
from server.storage.directory import release
from store.entries import block
from store.entries.holders import Holders
from store.lmdb import layout, records, stored
from store.machine import subscribers
from tests.releases.records import SAMPLES, Parts
from tests.support.servers.releases import NEWEST, OLDER
from tests.support.stores.backup_files import read_backup

HERE = Path(__file__).parent
RECORDED = {
    (path.parent.name, name): {key: unquote_to_bytes(text) for key, text in parts.items()}
    for path in sorted(HERE.glob("*/records.json"))
    for name, parts in json.loads(path.read_text()).items()
}

UNRELEASED: dict[str, Parts] = {"kept.paused": {"": b'["audit","billing:workers"]'}}
"""The bytes that the page declares for the samples that no release has recorded yet."""

EXPECTED = RECORDED | {("unreleased", name): parts for name, parts in UNRELEASED.items()}


@pytest.mark.parametrize(("commit", "name"), EXPECTED)
def test_codec_reads_and_writes_the_recorded_bytes(commit: str, name: str) -> None:
    sample, parts = SAMPLES[name], EXPECTED[commit, name]
    written = sample.encode(sample.value)
    if sample.decode is not None:
        assert sample.decode(parts) == sample.decode(written) == sample.value
    if sample.is_repeatable and commit not in OLDER:  # an extensible record may have grown since
        assert written == parts


def test_every_sample_has_bytes() -> None:
    assert {name for commit, name in EXPECTED if commit not in OLDER} == set(SAMPLES)


def test_name_of_the_release_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with tarfile.open(HERE / "92c9f53/file.tar.xz") as archive:
        name = next(Path(one.name).name for one in archive if one.name.endswith(".release"))
    monkeypatch.setattr(release, "VERSION", "0.9.0")
    release.record_release(tmp_path)
    assert [file.name for file in tmp_path.iterdir()] == [name]
    monkeypatch.setattr(release, "VERSION", "0.8.0")
    assert release.read_newer_release(tmp_path) == "0.9.0"


def read_databases(path: Path) -> dict[bytes, dict[bytes, bytes]]:
    """Return the records of each database in a backup's data, which is an LMDB file up to 0.10.0."""
    data = path.read_bytes()
    if data.startswith(START_MAGIC):
        found = list(decode_records(iter([data]), str(path)))
        return {name: {one.key: one.value for one in found if one.database == name} for name in layout.DATABASES}
    with (
        lmdb.open(str(path.parent), max_dbs=len(layout.DATABASES), readonly=True, lock=False) as store,
        store.begin() as view,
    ):
        return {name: dict(iter(view.cursor(store.open_db(name, view, create=False)))) for name in layout.DATABASES}


@pytest.mark.parametrize("commit", [*OLDER, NEWEST])
def test_records_in_a_released_backup_are_encoded_as_before(commit: str, tmp_path: Path) -> None:
    with tarfile.open(HERE / commit / "backup.tar.xz") as archive:
        archive.extractall(tmp_path)
    with (tmp_path / "data.mdb").open("wb") as copy:
        manifest = read_backup(tmp_path / "backup", copy)
    found = read_databases(tmp_path / "data.mdb")

    def contents(database: bytes) -> dict[bytes, bytes]:
        assert found[database]
        return {key: records.unseal(key, value, commit) for key, value in found[database].items()}

    assert contents(layout.META)[layout.APPLIED_KEY] == records.encode_applied(manifest.index, manifest.term)
    for content in contents(layout.CHANNELS).values():
        assert records.encode_channel(records.decode_channel(1, content)) == content
    for content in contents(layout.PROGRESS).values():
        assert subscribers.encode_progress(subscribers.decode_subscription(1, b"", content)) == content
    for content in contents(layout.GROUP_PROGRESS).values():
        assert Holders.decode(content).encode() == content
    for key, value in found[layout.MESSAGES].items():
        assert block.encode(block.split(stored.from_stored(key, value, None))) == value


def test_every_row_of_the_page_names_a_codec_that_exists() -> None:
    lines = (HERE.parents[1] / "internals/formats.md").read_text(encoding="utf-8").splitlines()
    cells = {line.split("|")[3].strip() for line in lines if line.count("|") == 5} - {"codec", "name", "---"}
    assert cells
    for cell in cells:
        path, *names = re.findall(r"`([^`]+)`", cell)
        assert names, cell
        for name in names:
            pkgutil.resolve_name(f"{path.removesuffix('.py').replace('/', '.')}:{name}")
