"""Covers server/storage/migrate/source.py.

From a cluster of the original, the import selects the node that has all the data.
"""

import pytest

from server.cli.main import main
from server.errors import DataError
from server.storage.migrate.importing import examine, import_data
from server.storage.migrate.source import ReadOptions, opened, opened_latest
from tests.support.original_cluster import PUBLISH, OriginalLog, field, msgpack, operation, servers, snapshot
from tests.support.original_store import OriginalStore, message, protobuf
from tests.unit.server.storage.migrate.test_importing import QUIET

CONFIGURATION = 5


def publish(*seqs):
    """An entry of the log."""
    return operation(PUBLISH, 2, b"".join(field(1, message(seq, "foo")) for seq in seqs))


def node(tmp_path, node_id, *entries, cluster_id="test-cluster"):
    """A node of the cluster a, b, c; entries are a term and sequences of messages."""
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
def test_node_whose_log_ends_last(tmp_path, entries, latest, last_seq):
    """In whatever order they are named."""
    nodes = [node(tmp_path, name, *log) for name, log in entries.items()]
    for given in (nodes, nodes[::-1]):
        report = examine(opened_latest(given), QUIET)
        assert (report.log_end.node_id, report.log_end.is_latest) == (latest, True)
        assert report.channels[0].last_seq == last_seq


def test_too_few_nodes(tmp_path):
    """The report says where a log ends, and who may have more; the latest configuration counts."""
    folder, reading = node(tmp_path, "a", (2, 1))
    found = examine(opened(folder, reading), QUIET).log_end
    assert (found.term, found.index, found.is_latest, found.not_compared) == (2, 2, False, ["b", "c"])
    log = OriginalLog(tmp_path / "alone").entry(msgpack(servers("abc")), CONFIGURATION)
    log.entry(msgpack(servers("a")), CONFIGURATION).write()
    assert examine(opened(folder, ReadOptions(log_path=tmp_path / "alone")), QUIET).log_end.is_latest


def test_node_that_was_getting_a_copy(tmp_path, capsys):
    """Its snapshot is as new as the logs of the others and its messages are not: one of those is taken, or proposed."""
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
def test_folders_that_do_not_belong_together(tmp_path, second, text):
    """Their logs could not be compared."""
    nodes = [node(tmp_path / "1", "a"), node(tmp_path / "2", **second)]
    with pytest.raises(DataError, match=text):
        examine(opened_latest(nodes), QUIET)


def test_folders_of_single_servers(tmp_path):
    """Each has messages of its own."""
    OriginalStore(tmp_path / "a")
    with pytest.raises(DataError, match="does not belong to a clustered node: import it on its own"):
        examine(opened_latest([(tmp_path / "a", ReadOptions())] * 2), QUIET)


def test_target_within_another_node(tmp_path):
    """Nothing of any of them is changed."""
    nodes = [node(tmp_path, "a", (2, 1)), node(tmp_path, "b")]
    with pytest.raises(DataError, match="is inside the source directory"):
        import_data(opened_latest(nodes), tmp_path / "b" / "new", None, QUIET)


def test_command(tmp_path, capsys):
    """Each directory has its own log; the output names the selected node, or the nodes to compare with."""
    folders = [str(node(tmp_path, *arguments)[0]) for arguments in (("a", (2, 1)), ("b", (2, 1), (2, 2)))]
    logs = ["--source-log-path", str(tmp_path / "log-a"), "--source-log-path", str(tmp_path / "log-b")]
    assert main(["import", "stan-file", *folders, *logs, "--dry-run"]) == 0
    assert "the log of node b ends with entry 3 of term 2: it has all acknowledged data\n" in capsys.readouterr().out
    assert main(["import", "stan-file", folders[0], *logs[:2], "--dry-run"]) == 0
    assert "the log of node a ends with entry 2 of term 2; compare b, c: " in capsys.readouterr().out
    assert main(["import", "stan-file", *folders, *logs[:2], "--dry-run"]) == 1
    assert "pass one --source-log-path for each directory, in the same order" in capsys.readouterr().err
