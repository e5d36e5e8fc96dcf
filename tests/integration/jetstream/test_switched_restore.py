"""A channel whose publishers have moved, after a restore that lacks its stream."""

from pathlib import Path

import pytest

from server.protocol.responses import PUBLISHERS_MOVED
from tests.support.clients.jetstream import Application, payloads
from tests.support.commands.admin_process import in_process
from tests.support.servers.server_process import ServerProcess


@pytest.mark.spec("O1371", "O1373")
def test_restored_channel_needs_jetstream_and_refuses_publishes_until_it_is_forced_back(tmp_path: Path) -> None:
    (tmp_path / "stan.conf").write_text('streaming { allow_data_requests: true, jetstream { mirror: ["orders"] } }')
    options = ("-c", str(tmp_path / "stan.conf"))
    with ServerProcess(directory=tmp_path / "data", options=options) as server:
        app = Application(server.url)
        assert app.publish("orders", "tea") == ""
        done = app.admin("jetstream", "move-publishers", "orders", "--yes")
        assert done.status == 0, done
        app.write("orders", "milk")
        app.settled("orders", 2)

    # The backup is written, but fails, because no mirror would refill the stream.
    backup = in_process("backup", str(tmp_path / "backup"), "--dir", str(tmp_path / "data"))
    assert (backup.status, "--without-streams" in backup.err) == (1, True), backup
    assert in_process("restore", str(tmp_path / "backup"), "--dir", str(tmp_path / "restored")).status == 0

    unconfigured = ServerProcess(directory=tmp_path / "restored")
    unconfigured.spawn()
    try:
        assert unconfigured.wait_end() == 1
    finally:
        unconfigured.remove()
    assert 'the publishers of channel "orders" have moved to JetStream' in unconfigured.lines[-1]

    with ServerProcess(directory=tmp_path / "restored", options=options) as server:
        app = Application(server.url)
        assert app.publish("orders", "refused") == PUBLISHERS_MOVED
        assert "--force" in app.admin("jetstream", "move-publishers", "orders", "--back", "--yes").out
        done = app.admin("jetstream", "move-publishers", "orders", "--back", "--force", "--yes")
        assert done.status == 0, done

        assert app.publish("orders", "cake") == ""
        app.settled("orders", 3)
        assert payloads(app, "orders") == "tea milk cake"
