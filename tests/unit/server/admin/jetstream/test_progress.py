"""The rows and the verdict that `stan-admin jetstream progress` derives from the servers' replies."""

import asyncio

import pytest

from server.admin.access.connection import ClusterAddress
from server.admin.jetstream import progress
from server.admin.jetstream.progress import MigrationReport, commands_for
from server.admin.jetstream.progress_patterns import merged
from server.admin.jetstream.progress_rows import (
    Commands,
    Listing,
    rows_of,
    with_accepted_losses,
    with_idle_allowed,
    with_left,
)
from server.errors import ServerError
from server.protocol.bridge_status import BridgeStatus
from server.protocol.data_requests import NamePage, ServerInfo
from server.protocol.error_codes import ErrorCode, RefusedError
from server.protocol.group_requests import GroupInfo, ReadGroup
from server.protocol.migration_requests import MigratingChannel, MigratingDurable, MigrationPage, ReadMigration

pytestmark = pytest.mark.spec("O1350")

SOURCE = {"direction": "from"}
DEAD = {"receives_dead_letters": True}
MOVED = {"is_moved": True, "stream": "A", "consumer": "d", "consumer_lag": 9}
INSPECT = "stan-admin jetstream status"
SWITCH = "stan-admin jetstream move-publishers a"
MOVE = "stan-admin jetstream move-durable a d --client c"


def channel(**fields):
    return MigratingChannel(**{"name": "a", "id": 1, "messages": 5} | fields)


def copy(**fields):
    default = {"channel": "a", "stream": "A", "direction": "to", "last_sequence": 0, "lag": 0, "trouble": ""}
    return BridgeStatus(**default | fields)


def durable(**fields):
    names = {"channel": "a", "channel_id": 1, "id": 1, "durable": "d", "client": "c", "group": ""}
    return MigratingDurable(**names | {"is_online": False, "backlog": 3, "is_moved": False} | fields)


def rows(channels=(), durables=(), statuses=(), served=(), **clients):
    return rows_of([Listing("", list(channels), list(durables), **clients)], statuses, served, Commands())


@pytest.mark.parametrize(
    ("stored", "status", "expected"),
    [
        ({}, None, ("no stream", 5, "")),
        ({"messages": 0}, None, ("no stream", 0, "")),
        (DEAD, None, ("no stream", 5, "")),
        ({}, {}, ("mirrored", 0, SWITCH)),
        ({}, {"lost": 2}, ("mirrored", 0, SWITCH)),
        (DEAD, {}, ("done", 0, "")),
        (DEAD, {"lag": 1}, ("mirrored", 1, INSPECT)),
        (DEAD, {"lost": 1}, ("lost", 0, "")),
        (DEAD, {"trouble": "not checked"}, ("error", 0, "")),
        ({}, {"phase": "closed", "lag": 2}, ("switching", 2, SWITCH)),
        ({}, SOURCE | {"phase": "source", "appending": 4}, ("switching", 4, SWITCH)),
        ({}, SOURCE | {"appending": 4}, ("switching", 4, INSPECT)),
        ({}, SOURCE | {"phase": "source", "lag": 7}, ("done", 7, "")),
        ({}, SOURCE | {"lost": 1}, ("lost", 0, "")),
        ({}, SOURCE | {"trouble": "down", "lag": None}, ("error", None, "")),
        ({"trouble": "moving"}, SOURCE, ("error", 5, "")),
        ({"name": "_STAN.outbox.eu.a"}, None, ("outbox", 5, "stan-admin status")),
    ],
)
def test_state_lag_and_next_step_of_a_channel(stored, status, expected):
    (row,) = rows([channel(**stored)], statuses=[] if status is None else [copy(**status)])
    assert (row.state, row.lag, row.next) == expected
    assert MigrationReport([row], 0, []).is_finished == (row.state == "done")


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, ("not moved", 3, MOVE)),
        ({"client": "", "group": "g"}, ("not moved", 3, "stan-admin jetstream move-durable a d --group g")),
        ({"stream": "A", "consumer": "d", "is_online": True}, ("both", 3, MOVE)),
        ({"is_paused": True}, ("paused", 3, "stan-admin durables resume a d")),
        (MOVED, ("done", 9, "")),
        (MOVED | {"problem_kind": "consumer_lost", "dropped": 4}, ("lost", 9, "")),
        (MOVED | {"dropped": 4}, ("lost", 9, "")),
        (MOVED | {"uncopied": 1}, ("lost", 9, "")),
        (MOVED | {"problem_kind": "consumer_missing", "consumer_lag": None}, ("consumer missing", None, MOVE)),
        (MOVED | {"problem_kind": "consumer_unchecked"}, ("error", 9, "")),
        (MOVED | {"problem_kind": "consumer_skips"}, ("error", 9, MOVE)),
        (MOVED | {"problem_kind": "consumer_cut_off"}, ("error", 9, "")),
        (MOVED | {"problem_kind": "of a later release"}, ("error", 9, "stan-admin status")),
    ],
)
def test_state_lag_and_next_step_of_a_durable(fields, expected):
    found = rows([channel()], [durable(**fields)], [copy(**SOURCE)])
    assert (found[1].state, found[1].lag, found[1].next) == expected
    assert MigrationReport(found, 0, []).is_finished == (found[1].state == "done")


def test_warnings_and_empty_outboxes_do_not_block_but_clients_do():
    channels = [channel(), channel(name="_STAN.outbox.eu.b", messages=0)]
    found = rows(channels, [durable(**MOVED, dropped=4)], [copy(**SOURCE, warning="weak")])
    found = with_accepted_losses(found)
    assert [(row.blocks, len(row.warnings)) for row in found] == [(False, 1), (False, 1)]

    (row,) = rows(client_count=3, clients=["x"])
    assert (row.blocks, row.note) == (True, '3 STAN clients: "x" and 2 more. If one has crashed, run `clients close`')


@pytest.mark.spec("O1641")
def test_weaker_stream_or_consumer_blocks_until_that_is_accepted():
    weak = durable(**MOVED, problem_kind="consumer_differs", problem="it expires")
    found = rows([channel()], [weak], [copy(**SOURCE, warning="one replica")])
    assert [(row.state, "--accept-loss" in row.note) for row in found] == [("weaker", True)] * 2
    accepted = with_accepted_losses(found)
    assert [(row.state, row.warnings) for row in accepted] == [("done", ("one replica",)), ("done", ("it expires",))]


def test_channels_that_no_listing_has_are_not_overlooked():
    statuses = [copy(channel="deleted", lost=2), copy(channel="new"), copy(channel="moved", **SOURCE)]
    states = {row.channel: row.state for row in rows(statuses=statuses, served=["moved"])}
    assert states == {"deleted": "lost", "new": "mirrored", "moved": "error"}


def test_leave_covers_durables_but_neither_clients_nor_outboxes_and_must_match():
    found = rows([channel(), channel(name="_STAN.outbox.eu.b")], [durable()], client_count=1, clients=["x"])
    assert [row.state for row in with_left(found, [">"])] == ["outbox", "left", "left", "connected"]
    assert with_left(found, ["_STAN.outbox.>"])[0].state == "left"
    with pytest.raises(ServerError, match='--leave "b" matches no channel'):
        with_left(found, ["a", "b"])


def lines_of(found):
    return [str(part) for part in progress.render(MigrationReport(found, 0, []), is_all=False).renderables]


@pytest.mark.spec("O1405")
def test_accepting_a_loss_abandons_nothing_else():
    statuses = [copy(**SOURCE, lost=66), copy(channel="b", lost=1)]
    found = rows([channel(), channel(name="b")], [durable()], statuses)
    assert ("--accept-loss" in found[0].note, "--leave" in found[0].note) == (True, False)

    accepted = with_accepted_losses(found)
    assert [row.state for row in accepted] == ["done", "not moved", "mirrored"]
    assert 'warning: stream "A": 66 messages could not be copied' in lines_of(accepted)


@pytest.mark.spec("O1405")
def test_leave_names_the_backlog_that_it_abandons():
    found = with_left(rows([channel()], [durable()], [copy(**SOURCE)]), ["a"])
    assert 'warning: durable "d" of channel "a": --leave abandons its 3 unacknowledged messages' in lines_of(found)


@pytest.mark.spec("O1406")
def test_dead_letters_are_a_warning():
    (letters,) = rows([channel(**DEAD)], statuses=[copy()])[0].warnings
    assert ("5 dead letters" in letters, "`stan-admin dead-letters replay a`" in letters) == (True, True)
    assert not rows([channel(**DEAD, messages=0)], statuses=[copy()])[0].warnings

    (letters,) = rows([channel(**DEAD)], statuses=[copy(), copy(channel="b", **SOURCE)])[0].warnings
    assert ("`stan-admin status`" in letters, "dead-letters replay" in letters) == (True, False)


@pytest.mark.spec("O1680")
@pytest.mark.parametrize(
    ("fields", "states"),
    [
        ({"problem_kind": "consumer_idle"}, ["idle", "idle", "done", "done"]),
        ({"problem_kind": "consumer_idle", "dropped": 1}, ["lost", "idle", "lost", "done"]),
        ({"problem_kind": "consumer_differs"}, ["weaker", "idle", "weaker", "done"]),
        ({"problem_kind": "consumer_skips"}, ["error"] * 4),
    ],
)
def test_idle_consumer_and_loss_each_need_their_own_option(fields, states):
    found = rows([channel()], [durable(**MOVED, **fields, idle="it waits")], [copy(**SOURCE)])
    allowed = with_idle_allowed(found, ["d"])
    assert [
        one[1].state for one in (found, with_accepted_losses(found), allowed, with_accepted_losses(allowed))
    ] == states
    assert allowed[1].warnings == ("it waits",)
    with pytest.raises(ServerError, match='--allow-idle "e" matches no durable'):
        with_idle_allowed(found, ["d", "e"])


@pytest.mark.spec("O1406")
def test_durables_of_the_same_name_get_different_consumers():
    found = rows(
        [channel()], [durable(), durable(client="e"), durable(**MOVED | {"consumer": "x"}, client="f")], [copy()]
    )
    assert [row.state for row in found[1:]] == ["same name", "same name", "done"]
    assert found[1].next == f"{MOVE} --consumer '{{consumer}}-c'"


@pytest.mark.spec("O1406")
def test_durables_of_channels_that_share_a_stream_get_different_consumers():
    copies = [copy(**SOURCE), copy(**SOURCE, channel="b")]
    found = rows([channel(), channel(name="b")], [durable(), durable(channel="b")], copies)
    assert found[1].next == f"{MOVE} --consumer '{{consumer}}-{{channel}}'"


def steps(names, durables, leave=()):
    found = rows([channel(name=name) for name in names], durables, [copy(channel=name, stream=name) for name in names])
    return [
        row.next.removeprefix("stan-admin jetstream ")
        for row in merged(with_left(found, leave), Commands())
        if row.next
    ]


@pytest.mark.spec("O1682")
def test_rows_are_merged_into_few_commands():
    names = ["a.x", "a.y", "b.x.1", "b.y.2", "c"]
    durables = [durable(channel=name, durable=name[0]) for name in names]
    assert steps(names, durables) == ["move-durable '>'", "move-publishers '>'"]

    durables[0].is_online = True
    assert steps(names, durables)[:-1] == [
        "move-durable 'a.*' a --client c",
        "move-durable 'b.>' b --client c",
        "move-durable c c --client c",
    ]


@pytest.mark.spec("O1682")
def test_patterns_spare_what_is_left_behind_or_needs_another_step():
    names = ["a.x", "a.y", "b.x", "b.y", "b.z"]
    durables = [durable(channel=name) for name in names]
    assert steps(names, durables, ["b.z"]) == [
        "move-durable '*.x' d --client c",
        "move-durable '*.y' d --client c",
        "move-publishers '*.x' '*.y'",
    ]

    durables[0].consumer = "d"
    assert steps(names, durables) == [
        "move-durable 'b.*' d --client c",
        "move-durable a.y d --client c",
        "move-publishers '>'",
        "move-durable a.x d --client c",
    ]


def test_commands_are_quoted_and_name_the_cluster_without_credentials():
    commands = commands_for(ClusterAddress(server="nats://me:secret@nats:4222", cluster_id="c"))
    options = "--server nats://nats:4222 --cluster c"
    assert commands.request("x", "a$b") == f"stan-admin x 'a$b' {options}"
    assert commands.request("x", "-a") == f"stan-admin x {options} -- -a"
    assert commands.view("status") == "stan-admin status"
    assert commands_for(ClusterAddress(server="local://")).view("status") == "stan-admin status --server local://"


class EmptyServers:
    """The data API of servers without channels. The one named "broken" refuses to list them."""

    async def request(self, request):
        if isinstance(request, ReadGroup):
            return GroupInfo(
                load=0.0, channels=0, configured=[], configured_count=0, moves=[], moves_count=0, unowned=[], stale=[]
            )
        if not isinstance(request, ReadMigration):
            return NamePage(names=[], after=0)
        if request.server == "broken":
            raise RefusedError("no listing", ErrorCode.REFUSED)
        return MigrationPage(channels=[], durables=[], is_cut=False, client_count=0, clients=[])


@pytest.mark.parametrize(
    ("names", "silent", "error"),
    [(["eu"], [], ""), (["eu"], ["us"], "does not respond"), (["eu", "broken"], [], "no listing")],
)
def test_every_cluster_group_must_answer(monkeypatch, names, silent, error):
    async def find_servers(*_arguments):
        fields = {"is_partitioned": True, "known_groups": [], "has_jetstream": False}
        return [ServerInfo(name=name, group=name, **fields) for name in names], silent

    monkeypatch.setattr(progress, "find_servers", find_servers)
    report = asyncio.run(progress.collect(EmptyServers(), [], 0, [], Commands()))
    assert report.is_finished == (not error)
    assert error in "".join(report.errors)


@pytest.mark.spec("O1395")
@pytest.mark.parametrize(
    ("expected", "error"),
    [(0, "pass their total number with --partitions"), (1, "correct the option"), (2, ""), (3, "only 2 partitions")],
)
def test_every_partition_without_a_cluster_group_must_answer(monkeypatch, expected, error):
    async def find_servers(*_arguments):
        fields = {"is_partitioned": True, "group": "", "known_groups": [], "has_jetstream": False}
        return [ServerInfo(name=name, **fields) for name in ("a", "b")], []

    monkeypatch.setattr(progress, "find_servers", find_servers)
    report = asyncio.run(progress.collect(EmptyServers(), [], expected, [], Commands()))
    assert report.is_finished == (not error)
    assert error in "".join(report.errors)
