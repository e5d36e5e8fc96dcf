"""The manual's procedures for upgrades and larger volumes work on a real control plane."""

import json
import re
import shutil
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Final

import pytest

from tests.deploy.control_plane import PROGRAMS, ControlPlane
from tests.support.monitoring.pages import wait_page
from tests.support.network.ports import HOST, free_port
from tests.support.servers.processes import LoggedProcess, wait_until
from tests.support.servers.server_process import REPOSITORY, ServerProcess

pytestmark = pytest.mark.skipif(
    not all(map(shutil.which, PROGRAMS)), reason="needs Kubernetes: run tools/check --all containers --install"
)

SCRIPT: Final = "deploy/k8s/upgrade.sh"
PODS: Final = ("stan-0", "stan-1", "stan-2")
HELM_INSTALL: Final = "helm install stan deploy/helm/stan --create-namespace --set stan.replicas=3"
HELM_UPGRADE: Final = "helm upgrade stan deploy/helm/stan --reuse-values"
MANUAL: Final = REPOSITORY / "docs/reference/kubernetes.md"

ON_DELETE: Final = {"type": "OnDelete"}

SCRIPT_DEADLINE_S: Final = 120
"""Only ends a hang. The script runs Helm and many kubectl commands, which take half a minute on an overloaded CPU."""


def rolling_update(partition: int = 0) -> dict[str, object]:
    return {"type": "RollingUpdate", "rollingUpdate": {"partition": partition}}


def examples(heading: str, namespace: str) -> list[str]:
    """Return the code blocks in a section of the manual, adapted to `namespace`."""
    section = MANUAL.read_text().partition(f"## {heading}\n")[2].partition("\n## ")[0]
    return re.findall(r"```\w+\n(.*?)```", section.replace("-n nats-streaming", f"-n {namespace}"), re.DOTALL)


def set_ready(plane: ControlPlane, namespace: str, pod: str, *, is_ready: bool = True) -> None:
    """Report the pod's readiness as a kubelet does, but backdated so that minReadySeconds has passed."""
    condition = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": "2020-01-01T00:00:00Z"}
    status = {"status": {"phase": "Running", "conditions": [condition]}}
    plane.request(f"/api/v1/namespaces/{namespace}/pods/{pod}/status", status)
    # Without a kubelet, an evicted pod can be recreated before the disruption controller has seen its deletion.
    # The controller would then count the new pod as disrupted for two minutes.
    budget = f"/apis/policy/v1/namespaces/{namespace}/poddisruptionbudgets/stan/status"
    plane.request(budget, {"status": {"disruptedPods": {pod: None}}})


@contextmanager
def upgrading(plane: ControlPlane, namespace: str, command: str) -> Iterator[LoggedProcess]:
    """Run the upgrade script in the background."""
    script = LoggedProcess(SCRIPT)
    script.execute(
        [SCRIPT, namespace, "stan", "--", *command.split(), "-n", namespace],
        environment=plane.environment | {"UPGRADE_POLL_S": "0.1"},
        directory=REPOSITORY,
    )
    try:
        yield script
    finally:
        script.kill()
        print(script.log)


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
        """Wait until exactly these pods have been replaced. The deadline only ends a hang.

        The script deletes the first pod only after its Helm command and its kubectl checks, which on an overloaded CPU
        have taken longer than the default of 30 s. This wait therefore has the deadline of the whole script.
        """
        wait_until(lambda: self.replaced() == set(pods), f"exactly {pods} are replaced", timeout_s=SCRIPT_DEADLINE_S)

    def set_ready(self, *pods: str, is_ready: bool = True) -> None:
        for pod in pods:
            set_ready(self._plane, self._namespace, pod, is_ready=is_ready)

    def strategy(self) -> object:
        return self._plane.request(self.statefulset)["spec"]["updateStrategy"]

    def upgrade(self, command: str, *order: str) -> str:
        """Run the upgrade script, check that it replaces exactly these pods in this order, and return its output."""
        self._first_uids = self._uids()
        with self.upgrading(command) as script:
            for count, pod in enumerate(order, 1):
                self.wait_replaced(*order[:count])
                self.set_ready(pod)
            assert script.wait_end(SCRIPT_DEADLINE_S) == 0
        assert self.replaced() == set(order)
        return script.log

    def upgrading(self, command: str) -> AbstractContextManager[LoggedProcess]:
        return upgrading(self._plane, self._namespace, command)


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    plane = ControlPlane(tmp_path_factory.mktemp("kubernetes"))
    with plane.running():
        yield plane


@pytest.mark.full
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
        script.wait_for_log("2 of 3 pods", timeout_s=SCRIPT_DEADLINE_S)  # this includes the whole Helm upgrade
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
    assert pods.strategy() == rolling_update()


@pytest.mark.spec("O957")
@pytest.mark.parametrize(
    ("role", "options"),
    [
        pytest.param("Leader", "-clustered -cluster_bootstrap -cluster_log_path {}/log", id="cluster"),
        pytest.param("FT_ACTIVE", "-ft_group orders", id="ft", marks=pytest.mark.full),
    ],
)
def test_upgrade_replaces_the_serving_pod_last(
    plane: ControlPlane, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, role: str, options: str
) -> None:
    """There is no kubelet, so a wrapper runs the script's query for stan-2 against a local server."""
    pods, port, wrapper = Installation(plane, role.lower().replace("_", "-")), free_port(), tmp_path / "kubectl"
    wrapper.write_text(f"""#!/bin/sh
        [ "$3 $4" = "exec stan-2" ] || exec {shutil.which("kubectl")} "$@"
        for program; do :; done
        printf %s "$program" | sed s/8222/{port}/ | {sys.executable} -I -S
    """)
    wrapper.chmod(0o755)
    monkeypatch.setitem(plane.environment, "PATH", f"{tmp_path}:{plane.environment['PATH']}")
    with ServerProcess(directory=tmp_path / "data", options=["-m", str(port), *options.format(tmp_path).split()]):
        wait_page(f"http://{HOST}:{port}/streaming/serverz", lambda server: role in server.values())
        log = pods.upgrade(f"{HELM_UPGRADE} --set image.tag=new", "stan-1", "stan-0", "stan-2")
    assert "Cannot tell whether stan-1 is the leader" in log


@pytest.mark.spec("O958")
@pytest.mark.full
def test_patched_strategy_is_respected_and_survives_a_failed_command_and_an_interruption(plane: ControlPlane) -> None:
    pods = Installation(plane, "patched")
    plane.request(pods.statefulset, {"spec": {"updateStrategy": rolling_update(2)}})
    plane.run(f"{SCRIPT} patched stan -- false", status=1)
    assert pods.strategy() == rolling_update(2)

    pods.set_ready("stan-0", is_ready=False)
    with pods.upgrading(f"{HELM_UPGRADE} --set image.tag=new") as script:
        script.wait_for_log("2 of 3 pods")
    assert (pods.replaced(), pods.strategy()) == (set(), ON_DELETE)
    pods.set_ready("stan-0")
    pods.upgrade(HELM_UPGRADE, "stan-2")
    assert pods.strategy() == rolling_update(2)
    assert "suspended" not in str(plane.request(pods.statefulset)["metadata"]["annotations"])

    patch = json.dumps({"spec": {"updateStrategy": ON_DELETE}}, separators=(",", ":"))
    pods.upgrade(f"kubectl patch statefulset/stan --patch {patch}", "stan-1", "stan-0")
    assert pods.strategy() == ON_DELETE


@pytest.mark.spec("O958")
@pytest.mark.parametrize("server_side", ["true", "false"])
@pytest.mark.full
def test_upgrade_keeps_the_strategy_that_the_values_set(plane: ControlPlane, server_side: str) -> None:
    """Helm 4 applies on the server, where fields have owners. Helm 3 merges on the client."""
    pods = Installation(plane, f"values-{server_side}", f"{HELM_INSTALL} --server-side={server_side}")
    upgrade = "helm upgrade stan deploy/helm/stan --set stan.replicas=3"
    assert "set RollingUpdate" in pods.upgrade(f"{upgrade} --set updateStrategy.rollingUpdate.partition=2")
    assert pods.strategy() == rolling_update(2)
    pods.upgrade(upgrade)
    assert pods.strategy() == rolling_update()
    pods.upgrade(f"{upgrade} --set updateStrategy.type=OnDelete")
    assert pods.strategy() == ON_DELETE


@pytest.mark.spec("O958")
@pytest.mark.parametrize("server_side", ["true", "false"])
@pytest.mark.full
def test_upgrade_keeps_the_strategy_that_the_documented_overlay_sets(
    plane: ControlPlane, tmp_path: Path, server_side: str
) -> None:
    namespace, command = f"overlay-{server_side}", f"kubectl apply --server-side={server_side} -k {tmp_path}"
    shutil.copytree(REPOSITORY / "deploy/k8s", tmp_path / "k8s")
    overlay = f"namespace: {namespace}\nresources: [k8s/overlays/three-nodes]\n"
    (tmp_path / "kustomization.yaml").write_text(overlay)
    pods = Installation(plane, namespace, command)
    (tmp_path / "kustomization.yaml").write_text(overlay + examples("Argo CD and Flux", namespace)[0])
    pods.upgrade(command)
    assert pods.strategy() == ON_DELETE


@pytest.mark.spec("O956", "O958")
@pytest.mark.full
def test_documented_commands_switch_to_on_delete_and_replace_the_pods(plane: ControlPlane) -> None:
    """The script finishes what was begun by hand, and does not change the StatefulSet."""
    _, patch, list_revisions, _, replace = examples("Argo CD and Flux", "gitops")
    pods = Installation(plane, "gitops")
    plane.run(patch)
    plane.run(f"{HELM_UPGRADE} -n gitops --set updateStrategy.type=OnDelete,image.tag=new --wait")
    wait_until(lambda: "updatedReplicas" not in plane.request(pods.statefulset)["status"], "all pods are outdated")
    assert len(set(re.findall(r"stan-\w{5,}", plane.run(list_revisions)))) == 2
    assert pods.replaced() == set()

    plane.run(replace)
    pods.wait_replaced("stan-2")
    pods.set_ready("stan-2")
    generation = plane.request(pods.statefulset)["metadata"]["generation"]
    pods.upgrade("true", "stan-1", "stan-0")
    assert plane.request(pods.statefulset)["metadata"]["generation"] == generation


@pytest.mark.spec("O959")
def test_script_installs_into_a_new_namespace_but_refuses_a_mistyped_name(plane: ControlPlane) -> None:
    install = "helm upgrade --install stan deploy/helm/stan --create-namespace"
    assert "incomplete" not in plane.run(f"{SCRIPT} first stan -- {install} -n first --set typo=1", status=1)
    with upgrading(plane, "first", install) as script:
        script.wait_for_log("0 of 1 pods")
        set_ready(plane, "first", "stan-0")
        assert script.wait_end() == 0
    statefulset = "/apis/apps/v1/namespaces/first/statefulsets/stan"
    assert plane.request(statefulset)["spec"]["updateStrategy"] == rolling_update()
    assert 'Helm release "stan" has "stan"' in plane.run(f"{SCRIPT} first typo -- {install} -n first", status=1)


def test_upgrade_without_a_quorum_waits_for_the_operator_and_resumes_after_an_interruption(plane: ControlPlane) -> None:
    pods = Installation(plane, "nats-streaming", "kubectl apply -k deploy/k8s/overlays/three-nodes")
    pods.set_ready("stan-0", "stan-1", is_ready=False)
    command = "kubectl apply -k deploy/k8s/overlays/tls"
    with pods.upgrading(command) as script:
        script.wait_for_log("disruption budget")
        assert script.stop() == 1
        assert "run this script again" in script.log
    plane.run(f"{SCRIPT} nats-streaming stan -- false", status=1)
    assert (pods.replaced(), pods.strategy()) == (set(), ON_DELETE)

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


@pytest.mark.full
def test_documented_commands_enlarge_the_volumes_without_restarting_a_pod(plane: ControlPlane) -> None:
    enlarge, recreate, *_ = examples("Enlarge the volumes", "larger")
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
    assert pods.strategy() == rolling_update()
    plane.run(recreate)

    wait_until(lambda: plane.request(pods.statefulset)["status"].get("updatedReplicas") == 3, "the pods are adopted")
    assert pods.replaced() == set()
    sized = [*map(plane.request, claims), *plane.request(pods.statefulset)["spec"]["volumeClaimTemplates"]]
    assert {one["spec"]["resources"]["requests"]["storage"] for one in sized} == {"50Gi"}
