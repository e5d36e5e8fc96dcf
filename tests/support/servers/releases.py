"""Lists the earlier releases, and runs the last one from the Git history."""

import io
import os
import subprocess
import sys
import tarfile
from dataclasses import dataclass

import pytest

from server.version import COMMIT_VARIABLE
from tests.support.commands.admin_process import Done, in_process
from tests.support.servers.server_process import REPOSITORY, ServerProcess
from tests.support.servers.three_nodes import ClusterNode
from tests.support.servers.warm_python import Host, host_for

OLDER = (
    "5f9db2a",
    "1a748bf",
    "e85ccaf",
    "9ceb8ae",
    "021a09f",
    "b5e0044",
    "8c19e3f",
    "fd849eb",
    "92c9f53",
    "a3dec12",
    "41da12d",
    "37aae69",
    "3ce1770",
    "be0a78b",
    "0f7c708",
    "6463e47",
    "0835e70",
)
NEWEST = "8335c7d"
"""The last release. Its data, and that of each one in `OLDER`, is in tests/releases."""

NEWEST_VERSION = "0.17.0"
NEWEST_LEVEL = 7
"""The version and the feature level that the nodes of the last release announce."""


@dataclass(frozen=True, slots=True)
class Release:
    """The commit that a node of one release logs, and the fork server that starts it."""

    commit: str
    host: Host | None = None


@pytest.fixture(scope="module")
def former(tmp_path_factory: pytest.TempPathFactory) -> Release:
    """Provide the last release from the Git history of this checkout."""
    command = ["git", "archive", NEWEST, "server", "raft", "store", "stan_common"]
    done = subprocess.run(command, cwd=REPOSITORY, capture_output=True, check=False)
    if done.returncode:
        pytest.skip(f"{' '.join(command)}: {done.stderr.decode()}")
    folder = tmp_path_factory.mktemp(NEWEST)
    with tarfile.open(fileobj=io.BytesIO(done.stdout)) as archive:
        archive.extractall(folder)
    variables = {"PYTHONPATH": f"{folder}:{REPOSITORY}", "PYTHONSAFEPATH": "1", COMMIT_VARIABLE: NEWEST}
    return Release(NEWEST, host_for("tests.support.servers.warm_release", **variables))


def admin_of(release: Release, *words: str) -> Done:
    """Run the `stan-admin` of an earlier release."""
    assert release.host is not None
    command = (sys.executable, "-P", "-m", "server.admin", *words)
    environment = {**os.environ, **release.host.variables}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)
    return Done(done.returncode, done.stdout, done.stderr)


def assert_refuses_store(release: Release, server: ServerProcess) -> None:
    """Restart a server with `release`, which must exit because the store has used a newer feature level.

    The level must have reached the store's file, so the server is shut down and not killed.
    """
    server.stop()
    file = server.directory / "store/data.mdb"
    before = file.read_bytes()

    server.fork_host = release.host
    server.spawn()
    server.wait_for_log("Failed to start: the feature set of store")
    assert server.wait_end() == 1
    assert file.read_bytes() == before


def levels(node: ClusterNode) -> tuple[int | None, int | None]:
    """Return the feature level in effect and the one that was used, as `stan-admin status` shows them."""
    (status,) = in_process("status", "--json", "--monitor", node.monitoring_url).document
    return status["feature_level"], status["feature_level_used"]
