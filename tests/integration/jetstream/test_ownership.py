"""Tests which server owns a stream, and what may be removed from a channel or a stream."""

from contextlib import ExitStack

import pytest

from tests.support.clients.jetstream import TIMEOUT_S, Application, configure, jetstream_in, payloads, trouble
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess


def set_owner(app, stream, owner):
    config = app.api(f"STREAM.INFO.{stream}")["config"]
    del config["metadata"]["stan.cluster"]
    config["metadata"] |= {"stan.cluster": owner} if owner else {}
    app.api(f"STREAM.UPDATE.{stream}", **config)


@pytest.mark.spec("O727")
def test_unmirrored_messages_are_kept_or_reported_as_lost_during_a_jetstream_outage(tmp_path):
    """`max_inactivity` does not delete a channel until its messages are mirrored.

    If an operator purges or deletes a channel during the outage, its unmirrored messages are reported as lost.
    """
    hub = jetstream_in(tmp_path)
    jetstream = f'mirror: ["idle", "purged", "deleted"], url: "{hub.url}"'
    limits = 'store_limits { channels { idle { max_inactivity: "1s" }, plain { max_inactivity: "1s" } } }'
    options = configure(tmp_path / "stan.conf", [], jetstream=jetstream, streaming=limits)
    with hub, ServerProcess(options=options) as server:
        app = Application(server.url)
        for name in ("purged", "deleted"):
            app.publish(name, "1")
            app.settled(name, 1)
        hub.stop()
        trouble(app, "purged", "not connected")
        for name in ("idle", "plain", "purged", "deleted"):
            app.publish(name, "2", "3")
        assert app.admin("channels", "purge", "purged", "--yes").status == 0
        assert app.admin("channels", "delete", "deleted", "--yes").status == 0
        server.wait_for_log('Channel "plain" has been deleted')
        wait_until(lambda: app.statuses()["purged"].get("lost"), "a loss", timeout_s=TIMEOUT_S)
        server.kill()
        hub.start()
        server.start()
        assert app.settled("purged", 3)["lost_sequences"] == app.statuses()["deleted"]["deleted_sequences"] == [[2, 3]]
        server.wait_for_log('Channel "idle" has been deleted')
        assert payloads(Application(hub.url), "idle") == "2 3"
        assert {name: row["lost"] for name, row in app.statuses().items()} == {"deleted": 2, "purged": 2}


@pytest.mark.spec("O728", "O729")
def test_mirror_respects_the_owner_of_a_stream_and_its_limits(tmp_path):
    hub = jetstream_in(tmp_path)

    def settings(*sources, max_msgs=0):
        jetstream, limits = f'mirror: [">"], url: "{hub.url}"', f"store_limits {{ max_msgs: {max_msgs} }}"
        return configure(tmp_path / "stan.conf", sources, jetstream=jetstream, streaming=limits)

    with hub, ServerProcess(directory=tmp_path / "first", options=settings()) as server:
        app, streams = Application(server.url), Application(hub.url)
        for name in ("taken", "released", "reversed"):
            app.publish(name, "1", "2")
            app.settled(name, 2)
        server.stop()
        set_owner(streams, "taken", "other")
        set_owner(streams, "released", "")
        with ServerProcess(directory=tmp_path / "second", options=settings()) as second:
            intruder = Application(second.url)
            for _ in range(2):
                intruder.publish("released", "foreign")
                trouble(intruder, "released", "belongs to the mirror of another installation")
                assert intruder.admin("channels", "delete", "released", "--yes").status == 0
        streams.write("reversed", "3")
        settings("reversed", max_msgs=1)
        server.start()
        app.publish("taken", "foreign")
        trouble(app, "taken", 'stream "taken" belongs to cluster "other"')
        app.settled("released", 2)
        assert streams.api("STREAM.INFO.released")["config"]["metadata"]["stan.cluster"] == "test-cluster"
        app.settled("reversed", 3)
        settings(max_msgs=1)
        server.restart()
        app.publish("reversed", "4")
        app.settled("reversed", 4)
        assert [payloads(streams, name) for name in ("taken", "released", "reversed")] == ["1 2", "2", "1 2 3 4"]


@pytest.mark.spec("O729")
def test_mirror_does_not_apply_channel_limits_to_a_stream_that_the_server_once_copied_from(tmp_path):
    """The server copies a JetStream stream to a channel, and is later reconfigured to copy the other way.

    The stream holds other publishers' messages, which the channel's `max_msgs` must not remove.
    """

    def settings(*sources, max_msgs=0):
        limits = f"store_limits {{ max_msgs: {max_msgs} }}"
        return configure(tmp_path / "stan.conf", sources, jetstream='mirror: [">"]', streaming=limits)

    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=settings()) as server:
        app = Application(nats.url)
        app.publish("a", "1")
        app.settled("a", 1)
        managed = app.api("STREAM.INFO.a")["config"]
        app.write("a", "2", "3")
        trouble(app, "a", "stream messages 2 to 3 do not match")
        for sources in (["a"], []):
            settings(*sources)
            server.restart()
            app.settled("a", 3)
        server.stop()
        app.api("STREAM.UPDATE.a", **managed)
        set_owner(app, "a", "")
        settings(max_msgs=1)
        server.start()
        for _ in range(2):
            assert app.admin("channels", "delete", "a", "--yes").status == 0
            app.publish("a", "4")
        app.settled("a", 5)
        assert payloads(app, "a") == "1 2 3 4 4"


@pytest.mark.spec("O798")
def test_a_channel_does_not_move_to_another_jetstream(tmp_path):
    """A channel with a mirror or source cannot move to a cluster group that uses a different JetStream."""
    with ExitStack() as stack:
        hubs = {name: stack.enter_context(jetstream_in(tmp_path / name)) for name in ("eu", "us")}
        for (name, hub), channels in zip(hubs.items(), ('">": {}', ""), strict=True):
            Application(hub.url).create("in", "1")
            streaming = f"""partitioning: true, store_limits {{ channels {{ {channels} }} }}
                cluster {{ group: {name}, bootstrap: true, node_id: {name}, log_path: "{tmp_path}/{name}-log" }}"""
            jetstream = f'mirror: ["out"], url: "{hub.url}"'
            options = configure(tmp_path / f"{name}.conf", ["in"], jetstream=jetstream, streaming=streaming)
            stack.enter_context(ServerProcess(nats_url=hubs["eu"].url, options=(*options, "-clustered")))
        app = Application(hubs["eu"].url)
        app.publish("out", "1")
        for name in ("in", "out"):
            app.settled(name, 1)
            done = app.admin("channels", "move", name, "--to", "us")
            assert (done.status, f'uses another JetStream, which lacks the stream "{name}"' in done.err) == (1, True)


@pytest.mark.spec("O733")
def test_source_that_lost_its_stored_position_finds_it_by_comparing_messages(tmp_path):
    """A source copies a JetStream stream to a channel, and its position is the last stream sequence copied.

    If comparing the channel with the stream gives no unique position, the source asks the operator to set one.
    """
    conf, copies = tmp_path / "stan.conf", {"found": "xab", "repeated": "aa", "mixed": "abx", "unrelated": "xy"}
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=configure(conf, [])) as server:
        app = Application(nats.url)
        for name, texts in copies.items():
            app.create(name, *("aaa" if name == "repeated" else "abc"))
            app.publish(name, *texts)
        app.publish("_STAN.source.found", "2")
        assert app.admin("channels", "delete", "_STAN.source.found", "--yes").status == 0
        configure(conf, list(copies))
        server.restart()
        for name in ("repeated", "mixed"):
            trouble(app, name, f"stan-pub _STAN.source.{name} SEQUENCE")
            app.publish(f"_STAN.source.{name}", "4")
            trouble(app, name, "allowed: 0 to 3")
            app.publish(f"_STAN.source.{name}", "2")
        assert ["".join(app.copied(name, 3)[0]) for name in copies] == ["xabc", "aaa", "abxc", "xyabc"]
