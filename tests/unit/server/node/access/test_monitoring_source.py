"""The data that a node gives to monitoring."""

from dataclasses import dataclass, replace
from types import SimpleNamespace

import pytest

from raft.engine import Role
from raft.journal.writer import MemoryWriter
from raft.node.statistics import NodeStatistics
from raft.snapshot.files import SnapshotFiles
from server.broker.recent_counts import RECENT_NS, REFUSALS_MAX
from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import Options, StoreLimits
from server.monitoring.node_status import ServerState
from server.monitoring.source import MonitoringSource
from server.monitoring.status.facts import Facts, NodeFacts, SnapshotSpace
from server.monitoring.status.problems.listing import find_problems
from server.monitoring.status.survey import Survey
from server.node.access.monitoring_source import LAG_SAMPLE_INTERVAL_S, SNAPSHOT_SPACE_INTERVAL_S, NodeMonitoringSource
from server.node.nats_access import NatsAccess
from server.node.shutdown import Shutdown
from server.node.stages import Stages
from server.runtime.loop_timing import TimedSelector
from server.storage.space.disk_gauge import DiskGauge, Written
from store.files.directory import SNAPSHOT_DIRECTORY
from store.files.volume import Volume
from store.machine.state import State
from tests.support.clocks.moved_loop import MovedLoop
from tests.support.leader.harness import leading

CLUSTERED = {"store": "FILE", "dir": "data", "cluster": {"node_id": "a", "peers": ("a", "b", "c")}}

FOLLOWER = NodeStatistics(
    role=Role.FOLLOWER,
    term=3,
    leader_id="b",
    is_serving=False,
    is_suspended=False,
    members=("a", "b", "c"),
    last_index=12,
    durable_index=12,
    commit_index=10,
    last_applied=10,
    waiting_proposals=0,
    journal_bytes_in_memory=0,
    ticks=0,
    writes=0,
    peers=(),
)


@dataclass
class Raft:
    """A fake Raft node that only provides statistics."""

    figures: NodeStatistics = FOLLOWER
    member = configuration = None

    @property
    def role(self) -> Role:
        return self.figures.role

    def statistics(self) -> NodeStatistics:
        return self.figures

    def peer_infos(self) -> dict:
        return {}


def alone(**options: object) -> NodeMonitoringSource:
    """Return the monitoring source of a server that has no components yet. The test adds those it needs."""
    loop = MovedLoop()
    given = Options(cluster_id="orders", **options)  # type: ignore[arg-type]
    shutdown = Shutdown(loop, Options())
    nats = NatsAccess(given, shutdown)
    return NodeMonitoringSource("me", lambda: given, shutdown, loop, TimedSelector(), nats, Stages(), tuple)


def role_with(raft: Raft | None = None, gauge: DiskGauge | None = None) -> SimpleNamespace:
    """Return a fake `RaftRole` that has only the given components."""
    return SimpleNamespace(raft=raft, space=SimpleNamespace(gauge=gauge), healer=None, copier=None, level=None)


def router(
    leadership: object = None, *, is_connected: bool = False, connects: int = 0, refusal: str = ""
) -> SimpleNamespace:
    """Return a fake client router that only provides statistics."""
    connection = SimpleNamespace(is_connected=is_connected, is_unresponsive=False)
    return SimpleNamespace(
        leadership=leadership,
        connection=connection,
        connects=connects,
        refusal=refusal,
        shortage=refusal,
        silent_subscriptions=0,
    )


def test_delivery_statistics_exist_only_while_the_node_leads(leader):
    figures, me = alone(), leader.client()
    figures.stages.router = router(leader.leadership)
    me.subscribe("foo", "in", max_in_flight=2)
    me.publish("foo", 3)
    leader.loop.move(1.5)
    found = figures.internals().delivery
    assert found is not None
    assert (found.subscriptions, found.pending, found.stalled, found.waiting) == (1, 2, 1, 0)
    assert found.delivered == 2
    figures.stages.router.leadership = None
    assert figures.internals().delivery is None


# ---- the node


def test_status_is_available_before_any_component_has_started():
    figures: MonitoringSource = alone()
    internals = figures.internals()
    assert figures.state() is None
    assert (internals.raft, internals.delivery, internals.storage, internals.child) == (None, None, None, None)
    assert not figures.status().is_nats_connected
    assert not internals.is_caught_up
    health = figures.status()
    assert not any((health.is_failed, health.is_recovered, health.is_serving, health.is_leader_known))
    assert health.lag_entries == 0


@pytest.mark.spec("O319")
@pytest.mark.parametrize(
    ("role", "name"), [(Role.FOLLOWER, "Follower"), (Role.CANDIDATE, "Candidate"), (Role.LEADER, "Leader")]
)
def test_role_is_reported_only_by_a_running_cluster_member(role, name):
    figures = alone(**CLUSTERED)
    assert figures.status().role == ""
    figures.stages.role = role_with(Raft(replace(FOLLOWER, role=role)))
    assert figures.status().role == name
    figures.options = Options
    assert figures.status().role == ""


@pytest.mark.spec("O319")
def test_node_id_is_reported_only_by_a_recovered_cluster_member():
    figures = alone(**CLUSTERED)
    assert figures.status().node_id == ""
    store = SimpleNamespace(write_error="", unreadable={}, state=SimpleNamespace(channels_by_id={}))
    figures.stages.data = SimpleNamespace(node_id="a", store=store)
    assert figures.status().node_id == "a"
    figures.options = Options
    assert figures.status().node_id == ""


@pytest.mark.spec("O318")
def test_failed_state_takes_precedence_over_shutdown():
    assert alone().status().state is ServerState.STANDALONE
    figures = alone(**CLUSTERED)
    assert figures.status().state is ServerState.CLUSTERED
    figures.shutdown.is_stopping = True
    assert figures.status().state is ServerState.SHUTDOWN
    figures.shutdown.is_fatal = True
    assert figures.status().state is ServerState.FAILED


@pytest.mark.spec("O304")
@pytest.mark.parametrize("attribute", ["is_fatal", "is_stopping"])
def test_health_probes_fail_while_the_server_stops(attribute):
    figures = alone()
    setattr(figures.shutdown, attribute, True)
    assert figures.status().is_failed


def test_lag_counts_committed_but_unapplied_entries_and_is_never_negative():
    figures = alone(**CLUSTERED)
    for applied, leader_id, expected in ((4, "b", (6, True)), (10, None, (0, False)), (11, "a", (0, True))):
        figures.stages.role = role_with(Raft(replace(FOLLOWER, last_applied=applied, leader_id=leader_id)))
        health = figures.status()
        assert (health.lag_entries, health.is_leader_known) == expected


def gauge_of(directory, volume, monkeypatch):
    monkeypatch.setattr("server.storage.space.disk_gauge.read_volume", lambda _path: volume)
    gauge = DiskGauge(
        data_directory=directory,
        journal_directory=None,
        data_file=None,
        journal=MemoryWriter(),
        written=lambda: Written(0, 0),
        loop=MovedLoop(),
    )
    gauge.stop()
    return gauge


@pytest.mark.spec("O649")
def test_metric_of_the_space_available_for_a_snapshot_excludes_the_disk_reserve(tmp_path, monkeypatch):
    """The disk reserve is free space kept so that the journal and the store can always be written."""
    figures = alone(**CLUSTERED)
    figures.stages.data = SimpleNamespace(
        directory=tmp_path, store=SimpleNamespace(copy_bytes=lambda: 7, state=State())
    )
    for total, free, expected in ((400, 150, SnapshotSpace(7, 50)), (400, 50, SnapshotSpace(7, 0)), (0, 0, None)):
        figures.stages.role = role_with(gauge=gauge_of(tmp_path, Volume(total, free), monkeypatch))
        figures.loop.move(SNAPSHOT_SPACE_INTERVAL_S)
        assert figures.snapshot_space() == expected


def test_snapshot_in_transit_does_not_count_as_missing_space(tmp_path, monkeypatch):
    figures = alone(**CLUSTERED)
    figures.stages.data = SimpleNamespace(
        directory=tmp_path, store=SimpleNamespace(copy_bytes=lambda: 7, state=State())
    )
    sink = SnapshotFiles(tmp_path / SNAPSHOT_DIRECTORY).open_sink(7)
    sink.write(0, bytes(7))
    sink.finish()
    figures.stages.role = role_with(gauge=gauge_of(tmp_path, Volume(400, 103), monkeypatch))
    assert figures.snapshot_space() == SnapshotSpace(7, 10)


@pytest.mark.spec("O304")
def test_suspended_leader_does_not_count_as_a_known_leader():
    """A leader whose lease has lapsed serves no clients, but may keep its role for a long time."""
    figures = alone(**CLUSTERED)
    figures.stages.role = role_with(Raft(replace(FOLLOWER, role=Role.LEADER, leader_id="a", is_suspended=True)))
    assert not figures.status().is_leader_known


def test_only_a_leader_with_a_valid_lease_is_serving(leader):
    figures = alone()
    figures.stages.router = router(leader.leadership)
    assert not figures.status().is_serving
    figures.stages.role = role_with(Raft(replace(FOLLOWER, role=Role.LEADER, leader_id="a")))
    assert figures.status().is_serving
    figures.stages.role.raft.figures = replace(figures.stages.role.raft.figures, is_suspended=True)
    assert not figures.status().is_serving
    figures.stages.role.raft.figures = replace(figures.stages.role.raft.figures, is_suspended=False)
    leader.lose()
    assert not figures.status().is_serving


def test_a_node_stays_caught_up_even_if_it_lags_later():
    figures = alone(**CLUSTERED)
    raft = Raft()
    figures.stages.role = role_with(raft)
    for changes, expected in (
        ({"leader_id": None}, False),
        ({"last_applied": 9}, False),
        ({"commit_index": 0, "last_applied": 0}, False),
        ({"role": Role.LEADER, "is_serving": False}, False),  # its journal may hold more committed entries
        ({}, True),
        ({"leader_id": None, "last_applied": 9}, True),
    ):
        raft.figures = replace(FOLLOWER, **changes)
        assert figures.internals().is_caught_up is expected


@pytest.mark.parametrize(("connects", "again"), [(0, 0), (1, 0), (2, 1), (5, 4)])
def test_the_first_nats_connection_does_not_count_as_a_reconnect(connects, again):
    figures = alone()
    figures.stages.router = router(connects=connects)
    assert figures.internals().nats_reconnects == again


def test_status_shows_whether_nats_is_connected():
    figures = alone()
    for connection, expected in ((None, False), (False, False), (True, True)):
        figures.stages.router = None if connection is None else router(is_connected=connection)
        assert figures.status().is_nats_connected is expected


# ---- the loop


def test_loop_lag_is_the_delay_of_the_last_periodic_check():
    figures = alone()
    loop: MovedLoop = figures.loop
    figures.start(7)
    assert figures.started_ns == 7
    loop.move(1.5 * LAG_SAMPLE_INTERVAL_S)
    assert figures.internals().last_loop_lag_ns == 0
    loop.now_ns += round(3 * LAG_SAMPLE_INTERVAL_S * 1e9)  # something blocks the loop
    loop.run()
    assert figures.internals().last_loop_lag_ns == pytest.approx(2.5 * LAG_SAMPLE_INTERVAL_S * 1e9)
    loop.move(LAG_SAMPLE_INTERVAL_S)
    assert figures.internals().last_loop_lag_ns == 0
    figures.stop()
    assert loop.timers() == []


def test_loop_load_is_the_share_of_time_spent_in_loop_iterations():
    figures = alone()
    loop: MovedLoop = figures.loop
    figures.start(7)
    for _ in range(100):
        figures.selector.busy_s += 0.75 * LAG_SAMPLE_INTERVAL_S
        loop.move(LAG_SAMPLE_INTERVAL_S)
    assert figures.internals().loop_load == pytest.approx(0.75)


def test_stop_works_without_a_start():
    figures = alone()
    figures.stop()
    assert figures.loop.timers() == []


def problems(leader, later_ns=0):
    """Return the kind, channel and text of each problem that a survey of `leader` finds `later_ns` from now."""
    source = alone()
    source.stages.router = router(leader.leadership)
    survey = Survey(source, lambda: leader.monotonic_ns() + later_ns)
    list(survey.run())
    found, omitted = find_problems(Facts(own=NodeFacts(id="", version="1"), leader=survey.latest))
    return [(one.kind, one.channel, one.text) for one in found], omitted


@pytest.mark.parametrize(
    ("prefix", "reason"),
    [("dead", "too many channels"), ("x" * 252, "the channel name is invalid")],
    ids=["limit", "name"],
)
def test_a_dead_letter_that_cannot_be_stored_is_a_problem(prefix, reason):
    channels = {"foo": ChannelLimits(max_deliveries=1, dead_letters=prefix + ".{channel}")}
    with leading(limits=StoreLimits(max_channels=1, channels=channels), hb_interval_ns=10**18) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=1)
        me.publish("foo")
        assert problems(leader) == ([], 0)
        leader.loop.move(2.5)
        text = f'2 recent attempts to store a dead letter failed: {reason} (dead-letter channel "{prefix}.foo")'
        assert problems(leader) == ([("dead_letters_refused", "foo", text)], 0)
        assert problems(leader, RECENT_NS) == ([], 0)


def test_publishes_refused_by_max_channels_are_listed_as_a_status_problem():
    """The status lists one problem for each channel that could not be created.

    To bound memory, the leader remembers only the most recent of these channels.
    """
    with leading(limits=StoreLimits(max_channels=1)) as leader:
        me = leader.client()
        me.publish("foo")
        leader.feed(me.publish_bytes("bar"))
        text = "1 recent attempt to publish failed: too many channels"
        assert problems(leader) == ([("publishes_refused", "bar", text)], 0)
        assert problems(leader, RECENT_NS) == ([], 0)
        leader.feed(b"".join(me.publish_bytes(f"c{number}") for number in range(REFUSALS_MAX)))
        listed, omitted = problems(leader)
        assert (listed[0][1], len(listed) + omitted) == ("c0", REFUSALS_MAX)


def test_leader_without_its_lease_has_no_publish_rates(leader):
    """It reads no publishes, so its rates would fall to 0 while another leader may be serving the clients."""
    source = alone()
    source.stages.router = router(leader.leadership)
    assert source.publish_rates() is leader.leadership.components.publish_rates
    leader.leadership.suspend()
    assert source.publish_rates() is None


@pytest.mark.spec("O1695")
def test_checksums_of_the_settings_are_computed_once_per_reload_and_only_in_a_cluster():
    assert alone().status().settings_digests == {}

    source = alone(**CLUSTERED)
    before = source.status().settings_digests
    assert source.status().settings_digests is before

    reloaded = source.options().model_copy(update={"user": "shop"})
    source.options = lambda: reloaded
    assert source.status().settings_digests["users"] != before["users"]
