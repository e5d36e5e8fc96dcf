"""Where a clustered node stores its data, which node ID it uses, and which ambiguous setups are refused."""

import asyncio
import json
import logging
import os
import secrets
import shutil
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

import raft.errors
from raft.engine import CONFIGURATION, NO_OP
from raft.history import EntryId
from raft.journal.files import open_journal
from raft.membership import Configuration, Member
from server.config.models.cluster import ClusterOptions
from server.config.models.model import Options
from server.errors import DataError
from server.storage.damage.files import DamagedNodeError, delete_set_aside, set_aside
from server.storage.directory.location import (
    JOURNAL_DIRECTORY,
    NOT_CLUSTERED_TEXT,
    NOT_STANDALONE_TEXT,
    RECORD_FILE,
    ClusterRecord,
    find_data_paths,
    read_record,
    write_record,
)
from server.storage.opening import open_data
from store.errors import IdentityError
from store.files.directory import STOP_FILE, STORE_DIRECTORY
from tests.unit.store.builders import SETUP, configuration, log_entry, no_op

GENESIS = bytes(16)
OTHER = Member("other", "f" * 32)


RECORD = ClusterRecord(cluster_id="orders", node_id="a", log_path=Path("/logs/a"))


@pytest.fixture
def loop():
    loop = asyncio.new_event_loop()
    yield loop
    loop.close()


@pytest.fixture
def opened(loop, tmp_path, monkeypatch):
    """A function that opens a node's data, with the test's directory as the working directory."""
    monkeypatch.chdir(tmp_path)

    def opened(directory="data", *, cluster_id="c", clustered=True, **fields):
        cluster = ClusterOptions.model_validate(fields) if clustered else None
        options = Options(cluster_id=cluster_id, store="FILE", dir=directory, cluster=cluster)
        return open_data(options, loop=loop, on_durable=lambda index: None, on_fatal=lambda error: None)

    return opened


@pytest.fixture
def refusal(opened, tmp_path):
    """A function that returns the error of a refused start, and checks that it changes and locks nothing."""

    def refusal(*args, error=DataError, **fields):
        before = files(tmp_path)
        texts = []
        for _ in range(2):
            with pytest.raises(error) as caught:
                opened(*args, **fields)
            texts.append(str(caught.value))
        assert texts[0] == texts[1]
        assert files(tmp_path) == before
        return texts[0]

    return refusal


def files(directory):
    """Return every file's content, ignoring lock files and the journal's preallocated zeros."""
    names = (path for path in directory.rglob("*") if path.is_file() and "lock" not in path.name)
    return {str(path): path.read_bytes().rstrip(b"\0") for path in names}


def commit(data, *configurations, applied=None):
    """Log a no-op and these configurations (lists of members), and apply `applied` of them to the store."""
    encoded = [Configuration.of(GENESIS, members).encode() for members in configurations]
    data.log.add(NO_OP, 1, 1)
    for index, content in enumerate(encoded, 2):
        data.log.add(CONFIGURATION + content, index, 1)
    data.writer.submit(data.log.take(), lambda group: None)
    entries = [no_op(1), *(configuration(index, content) for index, content in enumerate(encoded, 2))]
    data.store.apply(entries[: None if applied is None else 1 + applied])


def me(data):
    return Member(data.node_id, data.incarnation)


@pytest.mark.spec("O416")
def test_first_start_creates_the_journal_under_the_log_path_and_records_it(opened, tmp_path):
    data = opened(node_id="a", log_path="logs/a")
    assert (data.node_id, data.directory, data.journal_directory) == (
        "a",
        tmp_path.joinpath("data").relative_to(tmp_path),
        tmp_path.joinpath("logs/a/c").relative_to(tmp_path),
    )
    assert data.recovered_channels is None
    data.close()
    assert sorted(path.name for path in (tmp_path / "data").iterdir()) == [
        RECORD_FILE,
        STOP_FILE,
        STORE_DIRECTORY,
        "store.lock",
    ]
    assert read_record(tmp_path / "data") == ClusterRecord(
        cluster_id="c", node_id="a", log_path=tmp_path / "logs" / "a", has_joined=False
    )


@pytest.mark.parametrize("clustered", [True, False])
@pytest.mark.linux
def test_parents_of_new_directories_are_fsynced(opened, tmp_path, monkeypatch, clustered):
    synced = {}
    real = os.fsync

    def spy(descriptor):
        directory = Path(f"/proc/self/fd/{descriptor}").readlink()
        if directory.is_dir():
            synced[directory] = {path.name for path in directory.iterdir()}
        return real(descriptor)

    monkeypatch.setattr(os, "fsync", spy)
    opened("deep/data", clustered=clustered, log_path="far/logs" if clustered else "").close()
    made = [path for path in tmp_path.rglob("*") if path.is_dir()]
    assert len(made) == (6 if clustered else 4)
    assert [str(path) for path in made if path.name not in synced.get(path.parent, ())] == []


@pytest.mark.spec("O405")
def test_second_start_recovers_the_node_id(opened, tmp_path):
    first = opened(node_id="a", log_path="logs")
    first.close()
    second = opened(log_path="logs")
    assert (second.node_id, second.incarnation) == (first.node_id, first.incarnation)
    assert second.recovered_channels == 0
    second.close()


@pytest.mark.spec("O44", "O405", "O416")
def test_default_log_path_is_named_after_cluster_and_node(opened, tmp_path):
    data = opened()
    assert len(data.node_id) == 22
    assert str(data.journal_directory) == f"c/{data.node_id}/c"
    assert (tmp_path / data.journal_directory).is_dir()
    data.close()
    again = opened()
    assert again.node_id == data.node_id
    again.close()


@pytest.mark.spec("O405")
def test_other_node_id_is_ignored_with_a_warning(opened, caplog):
    opened(node_id="a", log_path="logs").close()
    with caplog.at_level(logging.WARNING):
        opened(node_id="a", log_path="logs").close()
        assert caplog.messages == []
        data = opened(node_id="b", log_path="logs")
    assert data.node_id == "a"
    assert caplog.messages == ['node ID "a" is stored, --cluster_node_id "b" is ignored']
    data.close()


@pytest.mark.spec("O20")
def test_other_cluster_id_is_refused(opened, refusal):
    opened(node_id="a", log_path="logs").close()
    text = 'cluster ID "d" does not match recovered value of "c"'
    assert refusal(cluster_id="d", log_path="logs", error=IdentityError) == text
    shutil.rmtree("data/store")
    Path("data/store").mkdir()
    assert refusal(cluster_id="d", log_path="logs", error=IdentityError) == text
    opened(log_path="logs").close()


@pytest.mark.spec("O409")
@pytest.mark.parametrize("log_path", ["", "logs"])
def test_store_without_its_log_is_refused(opened, refusal, log_path):
    opened(node_id="a", log_path=log_path).close()
    shown = log_path or "c/a"
    shutil.move(shown, "away")
    assert refusal(log_path=log_path) == f'streaming state was recovered but cluster log path "{shown}" is empty'
    shutil.move("away", shown)
    opened(log_path=log_path).close()


@pytest.mark.spec("O416", "O409")
def test_clustered_node_with_the_default_log_path_refuses_another_working_directory(
    opened, refusal, tmp_path, monkeypatch, caplog
):
    """The default Raft log path is relative to the working directory, so the log would not be found."""
    opened(node_id="a").close()
    (tmp_path / "elsewhere").mkdir()
    monkeypatch.chdir(tmp_path / "elsewhere")
    text = 'streaming state was recovered but cluster log path "c/a" is empty'
    assert refusal(str(tmp_path / "data")) == text
    assert caplog.messages[0] == f'the cluster log path has changed: it was "{tmp_path / "c/a"}"'
    opened(str(tmp_path / "data"), log_path=str(tmp_path / "c" / "a")).close()


@pytest.mark.spec("O410")
def test_log_without_a_store_gets_a_new_store_and_keeps_its_identity(opened):
    first = opened(log_path="logs")
    first.close()
    shutil.rmtree("data")
    second = opened(log_path="logs")
    assert (second.node_id, second.incarnation) == (first.node_id, first.incarnation)
    assert second.recovered_channels == 0
    assert Path("data/store").is_dir()
    second.close()
    third = opened(log_path="logs")
    assert (third.node_id, third.incarnation) == (first.node_id, first.incarnation)
    third.close()


@pytest.mark.spec("O410")
def test_cluster_record_locates_the_log_after_the_store_is_lost(opened):
    first = opened()
    first.close()
    shutil.rmtree("data/store")
    second = opened()
    assert (second.node_id, second.incarnation) == (first.node_id, first.incarnation)
    second.close()


def test_log_of_another_node_is_refused(opened, refusal):
    first = opened(node_id="a", log_path="logs")
    refusal("data2", log_path="logs", error=raft.errors.JournalInUseError)
    first.close()
    text = refusal("data2", node_id="b", log_path="logs", error=raft.errors.IdentityError)
    assert "'a'" in text
    assert "'b'" in text
    assert not Path("data2", RECORD_FILE).exists()


def test_moved_log_is_used_at_its_new_path(opened, tmp_path):
    first = opened(node_id="a", log_path="logs")
    first.close()
    shutil.move("logs", "moved")
    second = opened(log_path="moved")
    assert second.incarnation == first.incarnation
    second.close()
    assert read_record(tmp_path / "data").log_path == tmp_path / "moved"


@pytest.mark.parametrize(
    ("node_id", "field"), [("b", "node ID"), ("a", "incarnation")], ids=["another node", "another journal"]
)
def test_log_that_does_not_belong_to_the_store_is_refused(opened, refusal, node_id, field):
    opened(node_id="a", log_path="logs").close()
    opened("data2", node_id=node_id, log_path="logs2").close()
    assert refusal(log_path="logs2", error=IdentityError).startswith(f'{field} of the journal in logs2/c "')
    opened(log_path="logs").close()


def test_start_with_an_empty_raft_log_directory_is_refused_while_the_previous_log_exists(opened, refusal, tmp_path):
    """The node has lost its store, and its log path is mistyped.

    It must not start as if it were new while its Raft log still exists at the previous path.
    """
    opened(node_id="a", log_path="logs").close()
    shutil.rmtree("data/store")
    Path("data/store").mkdir()
    text = refusal(log_path="mistyped")
    assert text.startswith('cluster log path "mistyped" is empty, but the node\'s replication log is in ')
    assert str(tmp_path / "logs") in text
    shutil.rmtree("logs")
    data = opened(log_path="mistyped")
    assert (data.node_id, data.recovered_channels) == ("a", None)
    data.close()


@pytest.mark.spec("O257", "O411")
def test_standalone_data_is_refused_by_a_clustered_server(opened, refusal):
    opened(clustered=False).close()
    assert refusal(log_path="logs") == NOT_CLUSTERED_TEXT
    shutil.move(f"data/{JOURNAL_DIRECTORY}", "journal")
    assert refusal() == NOT_CLUSTERED_TEXT
    shutil.move("journal", f"data/{JOURNAL_DIRECTORY}")
    opened(clustered=False).close()
    shutil.rmtree("data/store")
    Path("data/store").mkdir()
    assert refusal() == NOT_CLUSTERED_TEXT
    assert NOT_CLUSTERED_TEXT == "stan: cannot restart server in clustered mode if it was not previously clustered"


@pytest.mark.spec("O257")
def test_single_node_cluster_can_restart_standalone(opened, monkeypatch, tmp_path):
    first = opened(node_id="a", log_path="logs")
    commit(first, [me(first), OTHER], [me(first)])
    first.close()
    (tmp_path / "elsewhere").mkdir()
    with monkeypatch.context() as patch:
        patch.chdir("elsewhere")
        second = opened(str(tmp_path / "data"), clustered=False)
        assert (second.node_id, second.incarnation) == ("a", first.incarnation)
        assert second.journal_directory == tmp_path / "logs" / "c"
        assert len(second.log) == 3
        second.close()
    third = opened(log_path="logs")
    assert (third.node_id, third.incarnation) == ("a", first.incarnation)
    third.close()


@pytest.mark.spec("O257")
@pytest.mark.parametrize(
    ("members", "applied"),
    [
        ([], 0),
        (["me other"], 1),
        (["me", "me other"], 1),
        (["me", "me other"], 2),
        (["me other", "other"], 2),
        (["my predecessor"], 1),
    ],
    ids=["never formed", "two nodes", "second one in the log only", "second one", "this one removed", "journal lost"],
)
def test_member_of_a_larger_cluster_cannot_restart_standalone(opened, refusal, members, applied):
    data = opened(node_id="a", log_path="logs")
    known = {"me": me(data), "other": OTHER, "my predecessor": Member("a", "e" * 32)}
    groups = [[known[names]] if names in known else [known[name] for name in names.split()] for names in members]
    commit(data, *groups, applied=applied)
    data.close()
    assert refusal(clustered=False) == NOT_STANDALONE_TEXT
    opened(log_path="logs").close()
    assert NOT_STANDALONE_TEXT == "stan: cannot restart server in standalone mode if it was previously clustered"


@pytest.mark.spec("O257", "O409")
def test_standalone_start_is_refused_if_the_clusters_log_or_store_is_missing(opened, refusal, tmp_path):
    first = opened(node_id="a", log_path="logs")
    commit(first, [me(first)])
    first.close()
    shutil.move("logs", "away")
    path = tmp_path / "logs"
    assert refusal(clustered=False) == f'streaming state was recovered but cluster log path "{path}" is empty'
    shutil.move("away", "logs")
    shutil.move("data/store", "store")
    Path("data/store").mkdir()
    assert refusal(clustered=False) == NOT_STANDALONE_TEXT
    shutil.rmtree("data/store")
    shutil.move("store", "data/store")
    opened(clustered=False).close()


def test_start_resumes_after_a_crash_before_the_record_was_written(opened, tmp_path):
    open_journal(
        tmp_path / "logs" / "c", cluster_id="c", node_id="a", new_incarnation=secrets.token_hex(16)
    ).files.close()
    opened("standalone", clustered=False).close()
    data = opened(log_path="logs")
    assert (data.node_id, data.recovered_channels) == ("a", 0)
    data.close()
    assert read_record(tmp_path / "data") is not None


@pytest.mark.spec("O418")
@pytest.mark.parametrize("sync", [True, False])
def test_journal_uses_o_dsync_unless_cluster_sync_is_off(opened, monkeypatch, sync):
    flags = []
    real = os.open

    def spy(path, mode, *args, **kwargs):
        if str(path).endswith(".segment"):
            flags.append(bool(mode & os.O_DSYNC))
        return real(path, mode, *args, **kwargs)

    monkeypatch.setattr(os, "open", spy)
    opened(log_path="logs", sync=sync).close()
    assert any(flags) is sync


def test_directory_without_a_record_reads_as_none(tmp_path: Path) -> None:
    assert read_record(tmp_path) is None


@pytest.mark.parametrize("log_path", ["/logs/a", '/lo"gs/\u00e9', "/logs/\udcff"])
def test_record_round_trips_with_any_log_path(tmp_path: Path, log_path: str) -> None:
    write_record(tmp_path, RECORD)
    record = ClusterRecord(cluster_id="orders", node_id="b,c", log_path=Path(log_path))
    write_record(tmp_path, record)
    assert read_record(tmp_path) == record
    assert [path.name for path in tmp_path.iterdir()] == [RECORD_FILE]


@pytest.mark.spec("O416")
def test_journal_directory_is_named_after_the_cluster() -> None:
    assert RECORD.journal_directory == Path("/logs/a/orders")


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (b"", "is damaged: "),
        (b"{", "is damaged: "),
        (b"\xff", "is damaged: "),
        (b"[]", "is damaged: expected an object with format_version, cluster_id, node_id, log_path"),
        (b'{"format_version": 1}', "is damaged: expected an object with "),
        (
            json.dumps({"format_version": 2, "cluster_id": "c", "node_id": "n", "log_path": "/"}).encode(),
            "has format version 2, this program supports 1 only",
        ),
    ],
)
def test_unreadable_cluster_record_is_refused(tmp_path: Path, content: bytes, reason: str) -> None:
    (tmp_path / RECORD_FILE).write_bytes(content)
    with pytest.raises(DataError) as caught:
        read_record(tmp_path)
    assert str(caught.value).startswith(f'"{tmp_path / RECORD_FILE}" {reason}')


@pytest.mark.spec("O932")
@pytest.mark.parametrize("change", [None, (b"{", b"z"), (b"node_id", b"node_ie"), (b'"c"', b'"b"')])
def test_lost_or_damaged_cluster_record_is_rewritten(opened, caplog, change):
    opened().close()
    file, before = Path("data", RECORD_FILE), read_record(Path("data"))
    file.write_bytes(file.read_bytes().replace(*change)) if change else file.unlink()
    opened().close()
    assert read_record(Path("data")) == replace(before, has_joined=True)
    assert "missing or damaged" in caplog.text


@pytest.fixture
def damaged(opened):
    """The closed data of a node with a random ID, whose journal is damaged."""
    data = opened()
    commit(data, [me(data), OTHER])
    data.close()
    (data.journal_directory / "identity.json").write_text("{")
    return data


@pytest.mark.spec("O930")
@pytest.mark.parametrize("renames", range(6))
def test_interrupted_move_of_damaged_files_is_finished_before_the_node_starts(opened, damaged, monkeypatch, renames):
    """The node keeps its ID, and the tools can find the old files."""
    steps, rename = iter(range(renames)), Path.rename
    with pytest.raises(DamagedNodeError) as first:
        opened()
    with monkeypatch.context() as patches:
        patches.setattr(Path, "rename", lambda *paths: (next(steps), rename(*paths)))
        with pytest.raises(StopIteration):
            set_aside(first.value.directory, first.value.record)
    with pytest.raises(DamagedNodeError) as second:
        opened()
    old = find_data_paths(set_aside(second.value.directory, second.value.record))
    assert {"identity.json", "0000000000000001.segment"} <= {path.name for path in old.journal.iterdir()}
    with closing(opened()) as data:
        assert (data.node_id, data.was_rebuilt, data.has_joined) == (damaged.node_id, True, False)
        assert data.incarnation != damaged.incarnation
        assert (len(data.log), data.store.last_applied()) == (0, (0, 0))


@pytest.mark.spec("O930")
@pytest.mark.parametrize(
    ("genesis", "history", "kept"),
    [
        (GENESIS, (EntryId(3, 2, 7),), []),
        (GENESIS, (EntryId(2, 2, 7),), ["diverged.2"]),
        (b"x" * 16, (), ["diverged.2"]),
    ],
)
def test_rebuild_deletes_only_what_the_cluster_has_replaced(opened, damaged, genesis, history, kept):
    """`damaged.1` is an operator's copy, and the configured ID is not the stored one."""
    shutil.copytree("data", "data/damaged.1")
    with pytest.raises(DamagedNodeError) as caught:
        opened(node_id="ignored")
    set_aside(caught.value.directory, caught.value.record)
    with closing(opened(node_id="ignored")) as data:
        assert data.node_id == damaged.node_id
    delete_set_aside(data.directory, data.journal_directory, Configuration.of(genesis, [OTHER], history))
    assert sorted(path.name for path in data.directory.glob("*.[0-9]")) == ["damaged.1", *kept]
    assert [find_data_paths(data.directory / name).journal.parent for name in kept] == list(
        data.journal_directory.absolute().glob("damaged.*")
    )
    with closing(opened()) as data:
        assert not data.was_rebuilt


@pytest.mark.spec("O930")
def test_diverged_node_is_not_rebuilt(refusal, damaged):
    """No other node has its messages."""
    (damaged.journal_directory / "diverged").touch()
    assert "identity.json" in refusal(error=raft.errors.CorruptionError)


@pytest.mark.spec("O931")
@pytest.mark.slow
def test_any_garbage_page_either_is_harmless_or_starts_a_rebuild(opened):
    with closing(opened()) as data:
        commit(data, [me(data), OTHER])
        data.store.apply([log_entry(data.store.last_applied()[0] + 1, SETUP)])
    file = Path("data/store/data.mdb")
    intact = file.read_bytes()
    rebuilds = 0
    for start in range(0, len(intact), 4096):
        file.write_bytes(intact[:start] + Random(1).randbytes(4096) + intact[start + 4096 :])
        try:
            with closing(opened()) as data:
                assert list(data.store.state.channels) == ["foo"]
        except DamagedNodeError:
            rebuilds += 1
    assert rebuilds >= 5


@pytest.mark.spec("O930")
@pytest.mark.linux
@pytest.mark.parametrize(("genesis", "kept"), [(GENESIS, []), (b"x" * 16, ["diverged.1"])])
def test_rebuild_reads_a_linked_store_and_deletes_only_the_link(opened, damaged, caplog, genesis, kept):
    Path("data/store").rename("volume")
    Path("data/store").symlink_to("../volume")
    with pytest.raises(DamagedNodeError) as caught:
        opened()
    set_aside(caught.value.directory, caught.value.record)
    opened().close()
    current = Configuration.of(genesis, [OTHER], (EntryId(3, 2, 7),))
    delete_set_aside(damaged.directory, damaged.journal_directory, current)
    assert [path.name for path in damaged.directory.glob("*.[0-9]")] == kept
    assert Path("volume/data.mdb").exists()
    assert "was a symbolic link" in caplog.text
