"""Pods that run as processes, with exactly the manifests' configuration and arguments, start and keep serving.

tests/containers/test_kubernetes.py runs the clusters with a file store on real Kubernetes.
"""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

import psycopg
import pytest

from tests.deploy.chart import render
from tests.deploy.pods import Manifest, certificate, pod_names, prepare
from tests.deploy.running_pods import RunningPods
from tests.support.checkers.history import check
from tests.support.cluster import capabilities
from tests.support.cluster.capabilities import Capability
from tests.support.cluster.node import SIGTERM_STATUS
from tests.support.cluster.steady_load import CHANNEL, SteadyLoad
from tests.support.stores import databases

pytestmark = [
    pytest.mark.skipif(
        Capability.NAMESPACES in capabilities.missing(), reason=capabilities.missing().get(Capability.NAMESPACES, "")
    ),
    pytest.mark.timeout(400),  # up to ten starts of a server, on a machine that may be busy
]

NAMES: Final = ("stan-0", "stan-1", "stan-2")
SERVED: Final = 100
"""The minimum number of messages that must be acknowledged before and after the restarts."""

TIMEOUT_S: Final = 60.0


def with_databases(*names: str) -> str:
    """Create the databases, and return a data source without a database name.

    It uses a Unix socket, because pods cannot reach the host.
    """
    server = databases.shared_server("postgres")
    with psycopg.connect(server.created(), autocommit=True) as connection:
        for name in names:
            connection.execute(f'CREATE DATABASE "{name}" TEMPLATE tables')
    folder = f"/.{server.folder}"  # the dot keeps it from being mapped to the pod's own /tmp
    return f"host={folder} port={server.port} user={databases.USER} password={databases.PASSWORD}"


def group_with_a_database() -> list[Manifest]:
    """O450: render an FT group of two servers that share a database."""
    sql = {"source": with_databases("orders") + " dbname=orders"}
    return render({"stan": {"replicas": 2}, "store": {"type": "sql", "sql": sql, "ft": {"group": "orders"}}})


def cluster_with_databases() -> list[Manifest]:
    """Render a cluster in which each node has its own database."""
    sql = {"source": with_databases(*NAMES) + " dbname=$(POD_NAME)"}
    return render({"stan": {"replicas": 3}, "store": {"type": "sql", "sql": sql}})


@pytest.mark.parametrize("make", [group_with_a_database, cluster_with_databases], ids=["group", "sql"])
def test_rolling_restart_of_the_pods_keeps_all_acked_messages_in_order(
    make: Callable[[], list[Manifest]], tmp_path: Path
) -> None:
    objects = make()
    names = pod_names(objects)
    with RunningPods(names, tmp_path) as pods:
        pods.apply(objects)
        call = pods.clients.call
        load = SteadyLoad(pods.urls, "stan")
        call(load.start(), timeout_s=TIMEOUT_S)
        call(load.wait_acked(SERVED), timeout_s=TIMEOUT_S)
        assert pods.apply(objects) == [SIGTERM_STATUS] * len(names)
        call(load.wait_acked(SERVED), timeout_s=TIMEOUT_S)
        found = call(load.finish(), timeout_s=TIMEOUT_S)
    assert check(load.history, {CHANNEL: found}) == []


@pytest.mark.spec("O38", "O553")
def test_archive_script_receives_encrypted_files_if_the_chart_enables_encryption(tmp_path: Path) -> None:
    """The server passes the messages that `max_msgs` removes to a script from the Helm values."""
    store = {
        "encryption": {"enabled": True, "secret": {"name": "login", "key": "key"}},
        "limits": {"max_msgs": 10},
        "file": {"options": {"slice_max_msgs": 10}},
        "backup": {"enabled": True, "backupScript": '#!/bin/sh\nmv "$2" "$3" /data/stan\n'},
    }
    with RunningPods(NAMES[:1], tmp_path) as pods:
        pods.apply(render({"store": store}), {"login": {"key": b"k3y"}})
        call = pods.clients.call
        load = SteadyLoad(pods.urls, "stan")
        call(load.start(), timeout_s=TIMEOUT_S)
        pods.processes[NAMES[0]].wait_for_log("Output of archive script for orders", timeout_s=TIMEOUT_S)
        call(load.finish(), timeout_s=TIMEOUT_S)
    archived = (tmp_path / NAMES[0] / "data/msgs.1.dat.bak").read_bytes()
    assert (archived.count(CHANNEL.encode()), archived.count(b"publisher-")) == (10, 0)


@pytest.mark.spec("O1118")
def test_advised_commands_need_no_options_in_a_pod_with_tls_and_a_password(tmp_path: Path) -> None:
    nats = {
        "tls": {"secret": {"name": "tls"}, "ca": "ca.crt"},
        "config": {"authorization": {"users": [{"user": "stan", "password": "pa55"}]}},
    }
    objects = render({"nats": nats, "stan": {"auth": {"username": "stan", "password": "pa55"}}})
    (pod,) = prepare(objects, tmp_path, hosts={}, secrets={"tls": certificate("stan-client")})
    with RunningPods([pod.name], tmp_path) as pods:
        pods.start(pod)
        pods.wait_ready(pod)

        def admin(line: str) -> subprocess.CompletedProcess[str]:
            command = [*pods.network.places[pod.name].prefix, sys.executable, "-m", "server.admin", *line.split()]
            return subprocess.run(command, env=pod.environment, capture_output=True, text=True, check=False)

        assert pod.name in admin("cluster peers").stdout
        assert admin("scrub").returncode == 0


@pytest.mark.spec("O1117")
@pytest.mark.full
def test_rolling_updates_add_and_remove_a_route_password(tmp_path: Path) -> None:
    """A restarted pod becomes ready only if it has a route to the pods with the previous configuration."""
    plain = {"stan": {"replicas": 3}}
    protected = plain | {"nats": {"config": {"cluster": {"authorization": {"user": "route", "password": "a/b @c"}}}}}
    with RunningPods(NAMES, tmp_path) as pods:
        pods.apply(render(plain))
        for values in (protected, plain):
            assert pods.apply(render(values)) == [SIGTERM_STATUS] * len(NAMES)
