"""The procedures of docs/operate/kubernetes.md for upgrades and larger volumes work on a real control plane."""

import json
import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import pytest

from tests.deploy.control_plane import PROGRAMS, ControlPlane
from tests.support.pages import wait_page
from tests.support.ports import HOST, free_port
from tests.support.processes import LoggedProcess, wait_until
from tests.support.server_process import REPOSITORY, ServerProcess

pytestmark = pytest.mark.skipif(
    not all(map(shutil.which, PROGRAMS)), reason="needs Kubernetes: run tools/check --all containers --install"
)

SCRIPT: Final = "deploy/k8s/upgrade.sh"
PODS: Final = ("stan-0", "stan-1", "stan-2")
HELM_INSTALL: Final = "helm install stan deploy/helm/stan --create-namespace --set stan.replicas=3"
HELM_UPGRADE: Final = "helm upgrade stan deploy/helm/stan --reuse-values"


class Installation:
    """Three pods that `command` installs in a namespace. They are ready at first, and their replacements are not."""

    def __init__(self, plane: ControlPlane, namespace: str, command: str = HELM_INSTALL) -> None:
        self._plane, self._namespace = plane, namespace
        self._pods = f"/api/v1/namespaces/{namespace}/pods"
        self.statefulset = f"/apis/apps/v1/namespaces/{namespace}/statefulsets/stan"
        plane.run(f"{command} -n {namespace}")
        wait_until(lambda: len(self._uids()) == len(PODS), "all pods are created before any is ready")
        self._first_uids = self._uids()
        self.set_ready(*PODS)

    def _uids(self) -> dict[str, str]:
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in self._plane.request(self._pods)["items"]}

    def replaced(self) -> set[str]:
        return {name for name, uid in self._uids().items() if uid != self._first_uids[name]}

    def wait_replaced(self, *pods: str) -> None:
        wait_until(lambda: self.replaced() == set(pods), f"exactly {pods} are replaced")

    def set_ready(self, *pods: str, is_ready: bool = True) -> None:
        """Report the pods' readiness as a kubelet does, but backdated so that minReadySeconds has passed."""
        condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": "2020-01-01T00:00:00Z"}
        for pod in pods:
            self._plane.request(
                f"{self._pods}/{pod}/status", {"status": {"phase": "Running", "conditions": [condition]}}
            )

    def strategy(self) -> str:
        return str(self._plane.request(self.statefulset)["spec"]["updateStrategy"]["type"])

    @contextmanager
    def upgrading(self, command: str) -> Iterator[LoggedProcess]:
        """Run the upgrade script in the background."""
        script = LoggedProcess(SCRIPT)
        script.execute(
            [SCRIPT, self._namespace, "stan", "--", *command.split(), "-n", self._namespace],
            environment=self._plane.environment | {"UPGRADE_POLL_S": "0.1"},
            directory=REPOSITORY,
        )
        try:
            yield script
        finally:
            script.kill()
            print(script.log)


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    plane = ControlPlane(tmp_path_factory.mktemp("kubernetes"))
    with plane.running():
        yield plane


def test_rolling_update_of_kubernetes_stops_a_ready_pod_while_another_is_not_ready(plane: ControlPlane) -> None:
    """This is why the script exists. It is obsolete once no supported version of Kubernetes behaves like this."""
    pods = Installation(plane, "plain")
    pods.set_ready("stan-0", is_ready=False)
    plane.run(f"{HELM_UPGRADE} -n plain --set image.tag=new")
    pods.wait_replaced("stan-2")


def test_upgrade_replaces_a_broken_pod_first_and_pauses_whenever_a_pod_is_not_ready(plane: ControlPlane) -> None:
    pods = Installation(plane, "broken")
    pods.set_ready("stan-0", is_ready=False)
    with pods.upgrading(f"{HELM_UPGRADE} --set image.tag=new") as script:
        script.wait_for_log("2 of 3 pods")
        pods.wait_replaced("stan-0")
        pods.set_ready("stan-0")
        pods.wait_replaced("stan-0", "stan-2")

        pods.set_ready("stan-0", is_ready=False)
        script.wait_for_log("1 of 3 pods")
        mark = script.mark()
        pods.set_ready("stan-2")
        script.wait_for_log("2 of 3 pods", since=mark)
        assert pods.replaced() == {"stan-0", "stan-2"}

        pods.set_ready("stan-0")
        pods.wait_replaced(*PODS)
        pods.set_ready("stan-1")
        assert script.wait_end() == 0
    assert pods.strategy() == "RollingUpdate"


def test_upgrade_replaces_the_leader_last(plane: ControlPlane, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """There is no kubelet, so a wrapper runs the script's query for stan-2 against a local leader."""
    pods, port, wrapper = Installation(plane, "leader"), free_port(), tmp_path / "kubectl"
    wrapper.write_text(f"""#!/bin/sh
        [ "$3 $4" = "exec stan-2" ] || exec {shutil.which("kubectl")} "$@"
        for program; do :; done
        printf %s "$program" | sed s/8222/{port}/ | {sys.executable} -I -S
    """)
    wrapper.chmod(0o755)
    monkeypatch.setitem(plane.environment, "PATH", f"{tmp_path}:{plane.environment['PATH']}")
    options = ["-m", str(port), "-clustered", "-cluster_bootstrap", "-cluster_log_path", str(tmp_path / "log")]
    with ServerProcess(directory=tmp_path / "data", options=options):
        wait_page(f"http://{HOST}:{port}/streaming/serverz", lambda server: server.get("role") == "Leader")
        with pods.upgrading(f"{HELM_UPGRADE} --set image.tag=new") as script:
            order = ("stan-1", "stan-0", "stan-2")
            for count, pod in enumerate(order, 1):
                pods.wait_replaced(*order[:count])
                pods.set_ready(pod)
            assert script.wait_end() == 0
    assert "Cannot tell whether stan-1 is the leader" in script.log


def test_upgrade_without_a_quorum_waits_for_the_operator_and_resumes_after_an_interruption(plane: ControlPlane) -> None:
    pods = Installation(plane, "nats-streaming", "kubectl apply -k deploy/k8s/overlays/three-nodes")
    pods.set_ready("stan-0", "stan-1", is_ready=False)
    command = "kubectl apply -k deploy/k8s/overlays/tls"
    with pods.upgrading(command) as script:
        script.wait_for_log("disruption budget")
        assert script.stop() == 1
        assert "run this script again" in script.log
    plane.run(f"{SCRIPT} nats-streaming stan -- false", status=1)
    assert (pods.replaced(), pods.strategy()) == (set(), "OnDelete")

    with pods.upgrading(command) as script:
        plane.run("kubectl -n nats-streaming delete pod stan-0 stan-1 --wait=false")
        pods.wait_replaced("stan-0", "stan-1")
        pods.set_ready("stan-0", "stan-1")
        pods.wait_replaced(*PODS)
        pods.set_ready("stan-2")
        assert script.wait_end() == 0


@pytest.mark.parametrize(
    ("arguments", "status", "expected"),
    [("", 2, "usage"), ("default stan --", 2, "usage"), ("default typo -- echo applied", 1, '"typo" not found')],
)
def test_wrong_arguments_apply_nothing(plane: ControlPlane, arguments: str, status: int, expected: str) -> None:
    output = plane.run(f"{SCRIPT} {arguments}", status=status)
    assert expected in output
    assert "applied" not in output


def test_documented_commands_enlarge_the_volumes_without_restarting_a_pod(plane: ControlPlane) -> None:
    page = (REPOSITORY / "docs/operate/kubernetes.md").read_text().replace("-n nats-streaming", "-n larger")
    enlarge, recreate, *_ = re.findall(r"```sh\n(.*?)```", page.partition("## Enlarge the volumes")[2], re.DOTALL)
    storage_class = {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": "expandable"},
        "provisioner": "test",
        "allowVolumeExpansion": True,
    }
    plane.run(f"echo '{json.dumps(storage_class)}' | kubectl create -f -")
    pods = Installation(plane, "larger", f"{HELM_INSTALL} --set store.volume.storageClass=expandable")
    claims = [f"/api/v1/namespaces/larger/persistentvolumeclaims/data-{pod}" for pod in PODS]
    for claim in claims:
        plane.request(f"{claim}/status", {"status": {"phase": "Bound"}})

    plane.run(enlarge)
    too_early = f"{SCRIPT} larger stan -- {HELM_UPGRADE} -n larger --set store.volume.storageSize=50Gi"
    assert "updates to statefulset spec" in plane.run(too_early, status=1)
    assert pods.strategy() == "RollingUpdate"
    plane.run(recreate)

    wait_until(lambda: plane.request(pods.statefulset)["status"].get("updatedReplicas") == 3, "the pods are adopted")
    assert pods.replaced() == set()
    sized = [*map(plane.request, claims), *plane.request(pods.statefulset)["spec"]["volumeClaimTemplates"]]
    assert {one["spec"]["resources"]["requests"]["storage"] for one in sized} == {"50Gi"}
