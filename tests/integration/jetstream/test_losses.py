"""Tests the reporting of losses that happen while a mirror or source is not running."""

import pytest

from tests.support.clients.jetstream import Application, configure, jetstream_in
from tests.support.monitoring.pages import wait_page
from tests.support.servers.server_process import ServerProcess


def wait_for_problems(server, *channels):
    def is_listed(found):
        return {one["channel"] for one in found["problems"] if one["kind"] == "copy_lost"} == set(channels)

    wait_page(f"{server.monitoring_url}/streaming/statusz", is_listed)


@pytest.mark.spec("O727")
@pytest.mark.parametrize("section", ["", 'jetstream { mirror: ["other"] }'])
def test_deleting_a_channel_while_mirroring_is_off_reports_the_unmirrored_messages_as_lost(tmp_path, section):
    conf = tmp_path / "stan.conf"
    options = configure(conf, [], jetstream='mirror: [">"]')
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=options, monitoring=True) as server:
        app = Application(nats.url)
        for name in ("behind", "complete"):
            app.publish(name, "1", "2")
            app.settled(name, 2)
        app.statuses()  # a check saves the checkpoint
        app.publish("barrier", "1")
        conf.write_text(f"streaming {{ allow_data_requests: true, {section} }}")
        server.restart()
        wait_for_problems(server)
        for name in ("behind", "never"):
            app.publish(name, "3", "4")
        for name in ("complete", "never", "behind"):
            assert app.admin("channels", "delete", name, "--yes").status == 0
        server.wait_for_log('its mirror was not configured: stream "behind" may lack its messages 3 to 4')
        assert server.log.count("its mirror was not configured") == 1
        wait_for_problems(server, "behind")

        configure(conf, [], jetstream='mirror: [">"]')
        server.restart()
        lost = {name: row["deleted_sequences"] for name, row in app.statuses().items() if row.get("lost")}
        assert lost == {"behind": [[3, 4]]}
        app.publish("behind", "new")
        assert app.settled("behind", 3)["lost"] == 2
        assert "may lack 2 messages of a deleted channel" in app.admin("jetstream", "verify", "behind").err


@pytest.mark.spec("O732")
def test_source_reports_a_loss_if_its_stream_was_recreated_while_the_server_was_down(tmp_path):
    """A source copies a JetStream stream to a channel, and a deleted stream may have had uncopied messages.

    The loss is reported even if the new stream's sequences continue where the old stream's ended. A restart of the
    server does not count the loss twice.
    """
    conf, names = tmp_path / "stan.conf", ["shorter", "continued", "emptied", "unused", "kept"]
    with jetstream_in(tmp_path) as nats:
        app = Application(nats.url)
        for name in names:
            app.create(name, *("" if name == "unused" else "12"))
        with ServerProcess(nats_url=nats.url, options=configure(conf, names), monitoring=True) as server:
            for name in names:
                app.settled(name, 0 if name == "unused" else 2)
            app.publish("barrier", "1")
            server.kill()
            for name in names[:-1]:
                app.write(name, "3")
                app.api(f"STREAM.DELETE.{name}")
            app.create("shorter", "a")
            app.create("continued", "a", "b", "c", max_msgs=1)
            app.create("emptied", "a", "b")
            app.create("unused")
            for name in ("emptied", "kept"):
                app.api(f"STREAM.PURGE.{name}")
            app.api("STREAM.UPDATE.kept", name="kept", subjects=["kept"], description="edited")
            nats.stop()
            nats.start()
            app.write("kept", "3")
            server.start()
            server.wait_for_log('channel "shorter" lacks any messages that the deleted stream had after its sequence 2')
            wait_for_problems(server, *names[:-1])
            for _ in range(2):
                assert app.copied("shorter", 1) == (["1", "2", "a"], [])
                assert app.copied("continued", 3) == (["1", "2", "c"], [[1, 2]])
                assert app.copied("emptied", 2) == (["1", "2"], [[1, 2]])
                assert app.copied("kept", 3) == (["1", "2", "3"], [])
                rows = [app.statuses()[name] for name in names]
                assert [row.get("lost", 0) for row in rows] == [1, 3, 3, 1, 0]
                assert [row.get("recreated_after") for row in rows] == [[2], [2], [2], [0], None]
                server.restart()

            warning = 'stream "shorter" was recreated, so any messages after its former sequence 2 were not copied'
            assert warning in app.admin("jetstream", "status").err
            configure(conf, [], jetstream='mirror: ["shorter"]')
            server.restart()
            app.settled("shorter", 1)
            assert warning in app.admin("jetstream", "verify", "shorter").err
