"""Runs this release's `-t` beside a server of the last release, as the upgrade guide says."""

from pathlib import Path

import pytest

from server.cli.changed_defaults import LABEL
from server.storage.streams.layout import ACCOUNTS_FILE
from tests.support.clients.jetstream import Application
from tests.support.servers.releases import Release, former
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.warm_python import run

__all__ = ["former"]


@pytest.mark.spec("O1540")
def test_changed_defaults_are_reported_while_the_old_server_runs(former: Release, tmp_path: Path) -> None:
    config = tmp_path / "stan.conf"
    text = 'streaming { allow_data_requests: true, jetstream { mirror: [orders], prefix: "" } }\n'
    config.write_text(text)
    server = ServerProcess(options=("-c", str(config)))
    server.fork_host = former.host

    def check() -> tuple[int, list[str]]:
        done = run("server", [*server.arguments(), *server.options, "-t"])
        assert list(server.directory.rglob(ACCOUNTS_FILE)) == [], "only a start may record the accounts"
        return done.returncode, done.stderr.splitlines()

    with server:
        app = Application(server.url)
        assert app.publish("orders", "first") == ""
        app.settled("orders", 1)
        assert check() == (0, ["nats-streaming-server: configuration is valid"])

        app.api("CONSUMER.CREATE.orders.worker", stream_name="orders", config={"durable_name": "worker"})
        status, (warning, _) = check()
        assert status == 0
        assert f"{LABEL}: stan-admin backup exits with 1" in warning

        for changed, error in (
            (text + "accounts { SHOP { jetstream: enabled } }", 'has streams (1) of the account "$G"'),
            ("streaming { tls { server_name: nats } }", "tls.server_name requires TLS"),
        ):
            config.write_text(changed)
            status, lines = check()
            assert status == 1
            assert error in lines[-1]

        assert app.publish("orders", "second") == ""
        app.settled("orders", 2)
