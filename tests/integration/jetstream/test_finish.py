"""`stan-admin jetstream finish` gives the streams limits of their own, without removing what is still needed."""

from pathlib import Path

import pytest

from tests.support.clients.jetstream import Application, configure, jetstream_in, payloads
from tests.support.clients.moved_queues import create_durables, work
from tests.support.clients.publisher_moves import mirror, move, refusal, update
from tests.support.servers.server_process import ServerProcess

MB = 1024 * 1024


def finish(app: Application, *words: str, status: int = 0) -> str:
    done = app.admin("jetstream", "finish", "--yes", *words)
    assert done.status == status, done
    return done.out + done.err


def config_of(app: Application, stream: str) -> dict:
    return app.api(f"STREAM.INFO.{stream}")["config"]


def add_consumer(app: Application, stream: str) -> None:
    config = {"durable_name": "app", "ack_policy": "explicit"}
    app.api(f"CONSUMER.CREATE.{stream}.app", stream_name=stream, config=config)


@pytest.mark.spec("O1641", "O1642", "O1643")
def test_streams_get_the_limits_that_jetstream_can_reserve(tmp_path: Path) -> None:
    limits = "store_limits { max_bytes: 150MB, channels { small { max_bytes: 1MB } } }"
    options = configure(tmp_path / "stan.conf", ["own"], jetstream='mirror: [">"]', streaming=limits)
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=options):
        app, names = Application(nats.url), ("a", "b", "small")
        app.create("own", "1")
        for name in names:
            mirror(app, name)
        assert "no stream was changed" in finish(app, status=1)

        move(app, *names)
        assert "stan-admin jetstream finish" in app.admin("jetstream", "progress").out
        update(app, "a", allow_rollup_hdrs=True)
        assert "allow_rollup_hdrs" in finish(app, status=1)
        update(app, "a", allow_rollup_hdrs=False)
        assert "cannot check whether JetStream can reserve" in finish(app, "--dry-run")  # NATS is external
        assert config_of(app, "small")["max_bytes"] == -1

        assert "lower --max-bytes" in finish(app, status=1)  # JetStream has 200 MB
        assert "will get no response" in finish(app, "--max-bytes", "90MB")
        assert "3 already handed over, 1 skipped" in finish(app)
        assert [config_of(app, name)["max_bytes"] for name in (*names, "own")] == [90 * MB, 90 * MB, MB, -1]

        add_consumer(app, "a")
        app.write("a", "x" * 1000, "y" * 1000)
        assert 'consumer "app" has not acknowledged' in finish(app, "--max-bytes=1500", "--accept-loss", status=1)
        assert len(payloads(app, "a").split()) == 4
        work(app, "a", "app", 3)
        finish(app, "--max-bytes", "1500")
        assert payloads(app, "a") == "y" * 1000

        move(app, "b", "--back")
        assert app.publish("b", "3") == ""
        assert "max_bytes is 1500" in app.settled("b", 3)["warning"]


@pytest.mark.spec("O660", "O1642")
@pytest.mark.parametrize(
    "nats_settings",
    [
        pytest.param("jetstream { max_file_store: 25MB }", id="server"),
        pytest.param(
            "accounts { A { jetstream { max_file: 25MB }, users: [{user: a, password: a}] } }\nno_auth_user: a",
            id="account",
        ),
    ],
)
def test_dry_run_refuses_the_streams_that_jetstream_cannot_reserve(tmp_path: Path, nats_settings: str) -> None:
    path = tmp_path / "stan.conf"
    options = configure(path, [], jetstream='mirror: [">"]', streaming="store_limits { max_bytes: 10MB }")
    path.write_text(f"{path.read_text()}\n{nats_settings}")
    with ServerProcess(store="FILE", options=options) as server:
        app, names = Application(server.url), ("a", "b", "c")
        for name in names:
            mirror(app, name)
        move(app, *names)

        predicted = finish(app, "--dry-run", status=1)
        assert "2 would be handed over, 1 refused" in predicted
        assert ("cannot check" in predicted) == ("accounts" in nats_settings)
        assert "2 handed over, 1 refused" in finish(app, status=1)

        # The last stream fits only after the others have shrunk.
        finish(app, "--max-bytes", "9MB", "--dry-run", status=1)
        assert "3 would be handed over" in finish(app, "--max-bytes", "8MB", "--dry-run")
        assert "3 handed over" in finish(app, "--max-bytes", "8MB")


@pytest.mark.spec("O1643", "O1644")
def test_work_queue_keeps_its_unfinished_jobs_and_its_backpressure(tmp_path: Path) -> None:
    limits = "store_limits { max_msgs: 5, max_bytes: 1MB, remove_acked: true, refuse_when_full: true }"
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: [">"]', streaming=limits)
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=options) as server:
        app = Application(nats.url)
        create_durables(app, "jobs", "d")
        mirror(app, "jobs")
        mirror(app, "unstaffed")
        assert app.admin("jetstream", "move-durable", "jobs", "d", "--yes").status == 0
        move(app, "jobs", "unstaffed")
        work(app, "jobs", "d", 1)

        assert "would drop unfinished jobs" in finish(app, status=1)
        assert (payloads(app, "jobs"), payloads(app, "unstaffed")) == ("2", "1 2")
        add_consumer(app, "unstaffed")
        finish(app)

        app.write("jobs", "3", "4", "5", "6")
        work(app, "jobs", "d", 5)
        server.restart()
        app.write("jobs", "7")
        done = app.admin("jetstream", "progress")
        assert (done.status, "warning" in done.out + done.err) == (0, False), done
        config = config_of(app, "jobs")
        assert [config[key] for key in ("retention", "discard", "max_msgs", "max_bytes")] == ["interest", "new", 5, MB]

        assert "--retention limits" in refusal(app, "jobs", "--back")
        assert "--retention limits" in app.admin("jetstream", "move-durable", "jobs", "d", "--back", "--yes").err
        update(app, "jobs", retention="limits")
        assert app.copied("jobs", 7)[0][-1] == "7"
        move(app, "jobs", "--back")


@pytest.mark.spec("O1602", "O1642")
def test_mirror_of_dead_letters_leaves_a_finished_stream_without_batches(tmp_path: Path) -> None:
    """Such a stream would drop a failed message that an application parks there with its headers."""
    limits = 'store_limits { max_bytes: 1MB, channels { jobs { max_deliveries: 1, dead_letters: "dead" } } }'
    options = configure(tmp_path / "stan.conf", [], jetstream='mirror: [">"]', streaming=limits)
    with jetstream_in(tmp_path) as nats, ServerProcess(nats_url=nats.url, options=options) as server:
        app = Application(nats.url)
        mirror(app, "dead")
        assert config_of(app, "dead")["allow_atomic"]

        finish(app)
        server.restart()
        assert app.publish("dead", "3") == ""
        app.settled("dead", 3)
        assert not config_of(app, "dead").get("allow_atomic")
