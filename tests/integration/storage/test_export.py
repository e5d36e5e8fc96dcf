"""Data that is exported to the original's format and imported again is unchanged."""

import asyncio
import json
import re
from pathlib import Path

import pytest

from server.errors import DataError
from server.protocol import stan_pb2 as pb
from server.storage.migrate import exporting
from store.entries.operations import CloseSubscription, MarkDurable, MoveMark, SetDelays, SetPublishers
from store.original.stored import read_snapshot
from tests.conformance.steps import settle
from tests.support.clients.jetstream import Application
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import Terminal
from tests.support.commands.migration_commands import export, import_folder
from tests.support.network.nats_process import NatsProcess
from tests.support.original.store import OriginalStore
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.three_nodes import ThreeNodes
from tests.unit.store.builders import SETUP, START_NS, Machine, subscribe
from tests.unit.store.progress_reports import pending


@pytest.mark.spec("O806", "O893")
@pytest.mark.asyncio
@pytest.mark.parametrize("is_encrypted", [False, True])
async def test_round_trip_keeps_messages_clients_and_pending_messages(tmp_path, is_encrypted):
    (tmp_path / "key").write_text("secret")
    key = ("--key-file", str(tmp_path / "key")) * is_encrypted
    options = ("-allow_data_requests", *("-encryption_key", "secret") * is_encrypted)
    kinds = [
        {"durable_name": "d"},
        {"durable_name": "d", "queue_group": "a:b"},
        {"durable_name": "e", "queue_group": "q"},
    ]
    with NatsProcess() as nats, ServerProcess(nats_url=nats.url, options=options) as first:
        client = await RawClient.connect(nats.url, "me")
        for channel in ["é.x"] * 6 + ["purged"] * 2:
            await client.publish(channel, b"\1 plaintext", reply="r")
        assert (
            await asyncio.to_thread(Application(nats.url).admin, "channels", "purge", "purged", "--yes")
        ).status == 0
        subscriptions = [await client.subscribe("é.x", start=pb.First, auto_ack=False, **kind) for kind in kinds]
        for subscription in subscriptions:
            await subscription.wait_count(6)
            for seq in (1, 3, 6):
                subscription.ack(seq)
        expected = [(one.sequence, one.timestamp, one.data, one.reply) for one in subscriptions[0].received]
        for subscription in subscriptions[:2]:
            await client.close_subscription(subscription)
        assert "in use" in export(first.directory, "--dir", tmp_path / "old", *key).stderr
        first.stop()
        done = export(first.directory, "--dir", tmp_path / "old", *key)
        assert 'channel "purged": the removed message 2 is stored empty' in done.stdout, done.stderr
        assert (b"plaintext" in (tmp_path / "old/é.x/msgs.1.dat").read_bytes()) != is_encrypted
        assert "exists already" in export(first.directory, "--dir", tmp_path / "old", *key).stderr
        assert "redelivered flag" not in done.stdout
        settings = ("remove_acked", "min_age", "refuse_when_full", "keep_for", "single_active")
        assert all(key in done.stdout for key in settings)
        import_folder(tmp_path / "old", tmp_path / "new", *key)
        with ServerProcess(directory=tmp_path / "new", nats_url=nats.url, options=options):
            async with client:
                assert (await client.close_subscription(subscriptions[2])).error == ""
                for kind in kinds:
                    resumed = await client.subscribe("é.x", **kind)
                    await resumed.wait_count(3)
                    await settle(client)
                    found = [(one.sequence, one.timestamp, one.data, one.reply) for one in resumed.received]
                    assert found == [expected[seq - 1] for seq in (2, 4, 5)]
                following = await client.subscribe("purged")
                await client.publish("purged", b"x")
                assert (await following.next()).sequence == 3


@pytest.mark.spec("O806")
def test_export_of_a_killed_cluster_uses_the_node_with_the_newest_log(tmp_path):
    """The export to the original's format has every acked message.

    With only one node's data, it prints a warning.
    """
    with ThreeNodes(cluster_id="test-cluster", is_patient=True) as cluster:
        leader = cluster.wait_leader()
        behind, ahead = (node for node in cluster.running if node is not leader)
        Application(leader.url).publish("a", "1")
        behind.stop()
        Application(leader.url).publish("a", "2", "3")
        for node in (ahead, leader):
            node.kill()
        assert "may have newer messages" in export(ahead.directory, "--dir", tmp_path / "old").stderr
        done = export(behind.directory, ahead.directory, "--dir", tmp_path / "old", "--nodes", "x,y,z", "--json")
    assert done.returncode == 0, done.stderr
    report = json.loads(done.stdout)
    assert (Path(report["source"]), report["messages"]) == (ahead.directory, 3)
    snapshots = [read_snapshot(path.read_bytes(), "")[1] for path in tmp_path.glob("old/*/log/*/snapshots/*/state.bin")]
    assert [(channels["a"].first_seq, channels["a"].last_seq) for channels in snapshots] == [(1, 3)] * 3


@pytest.mark.spec("O806")
def test_damage_is_never_dropped_silently(tmp_path):
    with ServerProcess() as server:
        Application(server.url).publish("a", "first", "vulnerable", "last")
        server.stop()
        store = server.directory / "store/data.mdb"
        store.write_bytes(store.read_bytes().replace(b"vulnerable", b"VULNERABLE"))
        refused = export(server.directory, "--dir", tmp_path / "old")
        assert (refused.returncode, "--drop-damaged" in refused.stderr, list(tmp_path.iterdir())) == (1, True, [])
        assert "\nlost: " in export(server.directory, "--dir", tmp_path / "old", "--drop-damaged").stdout


@pytest.mark.spec("O806")
@pytest.mark.asyncio
async def test_unrecorded_deliveries_and_stale_copies_are_reported(tmp_path, monkeypatch):
    open_copy = exporting.open_copy

    def with_a_stale_copy(*arguments):
        opened = open_copy(*arguments)
        opened.thing.state.stale["a"] = True
        return opened

    with ServerProcess() as server:
        client = await RawClient.connect(server.url, "me")
        await client.subscribe("a")
        await client.nats.close()
        server.kill()
        assert "without the redelivered flag" in export(server.directory, "--dir", tmp_path / "old").stdout
        monkeypatch.setattr(exporting, "open_copy", with_a_stale_copy)
        with pytest.raises(DataError, match='stale copy of channel "a"'):
            exporting.export_data([(server.directory, None)], tmp_path / "other", exporting.ExportOptions())


def test_a_terminal_shows_every_phase(tmp_path):
    OriginalStore(tmp_path / "old").channel("foo").slice(1, seqs=range(1, 4))
    old, new, back = (str(tmp_path / name) for name in ("old", "new", "back"))
    for words, phases in (
        (("import", "stan-file", old, "--dir", new), "Reading the clients.*Reading the messages.*Finishing.*start the"),
        (
            ("export", "stan-file", new, "--dir", back, "--nodes", "a,b"),
            "Copying /.*Checking /.*Applying.*Writing the messages.*for each node.*Flushing.*Removing.*3 messages",
        ),
    ):
        with Terminal(*words, module="server", columns=250) as terminal:
            assert terminal.wait_end() == 0
            assert re.search(phases, terminal.text, re.DOTALL), terminal.text


@pytest.mark.parametrize("group", ["", "g"])
def test_delays_are_reported_as_left_out(group):
    machine = pending(group)
    machine.apply(SetDelays(1, ((2, 7),)))
    notes = exporting._differences(machine.state, machine.state.channels["foo"])
    assert "left out: the redelivery delays of its pending messages" in notes


@pytest.mark.spec("O1285")
@pytest.mark.parametrize(("group", "name"), [("", '"d" of client "me"'), ("g", '"d:g"')])
def test_moved_durables_are_named_in_the_report(group, name):
    machine = Machine(*SETUP, subscribe(1, durable="d", queue_group=group), CloseSubscription(1))
    machine.apply(MarkDurable(1, START_NS, MoveMark("s", "c", 1, 0, 0, 0, keeps_jobs=False), 0))
    (note,) = exporting._differences(machine.state, machine.state.channels["foo"])
    assert note.startswith(f"the moved durable {name} is exported as an offline one")
    assert 'consumer "c" of stream "s"' in note


@pytest.mark.spec("O1375")
def test_channel_whose_publishers_have_moved_is_named_in_the_report():
    machine = Machine(*SETUP, SetPublishers(1, b"source"))
    notes = exporting._differences(machine.state, machine.state.channels["foo"])
    assert any("the original accepts publishes" in note for note in notes)


@pytest.mark.spec("O893")
@pytest.mark.parametrize(
    ("options", "is_reported"), [((), False), (("-mb", "9000"), True), (("-refuse_when_full",), True)]
)
def test_encrypted_export_reports_the_size_of_a_channel_that_may_exceed_max_bytes(tmp_path, options, is_reported):
    """The export is for the original, which unlike this server counts encryption overhead towards `max_bytes`."""
    (tmp_path / "key").write_text("secret")
    with ServerProcess(options=("-encryption_key", "secret", *options)) as server:
        Application(server.url).publish("jobs", *["x" * 100] * 50)
        server.stop()
        done = export(server.directory, "--dir", tmp_path / "old", "--key-file", tmp_path / "key")
    assert "1 channel, 50 messages" in done.stdout, done.stderr
    size = sum(path.stat().st_size - 4 for path in (tmp_path / "old/jobs").glob("msgs.*"))  # without the file version
    assert (f'channel "jobs": encrypted, it needs a max_bytes of {size},' in done.stdout) == is_reported
