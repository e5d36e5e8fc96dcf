"""Every short sequence of an operator's steps, against the table of stages and on real directories."""

import shutil
from contextlib import closing, suppress
from itertools import count, product
from typing import NamedTuple

import pytest

from server.config.models.model import Options
from server.errors import DataError
from server.storage.backup.restore import restore
from server.storage.migrate import separation
from server.storage.migrate.exporting import ExportOptions, export_data
from server.storage.migrate.importing import examine
from server.storage.migrate.shared_directory import SharedDirectory
from server.storage.migrate.source import ReadOptions, opened
from server.storage.migrate.stages import TABLE, DirectoryEvent, DirectoryStage
from server.storage.migrate.takeover import Takeover, import_ahead
from store.errors import StoreError
from store.files.directory import STOP_FILE, own_directory
from store.files.room import NoRoomError
from store.files.volume import Volume
from tests.support.effort import sized
from tests.support.original.store import VERSION, OriginalStore
from tests.support.stores.imported_data import QUIET, imported
from tests.unit.server.storage.backup import backups


class Messages(NamedTuple):
    """The messages that each server has in the directory, and those that were moved away."""

    original: frozenset = frozenset()
    ours: frozenset | None = None
    elsewhere: frozenset = frozenset()

    def after(self, event, new):
        original, ours, elsewhere = self
        return {
            DirectoryEvent.SERVER_STARTED: Messages(original, (original if ours is None else ours) | {new}, elsewhere),
            DirectoryEvent.ORIGINAL_STARTED: Messages(original | {new}, ours, elsewhere),
            DirectoryEvent.RESTORED: Messages(original, frozenset(), elsewhere | (ours or set())),
            DirectoryEvent.FINISHED: Messages(frozenset(), ours, elsewhere),
            DirectoryEvent.SEPARATED: Messages(frozenset(), ours, elsewhere | original),
            DirectoryEvent.UNDONE: Messages(original, None, elsewhere | (ours or set())),
        }.get(event, self)

    @property
    def everywhere(self):
        return self.original | (self.ours or set()) | self.elsewhere


def test_table_covers_every_stage_and_event():
    assert {(stage, event) for stage, row in TABLE.items() for event in row} == set(
        product(DirectoryStage, DirectoryEvent)
    )


@pytest.mark.spec("O531", "O808")
@pytest.mark.parametrize(
    ("first", "start"),
    [
        (DirectoryStage.EMPTY, Messages()),
        (DirectoryStage.COMMITTED, Messages(frozenset("a"))),
        (DirectoryStage.FORKED, Messages(frozenset("ab"), frozenset("ac"))),
    ],
)
def test_no_sequence_of_six_events_loses_messages_or_breaks_an_invariant(first, start):
    reached = {(first, start)}
    for new in range(6):
        for (stage, before), event in product(tuple(reached), DirectoryEvent):
            outcome = TABLE[stage][event]
            if isinstance(outcome, str):
                continue
            after = before.after(event, new)
            assert after.everywhere >= before.everywhere, (stage, event)
            if event is DirectoryEvent.ORIGINAL_STARTED:
                assert before.ours is None, stage
            if (
                event in (DirectoryEvent.SERVER_STARTED, DirectoryEvent.EXPORTED)
                and stage is not DirectoryStage.RESTORED
            ):
                assert after.ours >= before.original, stage
            reached.add((outcome, after))
    assert {stage for stage, _ in reached} >= {
        DirectoryStage.OWN,
        DirectoryStage.TAKEN_OVER,
        DirectoryStage.RESTORED,
        DirectoryStage.ORIGINAL,
    }


def serve(directory):
    if (directory / "server.dat").exists():
        with closing(Takeover(Options(store="FILE", dir=str(directory)))) as files:
            if files.begin():
                files.read()
                files.import_data(QUIET, others=tuple)
    if own_directory(directory) == directory and not (directory / "store").exists():
        restore(BACKUP[0], directory)  # `imported` expects a store that has been initialised
    return imported(directory)[1]


def start_original(directory):
    """Do what the original does with max_inactivity: exit at a stop file, or else delete idle channels and write."""
    directory.mkdir(exist_ok=True)
    if not (directory / "server.dat").exists():
        OriginalStore(directory, subject_id="new")
    subdirectories = list(filter(lambda path: path.is_dir(), directory.iterdir()))
    for channel in subdirectories:
        if not (channel / STOP_FILE).exists() and not (channel / "subs.dat").exists():
            (channel / "subs.dat").write_bytes(VERSION)
    if any((channel / STOP_FILE).exists() for channel in subdirectories):
        raise DataError("stop file")
    for channel in subdirectories:
        if not any(channel.glob("msgs.*.dat")):
            shutil.rmtree(channel)
    last = original_messages(directory)
    OriginalStore(directory).channel("orders").slice(1, seqs=range(last + 1, last + 2))


def original_messages(directory):
    with suppress(DataError):
        return examine(opened(directory, ReadOptions()), QUIET).messages
    return 0


def replace_by_backup(directory):
    own = own_directory(directory)
    shutil.rmtree(own, ignore_errors=True)
    restore(BACKUP[0], own)


BACKUP = []

ACTIONS = {
    DirectoryEvent.SERVER_STARTED: serve,
    DirectoryEvent.ORIGINAL_STARTED: start_original,
    DirectoryEvent.COPIED_AHEAD: lambda directory: import_ahead(directory, ReadOptions(), None, QUIET),
    DirectoryEvent.RESTORED: replace_by_backup,
    DirectoryEvent.EXPORTED: lambda directory: export_data(
        [(directory, None)], directory.parent / "to", ExportOptions()
    ),
    DirectoryEvent.FINISHED: lambda directory: separation.finish(directory, None, None),
    DirectoryEvent.SEPARATED: lambda directory: separation.finish(directory, None, directory.parent / "to"),
    DirectoryEvent.UNDONE: lambda directory: separation.undo(directory, None, directory.parent / "to"),
}


@pytest.fixture(scope="module", autouse=True)
def backup(tmp_path_factory):
    home = tmp_path_factory.mktemp("backup")
    start_original(home / "data")
    serve(home / "data")
    backups.back_up(home / "data", home / "file", wait_s=10)
    BACKUP[:] = [home / "file"]


def directory_in(stage, directory):
    directory.mkdir(parents=True)
    if stage is not DirectoryStage.EMPTY:
        start_original(directory)
    if stage in (DirectoryStage.COMMITTED, DirectoryStage.FORKED):
        serve(directory)
    if stage is DirectoryStage.COMMITTED:
        (directory / "stan..data/store").rename(directory / "stan..data/importing")
    if stage is DirectoryStage.FORKED:
        (directory / "stan..data").rename(directory.parent / "away")
        start_original(directory)
        (directory.parent / "away").rename(directory / "stan..data")
    return directory


def content(directory):
    """Return the files that hold data. A failed start of the original creates others."""
    files = (path for path in directory.rglob("*") if path.is_file() and path.name not in ("server.dat", "store.lock"))
    return {path.relative_to(directory): data for path in files if len(data := path.read_bytes()) > len(VERSION)}


@pytest.mark.spec("O531", "O808")
@pytest.mark.parametrize(
    "first", [DirectoryStage.EMPTY, DirectoryStage.ORIGINAL, DirectoryStage.COMMITTED, DirectoryStage.FORKED]
)
@pytest.mark.parametrize("length", [1, pytest.param(sized(routine=2, full=3), marks=pytest.mark.slow)])
def test_real_directories_follow_the_table_of_stages(tmp_path, first, length):
    numbers = count()

    def explore(directory, events):
        stage, before = SharedDirectory(directory).stage(), content(directory)
        for event in DirectoryEvent if len(events) < length else ():
            copy = shutil.copytree(directory, tmp_path / str(next(numbers)) / "data")
            path, outcome = (*events, event.name), TABLE[stage][event]
            if isinstance(outcome, str):
                with pytest.raises((DataError, StoreError)):
                    ACTIONS[event](copy)
                assert content(copy) == before, path
                outcome = stage
            else:
                ACTIONS[event](copy)
                if event in (DirectoryEvent.SEPARATED, DirectoryEvent.UNDONE):
                    assert content(copy) | content(copy.parent / "to") == {
                        name.relative_to("stan..data")
                        if event is DirectoryEvent.UNDONE and "stan..data" in name.parts
                        else name: data
                        for name, data in before.items()
                    }, path
            assert SharedDirectory(copy).stage() is outcome, path
            explore(copy, path)
            shutil.rmtree(copy.parent)

    start = directory_in(first, tmp_path / "first/data")
    assert SharedDirectory(start).stage() is first
    explore(start, ())


@pytest.mark.spec("O531")
@pytest.mark.parametrize("is_taken_over", [False, True])
def test_start_is_refused_if_the_original_server_wrote_to_a_directory_of_release_0_6_0(tmp_path, is_taken_over):
    """Later releases put a file in the data directory that makes the original server exit at startup.

    Release 0.6.0 did not always do so, so the original may have stored messages there that this server would miss.
    """
    directory = directory_in(DirectoryStage.ORIGINAL if is_taken_over else DirectoryStage.EMPTY, tmp_path / "data")
    replace_by_backup(directory)
    for file in list(directory.rglob(STOP_FILE)):
        file.unlink()
    original = OriginalStore(directory)
    original.channel("stan..data" if is_taken_over else "store")
    original.channel("new").slice(1, seqs=range(1, 3))
    with pytest.raises(DataError, match="the original server has written to"):
        serve(directory)
    separation.finish(directory, None, tmp_path / "theirs")
    assert list(serve(directory)) == ["orders"]
    assert original_messages(tmp_path / "theirs") == 2 + is_taken_over


@pytest.mark.spec("O531")
@pytest.mark.parametrize(("is_recreated", "stage"), [(False, DirectoryStage.TAKEN_OVER), (True, DirectoryStage.FORKED)])
def test_recreated_file_counts_as_a_write_by_the_original_but_truncation_does_not(tmp_path, is_recreated, stage):
    original = OriginalStore(tmp_path)
    channel = original.channel("orders").slice(1, seqs=range(1, 4)).unindexed(1, b"\x20\0")
    serve(tmp_path)
    file = channel.directory / "msgs.1.dat"
    file.write_bytes(file.read_bytes()[:-2])
    if is_recreated:
        file.unlink()
        channel.slice(1, seqs=range(1, 2), data=b"other")
    assert SharedDirectory(tmp_path).stage() is stage


@pytest.mark.spec("O808")
@pytest.mark.parametrize("has_failed_to_start", [False, True])
def test_undo_is_refused_once_the_removal_of_the_original_has_begun(tmp_path, has_failed_to_start):
    directory = tmp_path / "data"
    OriginalStore(directory).client("me").channel("orders").slice(1, seqs=range(1, 3))
    serve(directory)
    for name in ("server.dat", "clients.dat"):
        (directory / name).unlink()
    if has_failed_to_start:
        OriginalStore(directory)
    with pytest.raises(DataError, match="no longer has the original's data"):
        separation.undo(directory, None, tmp_path / "to")
    separation.finish(directory, None, None)
    assert [path.name for path in directory.iterdir()] == ["stan..data"]


@pytest.mark.spec("O808")
def test_undo_refuses_a_symlinked_directory(tmp_path):
    directory = directory_in(DirectoryStage.FORKED, tmp_path / "data")
    journal = directory / "stan..data/journal"
    journal.symlink_to(journal.rename(tmp_path / "journal"))
    with pytest.raises(DataError, match='journal" is a symbolic link'):
        separation.undo(directory, None, tmp_path / "to")


@pytest.mark.spec("O531")
def test_refused_start_restores_the_stop_file(tmp_path):
    directory = directory_in(DirectoryStage.FORKED, tmp_path / "data")
    (directory / "stan..data" / STOP_FILE).unlink()
    with pytest.raises(DataError, match="has written to"):
        serve(directory)
    with pytest.raises(DataError, match="stop file"):
        start_original(directory)


@pytest.mark.spec("O619")
@pytest.mark.parametrize("separate", [separation.undo, separation.finish])
def test_files_need_room_only_if_they_move_to_another_volume(tmp_path, monkeypatch, separate):
    directory, other = tmp_path / "data", tmp_path / "other"
    start_original(directory)
    serve(directory)
    monkeypatch.setattr("store.files.room.read_volume", lambda _: Volume(1 << 30, 0))
    monkeypatch.setattr(separation, "device_of", lambda path: path == other)
    with pytest.raises(NoRoomError, match="moving the files needs"):
        separate(directory, None, other, dry_run=True)
    assert separate(directory, None, tmp_path / "same").files
