"""Tests sources, which copy JetStream streams into channels, while NATS fails and the streams change."""

import shutil
from pathlib import Path

import pytest

from tests.support.clients.jetstream import TIMEOUT_S, Application, configure, jetstream_in, trouble
from tests.support.clients.publisher_moves import update
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.network.tcp_line import TcpLine
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess


@pytest.mark.spec("O730", "O731", "O732")
def test_source_behind_a_leaf_node_survives_link_and_hub_failures(tmp_path: Path) -> None:
    """Streams are still copied to channels after the leaf link breaks or JetStream loses data."""
    port, data, saved = free_port(), tmp_path / "hub", tmp_path / "saved"
    hub = NatsProcess(
        configuration=f"""
            jetstream {{ store_dir: "{data}", domain: hub, limits {{ max_request_batch: 2 }} }}
            leafnodes {{ listen: "{HOST}:{port}", compression: off }}"""
    )
    names = ["gap", "reused", "shorter", "recreated", "holes", "large", "queue"]
    options = configure(tmp_path / "stan.conf", names, jetstream="domain: hub")
    with hub, TcpLine(port) as line:
        remotes = f'leafnodes {{ remotes: [{{ url: "nats://{HOST}:{line.entrance}", compression: off }}] }}'
        new = Application(hub.url)
        for name in ("gap", "reused", "shorter", "recreated"):
            new.create(name, "1", "2", "3")
        new.create("holes", "1", "2", "3", "4", "5", storage="file")
        for seq in (1, 3):
            new.api("STREAM.MSG.DELETE.holes", seq=seq)
        new.create("large", "x" * (2**20 - 20), "2", *["y" * 900_000] * 3, "x" * (2**20 - 20))
        new.create("queue", "1", retention="workqueue")
        hub.stop()
        shutil.copytree(data, saved)
        hub.start()
        with NatsProcess(configuration=remotes) as leaf, ServerProcess(nats_url=leaf.url, options=options) as server:
            old = Application(leaf.url)
            assert old.copied("holes", 5) == (["2", "4", "5"], [])
            assert old.copied("large", 6) == (["2", *["y" * 900_000] * 3], [[1, 1], [6, 6]])
            server.wait_for_log('the stream has the retention policy "workqueue"')
            old.settled("gap", 3)
            line.lose()
            new.write("gap", "in transit")
            line.cut()
            new.write("gap", "5")
            assert old.copied("gap", 5) == (["1", "2", "3", "in transit", "5"], [])
            for name in ("reused", "shorter"):
                new.write(name, "4", "5")
                old.settled(name, 5)
            old.settled("recreated", 3)

            hub.stop()
            wait_until(lambda: old.statuses().get("shorter", {}).get("trouble"), "trouble", timeout_s=TIMEOUT_S)
            shutil.rmtree(data)
            shutil.copytree(saved, data)
            with NatsProcess(configuration=f'jetstream {{ store_dir: "{data}" }}') as unlinked:
                alone = Application(unlinked.url)
                alone.write("reused", "new 4", "new 5", "new 6")
                alone.api("STREAM.DELETE.recreated")
                alone.create("recreated", "new 1", "new 2", "new 3", "new 4", max_msgs=3)
                alone.write("holes", "6", "7", "8")
                for seq in (5, 6, 8):
                    alone.api("STREAM.MSG.DELETE.holes", seq=seq)
            hub.start()
            server.wait_for_log('channel "shorter" was at its sequence 5, and continues with the new messages after 3')
            new.write("shorter", "new 4")
            assert old.copied("shorter", 4) == (["1", "2", "3", "4", "5", "new 4"], [])
            assert old.copied("reused", 6) == (["1", "2", "3", "4", "5", "new 4", "new 5", "new 6"], [])
            assert old.copied("recreated", 4) == (["1", "2", "3", "new 2", "new 3", "new 4"], [[1, 1]])
            assert old.copied("holes", 8) == (["2", "4", "5", "7"], [[6, 6], [8, 8]])
            server.wait_for_log('of stream "holes" that were removed before they could be copied: 6 to 6')


@pytest.mark.spec("O730")
def test_source_copies_a_stream_from_another_nats_account_once_and_in_order(tmp_path: Path) -> None:
    """The JetStream API is imported from that account.

    The connection breaks and the server is killed meanwhile.
    """
    configuration = f"""
        jetstream {{ store_dir: "{tmp_path}/jetstream" }}
        accounts {{
            NEW {{
                jetstream: enabled, users: [{{ user: new, password: n }}]
                exports: [{{ service: "$JS.API.>", response_type: stream }}, {{ service: load }}]
            }}
            STAN {{
                users: [{{ user: stan, password: s }}]
                imports: [
                    {{ service: {{ account: NEW, subject: "$JS.API.>" }}, to: "$JS.hub.API.>" }}
                    {{ service: {{ account: NEW, subject: load }} }}
                ]
            }}
        }}
        no_auth_user: stan"""
    texts = [str(number) for number in range(6000)]
    with NatsProcess(configuration=configuration) as nats, TcpLine(nats.port) as line:
        app = Application(nats.url)
        app.request("$JS.hub.API.STREAM.CREATE.load", b'{"name": "load", "subjects": ["load"]}')
        app.write("load", *texts[:2000])
        jetstream = f'domain: hub, url: "nats://{HOST}:{line.entrance}"'
        options = configure(tmp_path / "stan.conf", ["load"], jetstream=jetstream)
        with ServerProcess(nats_url=nats.url, options=options) as server:
            app.settled("load", 2000)
            line.lose()
            app.write("load", *texts[2000:4000])
            line.cut()
            server.wait_for_log('"_NSS-jetstream" reconnected')
            app.write("load", *texts[4000:])
            server.restart()
            assert app.copied("load", len(texts)) == (texts, [])


@pytest.mark.spec("O730", "O733", "O734", "O735")
def test_source_keeps_its_position_across_restarts(tmp_path: Path) -> None:
    """Copying from a stream to a channel resumes after the last copied message.

    This holds if the channel's messages have expired, if an earlier release stored the position, and if the channel was
    mirrored to the stream before.
    """
    conf, limits = tmp_path / "stan.conf", 'store_limits { channels { quiet { max_age: "1s", max_inactivity: "1s" } } }'
    with NatsProcess(configuration=f'jetstream {{ store_dir: "{tmp_path}/jetstream" }}') as nats:
        app = Application(nats.url)
        for name in ("released", "quiet", "first"):
            app.create(name, "1", "2", "3")
        app.create("second", "a", "b")
        options = configure(conf, ["quiet", "changed=first"], jetstream='mirror: ["bills", "gone"]', streaming=limits)
        with ServerProcess(nats_url=nats.url, options=options) as server:
            app.publish("released", "1", "2")
            app.publish("_STAN.source.released", "2", reply="released 2020-01-01T00:00:00Z")
            app.publish("bills", "earlier channel")
            app.settled("bills", 1)
            assert app.admin("channels", "delete", "bills", "--yes").status == 0
            for name, last in (("bills", 4), ("gone", 3)):
                app.publish(name, "1", "2", "3")
                app.settled(name, last)
            app.settled("changed", 3)
            wait_until(lambda: app.copied("quiet", 3) == ([], []), "expiry", timeout_s=TIMEOUT_S)
            server.kill()

            app.api("STREAM.MSG.DELETE.bills", seq=3)
            app.api("STREAM.PURGE.gone")
            app.write("quiet", "4", "5")
            app.api("STREAM.PURGE.quiet")
            for name in ("bills", "gone"):
                app.write(name, "new")
            sources = ["released", "quiet", "changed=second", "bills", "gone", "other=bills"]
            configure(conf, sources, streaming=limits)
            server.start()
            assert app.copied("released", 3) == (["1", "2", "3"], [])
            server.wait_for_log('Channel "_STAN.source.released" has been deleted')
            assert app.copied("quiet", 5) == ([], [[4, 5]])
            assert app.copied("changed", 2) == (["1", "2", "3", "a", "b"], [])
            assert app.copied("bills", 5) == app.copied("gone", 4) == (["1", "2", "3", "new"], [])
            assert app.copied("other", 5) == (["earlier channel", "1", "3", "new"], [])
            assert 'Channel "quiet" has been deleted' not in server.log

            wanted = 'stan: publish refused, the channel is filled only by jetstream source "gone=gone"'
            assert (app.publish("gone", "x"), app.publish("free", "copy")) == (wanted, "")
            assert (
                'holds the position of jetstream source "gone=gone"'
                in app.admin("channels", "delete", "gone", "--yes").err
            )
            assert app.admin("messages", "copy", "free", "gone", "--yes").status == 0
            app.write("gone", "last")
            assert app.copied("gone", 5) == (["1", "2", "3", "new", "copy", "last"], [])

            app.write("first", "4")
            configure(conf, ["changed=first", "blocked=first"], streaming="store_limits { max_channels: 7 }")
            server.restart()
            assert app.copied("changed", 4) == (["1", "2", "3", "a", "b", "4"], [])
            server.wait_for_log('Cannot copy stream "first" to channel "blocked": too many channels')
            blocked = {"lag": 4, "trouble": "too many channels"}.items()
            wait_until(lambda: blocked <= app.statuses().get("blocked", {}).items(), "trouble", timeout_s=TIMEOUT_S)
            assert app.admin("channels", "delete", "gone", "--yes").status == 0
            assert app.copied("blocked", 4) == (["1", "2", "3", "4"], [])


@pytest.mark.spec("O733")
def test_source_resumes_from_a_position_stored_by_an_earlier_release(tmp_path: Path) -> None:
    """Earlier releases stored the last copied stream sequence as a message in the channel `_STAN.source.NAME`.

    Copying must resume correctly even if that message was purged or has a skewed timestamp.
    """
    conf = tmp_path / "stan.conf"
    with NatsProcess(configuration=f'jetstream {{ store_dir: "{tmp_path}/jetstream" }}') as nats:
        app = Application(nats.url)
        with ServerProcess(nats_url=nats.url, options=configure(conf, [])) as server:
            app.create("expired", "1", "2", first_seq=1001)
            for name in ("skewed", "reused", "expired"):
                app.publish(name, "1", "2")
                if name != "expired":
                    app.create(name)
                created = app.api(f"STREAM.INFO.{name}")["created"]
                app.publish(f"_STAN.source.{name}", "2", reply=f"{name} {created}")
                if name == "reused":
                    app.write(name, "new 1", "new 2")
            app.write("skewed", "1", "2", "3")  # later than the position, as if the earlier leader's clock were behind
            app.write("expired", "3")
            assert app.admin("channels", "purge", "_STAN.source.expired", "--yes").status == 0
            limits = 'store_limits { channels { "_STAN.>" { max_age: "1ms", max_inactivity: "1ms" } } }'
            configure(conf, ["skewed", "reused", "expired"], streaming=limits)
            server.restart()
            assert app.copied("skewed", 3) == app.copied("expired", 1003) == (["1", "2", "3"], [])
            assert app.copied("reused", 2) == (["1", "2", "new 1", "new 2"], [])


@pytest.mark.spec("O1510")
def test_stream_that_can_drop_a_refusing_queues_jobs_is_refused_only_at_first(tmp_path: Path) -> None:
    options = configure(tmp_path / "stan.conf", ["jobs"], streaming="store_limits { refuse_when_full: true }")
    with jetstream_in(tmp_path) as nats:
        app = Application(nats.url)
        app.create("jobs", "1", max_msgs=5)
        with ServerProcess(nats_url=nats.url, options=options):
            trouble(app, "jobs", "drops its oldest messages")
            update(app, "jobs", max_msgs=-1)
            assert "warning" not in app.settled("jobs", 1)

            update(app, "jobs", max_msgs=5)
            app.write("jobs", "2")
            assert "drops its oldest messages" in app.settled("jobs", 2)["warning"]
