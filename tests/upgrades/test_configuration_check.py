"""Runs this release's `-t` beside a server of the last release, as the upgrade guide says."""

from pathlib import Path

import pytest

from server.config.embedded.nats_jetstream import SYNC_COST
from tests.support.clients.jetstream import Application
from tests.support.servers.releases import Release, former
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.warm_python import run

__all__ = ["former"]


@pytest.mark.spec("O1540")
def test_configuration_is_checked_while_the_old_server_runs(former: Release, tmp_path: Path) -> None:
    config = tmp_path / "stan.conf"
    text = 'streaming { allow_data_requests: true, jetstream { mirror: [orders], prefix: "" } }\n'
    config.write_text(text)
    server = ServerProcess(options=("-c", str(config)))
    server.fork_host = former.host

    def check() -> tuple[int, list[str]]:
        done = run("server", [*server.arguments(), *server.options, "-t"])
        return done.returncode, done.stderr.splitlines()

    with server:
        app = Application(server.url)
        assert app.publish("orders", "first") == ""
        app.settled("orders", 1)
        status, lines = check()
        assert status == 0
        assert lines == [f"nats-streaming-server: note: {SYNC_COST}", "nats-streaming-server: configuration is valid"]

        config.write_text(text + "accounts { SHOP { jetstream: enabled } }")
        status, lines = check()
        assert status == 1
        assert 'has streams (1) of the account "$G"' in lines[-1]

        assert app.publish("orders", "second") == ""
        app.settled("orders", 2)
