"""Configurations that other programs wrote for the original start this server.

They are used verbatim, except for addresses and directories.
"""

import os
import re
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import fetch, page
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.servers.processes import START_TIMEOUT_S
from tests.support.servers.server_process import READY_TEXT, ServerProcess

POLL_S = 0.02
"""The interval in seconds between readiness checks."""

NODES = ("stan-0", "stan-1", "stan-2")


class Pod(ServerProcess):
    """A server with exactly these arguments, and with the environment of a pod."""

    def __init__(self, words: Sequence[str], *, port: int, http: int, **environ: str) -> None:
        super().__init__(store="MEMORY", environment={**os.environ, **environ})
        self.words, self.port, self.monitoring_port = list(words), port, http

    def arguments(self) -> list[str]:
        return self.words

    @property
    def is_ready(self) -> bool:
        """Whether the server reports that it is ready and has a leader. Raises AssertionError if it has exited."""
        assert self.is_running, self.log
        try:
            return fetch(f"{self.monitoring_url}/healthz?kind=ready&leader=1").status == 200
        except OSError:
            return False


@contextmanager
def running(pods: Sequence[Pod]) -> Iterator[None]:
    """Start all pods, and wait until they are ready and one of them serves clients."""
    with ExitStack() as stack:
        for pod in pods:
            stack.callback(pod.remove)
            stack.callback(pod.kill)
            pod.spawn()
        deadline, pause = time.monotonic() + START_TIMEOUT_S, threading.Event()
        while not (all(pod.is_ready for pod in pods) and any(READY_TEXT in pod.log for pod in pods)):
            assert time.monotonic() < deadline, "\n".join(pod.log for pod in pods)
            pause.wait(POLL_S)
        yield


def on_loopback(text: str, folder: Path) -> list[Pod]:
    """Create the pods for this configuration file, with the paths that it names moved into `folder`."""
    ports = {name: (free_port(), free_port(), free_port()) for name in NODES}
    pods = []
    for name, (port, http, route) in ports.items():
        place = folder / name
        place.mkdir()
        (place / "auth.conf").write_text((folder / "auth.conf").read_text())
        found = re.sub(r"nats://(stan-\d)[\w.-]*:6222", lambda match: f"nats://{HOST}:{ports[match[1]][2]}", text)
        for written, local in (
            ("http: 8222", f'http: "{HOST}:{http}"'),
            ("port: 6222", f'listen: "{HOST}:{route}"'),
            ("/data/stan", str(place)),
        ):
            found = found.replace(written, local)
        (place / "stan.conf").write_text(f'listen: "{HOST}:{port}"\n{found}')
        environ = {"POD_NAME": name, "CLUSTER_ADVERTISE": f"{HOST}:{route}"}
        pods.append(Pod(["-sc", str(place / "stan.conf")], port=port, http=http, **environ))
    return pods


EVENT_BUS = """http: 8222
include ./auth.conf
cluster {
  port: 6222
  routes: [nats://stan-0.stan-svc.argo.svc:6222,nats://stan-1.stan-svc.argo.svc:6222,\
nats://stan-2.stan-svc.argo.svc:6222]
  cluster_advertise: $CLUSTER_ADVERTISE
  connect_retries: 10
}
max_payload: 1MB
streaming {
  id: orders
  store: file
  dir: /data/stan/store
  cluster {
\tnode_id: $POD_NAME
\tpeers: ["stan-0","stan-1","stan-2"]
\tlog_path: /data/stan/logs
\traft_heartbeat_timeout: "2s"
\traft_election_timeout: "2s"
\traft_lease_timeout: "1s"
\traft_commit_timeout: "100ms"
  }
  store_limits {
    max_age: 72h
\tmax_msgs: 1000000
\tmax_bytes: 1GB
\tmax_subs: 1000
  }
}"""
"""The configuration that Argo Events generates. The routes include the node's own."""


@pytest.mark.spec("O172", "O207")
@pytest.mark.asyncio
async def test_three_pods_form_a_cluster_from_one_configuration_file_written_for_the_original(tmp_path: Path) -> None:
    """The file takes the node ID from the environment, and may include an empty credentials file."""
    (tmp_path / "auth.conf").write_text("")
    pods = on_loopback(EVENT_BUS, tmp_path)
    with running(pods):
        for pod in pods:
            assert page(f"{pod.monitoring_url}/streaming/serverz")["node_id"] in NODES
            async with await RawClient.connect(pod.url, "me", cluster_id="orders") as client:
                assert (await client.publish("audit.x", b"y")).error == ""


@pytest.mark.spec("O115")
def test_argo_events_configuration_starts_three_pods_with_token_authentication(tmp_path: Path) -> None:
    """The token is in an included file, and the nodes also use it for their own NATS connections."""
    (tmp_path / "auth.conf").write_text('authorization {\n  token: "abcd1234"\n}')
    pods = on_loopback(EVENT_BUS, tmp_path)
    with running(pods):
        assert page(f"{pods[0].monitoring_url}/varz")["auth_required"]


@pytest.mark.spec("O41", "O42")
@pytest.mark.asyncio
async def test_command_lines_of_the_nats_streaming_kubernetes_operator_form_a_cluster(tmp_path: Path) -> None:
    """The first pod bootstraps the cluster, and the others join without a list of peers.

    The node IDs keep their quotation marks, because no shell removes them.
    """
    with NatsProcess() as nats:
        pods = []
        for number in (1, 2, 3):
            name, http = f"example-stan-{number}", free_port()
            words = ["-cluster_id", "example-stan", "-nats_server", nats.url, "-store", "file"]
            words += [f'--cluster_node_id="{name}"', "-clustered", "-dir", f"{tmp_path}/{name}"]
            words += ["--cluster_log_path", f"{tmp_path}/raft/{name}", *(["-cluster_bootstrap"] if number == 1 else [])]
            pods.append(Pod([*words, "-a", HOST, "-m", str(http)], port=nats.port, http=http))
            pods[-1].nats_url = nats.url
        with running(pods):
            found = [page(f"{pod.monitoring_url}/streaming/serverz")["node_id"] for pod in pods]
            assert found == ['"example-stan-1"', '"example-stan-2"', '"example-stan-3"']
            async with await RawClient.connect(nats.url, "me", cluster_id="example-stan") as client:
                assert (await client.publish("foo", b"x")).error == ""
