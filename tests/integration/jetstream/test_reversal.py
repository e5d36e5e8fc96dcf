"""Tests switching a channel between mirror and source while one side has messages that the other lacks."""

import os
import shutil
import signal
from pathlib import Path

import pytest

from tests.support.clients.jetstream import TIMEOUT_S, Application, configure, jetstream_in, payloads, trouble
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess

MIRRORED = ("late", "raced", "again", "back", "restored", "few", "a.b", "a-b")


@pytest.mark.spec("O723", "O734", "O1330", "O738", "O739")
def test_channel_switches_between_mirror_and_source_while_one_side_is_behind(tmp_path: Path) -> None:
    hub = NatsProcess(configuration=f'jetstream {{ store_dir: "{tmp_path}/jetstream" }}')
    data, backup = tmp_path / "data", tmp_path / "backup"

    def settings(*sources: str, few: int = 2, more: str = "") -> tuple[str, ...]:
        limits = f"store_limits {{ channels {{ few {{ max_msgs: {few} }} }} }}"
        jetstream = f'mirror: [">"], url: "{hub.url}", {more}'
        return configure(tmp_path / "stan.conf", sources, jetstream=jetstream, streaming=limits)

    with hub, ServerProcess(directory=data, options=settings()) as server:
        old, new = Application(server.url), Application(hub.url)
        for name in MIRRORED:
            old.publish(name, "1", "2")
            old.settled(name, 2)
        settings(few=9)
        os.kill(server.pid, signal.SIGHUP)
        server.wait_for_log("Reloaded")
        old.publish("few", "3", "4")
        old.settled("few", 4)
        assert payloads(new, "few") == "1 2 3 4"

        # The mirrors are behind when their streams become sources.
        hub.stop()
        trouble(old, "late", "not connected")
        assert old.admin("channels", "delete", "again", "--yes").status == 0
        for name in ("again", "late", "raced"):
            old.publish(name, "3", "4")
        server.stop()
        hub.start()
        for name in ("raced", "again"):
            new.write(name, "x")
        settings("late", "raced", "again", "back", "a-b", "other=a-b", more="refuse_publishes: false")
        server.start()
        old.settled("late", 4)
        for name in ("late", "back"):
            new.write(name, "x")
        assert old.copied("late", 5) == old.copied("raced", 5) == (["1", "2", "3", "4", "x"], [])
        assert payloads(new, "late") == "1 2 3 4 x"
        assert old.copied("again", 5) == (["3", "4", "x"], [])
        assert payloads(new, "raced") == payloads(new, "again") == "1 2 x 3 4"
        assert not any(row.get("lost") for row in old.statuses().values())
        server.wait_for_log('Appended 2 messages of channel "raced" to stream "raced"')
        trouble(old, "a-b", 'the stream mirrors channel "a.b"')
        assert old.copied("other", 2) == (["1", "2"], [])
        server.wait_for_log('so its source copies the messages of that channel to channel "other"')
        old.settled("back", 3)
        old.publish("back", "overlooked")
        server.wait_for_log('Publishing to channel "back", which is filled by jetstream source "back=back"')
        server.stop()
        shutil.copytree(data, backup)

        # The mirrors continue after what their sources have copied.
        new.write("late", "y")
        settings(more='streams: ["few=FEW"]')
        server.start()
        for name in ("late", "raced", "restored"):
            old.publish(name, "z")
        old.settled("back", 4)
        assert payloads(new, "back") == "1 2 x overlooked"
        old.settled("raced", 6)
        assert payloads(new, "raced") == "1 2 x 3 4 z"
        done = old.admin("jetstream", "verify", "back")
        assert (done.status, "not compared" in done.out, "equal from sequence 4" in done.out) == (0, True, True)
        assert old.admin("jetstream", "verify", "raced", "--json").document["equal"] == 1
        trouble(old, "late", "move-publishers late")
        trouble(old, "few", 'stream: "few"')
        old.settled("restored", 3)
        server.stop()

        new.api("STREAM.PURGE.back")
        settings("late", "back")
        server.start()
        assert old.copied("late", 7) == (["1", "2", "3", "4", "x", "z", "y"], [])
        assert payloads(new, "late") == "1 2 3 4 x y z"
        assert old.copied("back", 4) == (["1", "2", "x", "overlooked"], [])
        server.stop()

        # The restored channel lacks a message that it once mirrored.
        shutil.rmtree(data)
        backup.rename(data)
        new.write("restored", "x")
        settings("restored")
        server.start()
        assert old.copied("restored", 4) == (["1", "2", "z", "x"], [])


@pytest.mark.spec("O1330")
def test_recreated_stream_does_not_get_the_messages_that_were_mirrored_to_the_deleted_one(tmp_path: Path) -> None:
    conf = tmp_path / "stan.conf"
    options = configure(conf, [], jetstream='mirror: ["orders"]')
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=options) as server:
        app = Application(nats.url)
        app.publish("orders", "1", "2", "3")
        app.settled("orders", 3)
        server.stop()
        configure(conf, ["orders"])
        server.start()
        app.write("orders", "4")
        app.settled("orders", 4)

        app.api("STREAM.DELETE.orders")
        app.create("orders", "x")
        assert app.settled("orders", 1)["lost"] == 1  # every recreation counts as one
        server.stop()
        server.start()
        app.write("orders", "y")

        wait_until(lambda: app.statuses()["orders"]["last_sequence"] >= 2, "the source", timeout_s=TIMEOUT_S)
        assert payloads(app, "orders") == "x y"
        assert app.settled("orders", 2)["lost"] == 1
