"""Covers server/admin/group_machines.py (O802)."""

import pytest

from server.admin.group_machines import Report, parse_reports, reported_machines, stated_machines
from server.cluster import machine
from server.errors import ServerError

NODES = [("eu", "a"), ("eu", "b"), ("us", "a")]


@pytest.mark.parametrize(
    ("reports", "expected"),
    [
        ([("left", "1"), ("right", "2"), ("left", "1")], ["left", "right", "left"]),
        ([("pod-1", "1"), ("pod-2", "1"), ("own", "2")], ["boot-1", "boot-1", "own"]),
        ([("localhost", "1"), ("localhost", "2")], ["boot-1", "boot-2"]),
        ([("left", ""), ("left", "1")], [None, "left"]),
    ],
)
def test_only_the_boot_id_identifies_a_machine(reports, expected):
    """O802: containers on one machine have different host names, and different machines may have the same one."""
    found = reported_machines(
        [Report(group="eu", node_id=str(n), host=host, boot_id=boot_id) for n, (host, boot_id) in enumerate(reports)]
    )
    assert [found.get(("eu", str(n))) for n in range(len(reports))] == expected


def test_system_without_a_boot_id(monkeypatch, tmp_path):
    monkeypatch.setattr(machine, "BOOT_ID", tmp_path / "missing")
    reports = parse_reports([b"junk", b"{}", machine.machine_reply("eu", "a")])
    assert list(reports) == [("eu", "a")]
    assert reported_machines(reports.values()) == {}


def test_stated_machines():
    assert list(stated_machines(["x=a", "y = eu/b,"], NODES).items()) == [
        (("eu", "a"), "x"), (("us", "a"), "x"), (("eu", "b"), "y"),
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("values", "error"),
    [
        (["x"], "--machine cannot be 'x', allowed: NAME=NODE"),
        (["=a"], "--machine cannot be '=a'"),
        (["x=us/b"], "cannot name node 'us/b', allowed: eu/a, eu/b, us/a"),
        (["x=a", "y=us/a"], "puts node 'us/a' on 'x' and on 'y'"),
    ],
)
def test_invalid_machines(values, error):
    with pytest.raises(ServerError, match=error):
        stated_machines(values, NODES)
