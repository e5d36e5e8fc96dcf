"""From a cluster of the original, the import selects the node that has all the data."""

import pytest

from server.cli.main import main
from server.errors import DataError
from server.storage.migrate.importing import examine, import_data
from server.storage.migrate.source import ReadOptions, opened, opened_latest
from tests.support.original.cluster import PUBLISH, OriginalLog, field, msgpack, operation, servers, snapshot
from tests.support.original.store import OriginalStore, message, protobuf
from tests.support.stores.imported_data import QUIET

CONFIGURATION = 5


def publish(*seqs):
    """Return a Raft log entry that publishes these sequences."""
    return operation(PUBLISH, 2, b"".join(field(1, message(seq, "foo")) for seq in seqs))


def node(tmp_path, node_id, *entries, cluster_id="test-cluster"):
    """Create a node of the cluster a, b, c. Each entry is a term followed by message sequences."""
    OriginalStore(tmp_path / node_id, cluster_id, node_id=node_id)
    log = OriginalLog(tmp_path / f"log-{node_id}", cluster_id)
    log.entry(msgpack(servers("abc")), CONFIGURATION, term=1)
    for term, *seqs in entries:
        log.entry(publish(*seqs), term=term)
    log.write()
    return tmp_path / node_id, ReadOptions(log_path=tmp_path / f"log-{node_id}")


@pytest.mark.parametrize(
    ("entries", "latest", "last_seq"),
    [
        ({"a": [(2, 1)], "b": [(2, 1), (2, 2)], "c": []}, "b", 2),  # the longest one
        ({"a": [(2, 1), (2, 2), (2, 3)], "b": [(2, 1), (3, 2)]}, "b", 2),  # a newer leader has replaced the rest
    ],
)
def test_node_with_the_most_recent_log_is_selected(tmp_path, entries, latest, last_seq):
    nodes = [node(tmp_path, name, *log) for name, log in entries.items()]
    for given in (nodes, nodes[::-1]):
        report = examine(opened_latest(given), QUIET)
        assert (report.log_end.node_id, report.log_end.is_latest) == (latest, True)
        assert report.channels[0].last_seq == last_seq


def test_report_names_the_nodes_that_were_not_compared(tmp_path):
    folder, reading = node(tmp_path, "a", (2, 1))
    found = examine(opened(folder, reading), QUIET).log_end
    assert (found.term, found.index, found.is_latest, found.not_compared) == (2, 2, False, ["b", "c"])
    log = OriginalLog(tmp_path / "alone").entry(msgpack(servers("abc")), CONFIGURATION)
    log.entry(msgpack(servers("a")), CONFIGURATION).write()
    assert examine(opened(folder, ReadOptions(log_path=tmp_path / "alone")), QUIET).log_end.is_latest


def test_node_with_an_incomplete_snapshot_transfer_is_not_selected(tmp_path, capsys):
    OriginalStore(tmp_path / "a", node_id="a").channel("foo").slice(1, seqs=[1])
    log = OriginalLog(tmp_path / "log-a").snapshot(3, snapshot([], [protobuf("foo", 1, 2)]), node_ids="abc")
    log.snapshot(9, b"", suffix=".tmp").write()
    nodes = [
        (tmp_path / "a", ReadOptions(log_path=tmp_path / "log-a")),
        node(tmp_path, "b", (2, 1), (2, 2)),
    ]
    report = examine(opened_latest(nodes), QUIET)
    assert (report.log_end.node_id, report.log_end.index, report.messages) == ("b", 3, 2)
    command = ["import", "stan-file", str(tmp_path / "a"), "--source-log-path", str(tmp_path / "log-a"), "--dry-run"]
    assert main(command) == 1
    complaint = capsys.readouterr().err
    assert (
        "found a gap from 2 to 2; import another node: this one is damaged, or was stopped while receiving a snapshot"
        in complaint
    )
    assert "--drop-damaged" not in complaint


@pytest.mark.parametrize(
    ("second", "text"),
    [
        ({"node_id": "a"}, 'both belong to node "a"'),
        ({"node_id": "b", "cluster_id": "other"}, 'belongs to cluster "other", the others to "test-cluster"'),
    ],
)
def test_directories_that_do_not_belong_together_are_refused(tmp_path, second, text):
    nodes = [node(tmp_path / "1", "a"), node(tmp_path / "2", **second)]
    with pytest.raises(DataError, match=text):
        examine(opened_latest(nodes), QUIET)


def test_several_standalone_directories_are_refused(tmp_path):
    OriginalStore(tmp_path / "a")
    with pytest.raises(DataError, match="does not belong to a clustered node: import it on its own"):
        examine(opened_latest([(tmp_path / "a", ReadOptions())] * 2), QUIET)


def test_target_inside_any_source_directory_is_refused(tmp_path):
    nodes = [node(tmp_path, "a", (2, 1)), node(tmp_path, "b")]
    with pytest.raises(DataError, match="is inside the source directory"):
        import_data(opened_latest(nodes), tmp_path / "b" / "new", None, QUIET)


def test_command_names_the_selected_node_or_those_to_compare(tmp_path, capsys):
    folders = [str(node(tmp_path, *arguments)[0]) for arguments in (("a", (2, 1)), ("b", (2, 1), (2, 2)))]
    logs = ["--source-log-path", str(tmp_path / "log-a"), "--source-log-path", str(tmp_path / "log-b")]
    assert main(["import", "stan-file", *folders, *logs, "--dry-run"]) == 0
    assert "the log of node b ends with entry 3 of term 2: it has all acknowledged data\n" in capsys.readouterr().out
    assert main(["import", "stan-file", folders[0], *logs[:2], "--dry-run"]) == 0
    assert "the log of node a ends with entry 2 of term 2; compare b, c: " in capsys.readouterr().out
    assert main(["import", "stan-file", *folders, *logs[:2], "--dry-run"]) == 1
    assert "pass one --source-log-path for each directory, in the same order" in capsys.readouterr().err
