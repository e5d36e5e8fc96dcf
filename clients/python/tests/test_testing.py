"""Tests `stan.testing` with the real server.

The server's tests/python_client/test_python_client_testing.py runs this file.
"""

import asyncio
import json
import os
import re
import signal
import socket
from urllib.request import ProxyHandler, build_opener

import pytest

import stan
from stan.testing import Server, ServerError


def script(directory, text):
    path = directory / "command"
    path.write_text(text)
    path.chmod(0o755)
    return path


def test_server_keeps_its_ports_and_options_and_reports_a_crash(tmp_path):
    (tmp_path / "stan.conf").write_text(f'log_file: "{tmp_path}/log", streaming {{ store_limits {{ max_msgs: 7 }} }}')
    with Server("-c", tmp_path / "stan.conf", cluster_id="shop") as server:
        with pytest.raises(ServerError, match="requires a stopped server"):
            server.start()
        server.restart()
        with build_opener(ProxyHandler({})).open(f"{server.monitoring_url}/streaming/storez") as reply:
            store = json.load(reply)
        assert (store["cluster_id"], store["type"], store["limits"]["max_msgs"]) == ("shop", "FILE", 7)

        _, pid = map(int, re.findall(r"\[(\d+)\].*Streaming Server is ready", server.log))
        os.kill(pid, signal.SIGKILL)
        os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        with pytest.raises(ServerError, match="exited with status -9"):
            server.stop()
        with pytest.raises(ConnectionRefusedError):
            socket.create_connection(("127.0.0.1", server.port))
        with socket.socket() as other, pytest.raises(OSError, match="in use"):
            other.bind(("127.0.0.1", server.port))
    assert server.log.count("STREAM: Shutting down") == 1


PRODUCTION = """
listen: "127.0.0.2:PORT", https: "127.0.0.2:PORT", prof_port: PORT, client_advertise: "127.0.0.2:PORT"
log_file: "missing/log", log_size_limit: 100, syslog: true, remote_syslog: "tcp://127.0.0.1:PORT"
pid_file: "missing/pid", ports_file_dir: "missing"
cluster { name: east, listen: "127.0.0.1:PORT", routes: ["nats://127.0.0.1:PORT", "nats://127.0.0.2:PORT"] }
gateway { name: east, listen: "127.0.0.1:PORT" }
leafnodes { remotes: [{url: "nats://127.0.0.1:PORT"}] }
jetstream { Store_Dir: "streams" }
streaming {
    log_json: true, store: file, dir: data, file { slice_archive_script: "missing" }, MODE
    jetstream { mirror: [orders], replicas: 3, domain: hub, url: "nats://127.0.0.1:PORT", credentials: "missing" }
}
"""


@pytest.mark.parametrize(
    "mode",
    [
        'cluster { node_id: a, peers: [a, b, c], log_path: raft, secret_file: "missing" }',
        'ft_group: ft, ns: "tls://127.0.0.1:PORT", credentials: "missing", tls { client_ca: "missing" }',
    ],
    ids=["cluster", "ft"],
)
def test_servers_with_a_production_file_share_nothing(tmp_path, monkeypatch, mode):
    async def publish(server):
        async with stan.connect(server.cluster_id, "test", server.url, connect_timeout=60) as client:
            assert not (await client.publish("orders", b"tea")).error

    def count(server):
        with build_opener(ProxyHandler({})).open(f"{server.monitoring_url}/streaming/serverz") as reply:
            return json.load(reply)["total_msgs"]

    monkeypatch.chdir(tmp_path)
    with socket.create_server(("127.0.0.1", 0)) as production:
        text = PRODUCTION.replace("MODE", mode).replace("PORT", str(production.getsockname()[1]))
        (tmp_path / "stan.conf").write_text(text)
        with Server("-c", "stan.conf") as first:
            asyncio.run(publish(first))
            first.restart()
            with Server("-c", "stan.conf") as second:
                assert "JetStream is disabled" not in first.log
                assert "ignores the file's external JetStream" in first.log
                assert (count(first), count(second)) == (1, 0)
                assert [path.name for path in tmp_path.iterdir()] == ["stan.conf"]
        production.setblocking(False)
        with pytest.raises(BlockingIOError):
            production.accept()


def test_failed_start_shows_the_log():
    with pytest.raises(ServerError, match=r"status 1\. Its log:\n.*not defined: -unknown.*$"), Server("--unknown", 3):
        pass


def test_command_that_never_becomes_ready_is_killed(tmp_path):
    server = Server(command=script(tmp_path, "#!/bin/sh\nexec sleep 600"), timeout=0.1)
    with pytest.raises(ServerError, match=r"did not become ready within 0\.1 s"), server:
        pass
    with pytest.raises(ChildProcessError):
        os.waitpid(-1, os.WNOHANG)


def test_unusable_command_is_named(tmp_path):
    with pytest.raises(ServerError, match=r"cannot find .*missing.*STAN_SERVER_COMMAND"):
        Server(command=tmp_path / "missing")
    with pytest.raises(ServerError, match=r"cannot run .*command"), Server(command=script(tmp_path, "#!/missing")):
        pass


@pytest.mark.parametrize("option", ["-p", "--port=4222", "-cid", "--log"])
def test_options_that_would_contradict_the_attributes_are_refused(option):
    with pytest.raises(ValueError, match=f"option {option} is not allowed"):
        Server(option)


@pytest.mark.parametrize(("host", "isolated"), [("127.0.0.1", True), ("127.0.0.2", False)])
def test_a_file_can_name_the_tests_own_hub_and_pid_file(tmp_path, host, isolated):
    with socket.create_server((host, 0)) as hub:
        url = f"nats://{host}:{hub.getsockname()[1]}"
        config = tmp_path / "stan.conf"
        config.write_text(f'pid_file: "{tmp_path}/pid", leafnodes {{ remotes: [{{url: "{url}"}}] }}')
        with Server("-c", config, isolated=isolated):
            assert int((tmp_path / "pid").read_text())
            hub.settimeout(60)
            hub.accept()[0].close()
