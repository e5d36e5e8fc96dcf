"""Deploys the manifests and the chart on real Kubernetes, and checks that no acknowledged message is lost.

The commands are those of docs/operate/kubernetes.md and docs/reference/kubernetes.md.
"""

import json
import re
import shlex
import shutil
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

import pytest
import trustme

from server.protocol import stan_pb2 as pb
from server.version import VERSION
from tests.containers.kubernetes import PROGRAMS, Kubernetes
from tests.containers.podman import ROOT, retry, run
from tests.containers.renewals import LONG_LIFE, SECRET, Renewals
from tests.support.checkers.history import check
from tests.support.clients.raw_client import RawClient
from tests.support.cluster.client_loop import ClientLoop
from tests.support.cluster.steady_load import CHANNEL, SteadyLoad
from tests.support.network.certificates import write_authority, write_certificate
from tests.support.servers.divided_channels import publish_to_all
from tests.support.servers.releases import NEWEST

pytestmark = [
    pytest.mark.skipif(not PROGRAMS, reason="the programs of Kubernetes are not there"),
    pytest.mark.timeout(600),
]

NAMESPACE: Final = "nats-streaming"
CLUSTER_ID: Final = "stan"
MANUAL: Final = "docs/operate/kubernetes.md"
DETAILS: Final = "docs/reference/kubernetes.md"
NODES: Final = ("stan-0", "stan-1", "stan-2")
GROUPS: Final = ("eu", "us", "asia")
SERVED: Final = 100
"""The minimum number of messages that must be acknowledged after each change."""
TIMEOUT_S: Final = 60.0


class Installation:
    """The deployment in one namespace, and an application that publishes through the service `stan-client`."""

    def __init__(self, cluster: Kubernetes, clients: ClientLoop) -> None:
        self.cluster, self._clients = cluster, clients
        self._load: SteadyLoad | None = None
        self._checked: list[tuple[int, str]] = []
        self.backups = cluster.create_shared_claim(NAMESPACE, "stan-backups")

    def kubectl(self, *words: str) -> str:
        """Run kubectl in the namespace."""
        return self.cluster.kubectl("--namespace", NAMESPACE, *words)

    def wait_rollout(self) -> None:
        """Wait until all pods are updated and ready."""
        self.kubectl("rollout", "status", "statefulset/stan", "--timeout=110s")

    def hasten_rollouts(self) -> None:
        """Let a rolling restart proceed one second after a pod is ready, until the manifests are applied again."""
        self.kubectl("patch", "statefulset/stan", '--patch={"spec": {"minReadySeconds": 1}}')

    def wait_members(self) -> None:
        """Wait until all nodes are members of the cluster."""

        def look() -> None:
            logs = self.kubectl("logs", "--selector=app.kubernetes.io/name=stan", "--tail=-1")
            assert f"configuration members={', '.join(NODES)}" in logs

        retry(look)

    def lose_volume(self, node: str) -> None:
        """Replace the node's pod with one that has an empty volume, as the manual does."""
        _, commands = manual_blocks("Operate")
        self.cluster.shell(commands.replace("stan-1", node))
        self.wait_rollout()

    def page(self, node: str, path: str) -> str:
        """Query an endpoint of the node's monitoring port. Raises AssertionError unless the request succeeds."""
        return self.kubectl("get", f"--raw=/api/v1/namespaces/{NAMESPACE}/pods/{node}:8222/proxy{path}")

    def leader(self) -> str:
        """Wait until all nodes agree on a leader, and return it."""

        def look() -> str:
            roles = [json.loads(self.page(node, "/streaming/serverz")).get("role") for node in NODES]
            assert (roles.count("Leader"), roles.count("Follower")) == (1, 2), roles  # a starting node has no role
            return NODES[roles.index("Leader")]

        return retry(look)

    def publish(self) -> None:
        """Start the application, which publishes until `check_messages`."""
        host = self.kubectl("get", "service", "stan-client", "--output=jsonpath={.spec.clusterIP}")
        self._load = SteadyLoad([f"nats://{host}:4222"], CLUSTER_ID)
        self._clients.call(self._load.start(), timeout_s=TIMEOUT_S)
        self.wait_served()

    def publish_to_all(self, place: str, *channels: str) -> None:
        """Wait until a client at `service/NAME` or `pod/NAME` has published to each channel."""
        host = self.kubectl("get", place, "--output=jsonpath={.spec.clusterIP}{.status.podIP}")
        self._clients.call(publish_to_all(f"nats://{host}:4222", CLUSTER_ID, channels), timeout_s=2 * TIMEOUT_S)

    def wait_served(self) -> None:
        """Wait until publishes are acknowledged."""
        assert self._load is not None
        self._clients.call(self._load.wait_acked(SERVED), timeout_s=TIMEOUT_S)

    def check_messages(self) -> None:
        """Check that all acknowledged messages are stored in order."""
        assert self._load is not None
        found = self._clients.call(self._load.finish(), timeout_s=TIMEOUT_S)
        assert check(self._load.history, {CHANNEL: found}) == []
        self._checked = found

    def admin(self, node: str, line: str) -> str:
        """Run `stan-admin` in the node's pod. Raises AssertionError if it fails."""
        return self.kubectl("exec", node, "--", "stan-admin", *line.split())

    def upgrade(self, *options: str) -> None:
        """Upgrade the Helm release to the checkout's chart, and wait until the new pods serve the application."""
        self.cluster.helm("upgrade", "stan", "deploy/helm/stan", "--namespace", NAMESPACE, "--reuse-values", *options)
        revision = retry(self._latest_revision)
        for node in reversed(NODES):  # each pod gets its own timeout
            retry(partial(self._check_revision, node, revision))
        self.wait_rollout()
        self.wait_served()

    def _latest_revision(self) -> str:
        found = json.loads(self.kubectl("get", "statefulset/stan", "--output=json"))
        assert found["status"]["observedGeneration"] == found["metadata"]["generation"]
        return str(found["status"]["updateRevision"])

    def _check_revision(self, node: str, revision: str) -> None:
        condition = f"--for=jsonpath={{.metadata.labels.controller-revision-hash}}={revision}"
        self.kubectl("wait", f"pod/{node}", condition, "--timeout=10s")

    def check_renewals(self, renewals: Renewals) -> None:
        """Renew the certificates while clients publish through every pod."""
        hosts = self.kubectl("get", "pods", "--output=jsonpath={.items[*].status.podIP}").split()
        assert self._clients.call(renewals.check(hosts), timeout_s=5 * TIMEOUT_S) > 0

    def back_up(self, job: str) -> str:
        """Run the backup CronJob now, and return its log."""
        self.kubectl("create", "job", job, "--from=cronjob/stan-backup")
        return self._wait_job(job)

    def check_restore(self, commands: str) -> None:
        """Run the commands of a restore. All nodes must rejoin, and serve what `check_messages` read."""
        assert re.search(r"(?m)^messages +[1-9]", self.cluster.shell(commands))
        self.wait_rollout()
        self.wait_members()
        self.check_earlier_messages()

    def interrupt(self, command: str, text: str) -> str:
        """Run a command until it has printed `text`, terminate it, and return its output."""
        script = f"""
            output=$(mktemp)
            {command.strip()} >"$output" 2>&1 &
            until grep -qF -e {shlex.quote(text)} "$output"; do
                kill -0 $! || {{ cat "$output"; exit 1; }}
                sleep 1
            done
            kill $!
            wait
            cat "$output"
        """
        output = self.cluster.shell(script)
        print(output)
        return output

    def consume(self, count: int) -> list[int]:
        """Let a durable acknowledge its next `count` messages, and return their sequences."""
        host = self.kubectl("get", "service", "stan-client", "--output=jsonpath={.spec.clusterIP}")

        async def work() -> list[int]:
            async with await RawClient.connect(f"nats://{host}:4222", "worker", cluster_id=CLUSTER_ID) as worker:
                jobs = await worker.subscribe(CHANNEL, start=pb.First, durable_name="d", auto_ack=False)
                sequences = [message.sequence for message in await jobs.take(count)]
                for sequence in sequences:
                    jobs.ack(sequence)
                await worker.close_subscription(jobs)
                return sequences

        return self._clients.call(work(), timeout_s=TIMEOUT_S)

    def check_earlier_messages(self) -> None:
        """Check that the cluster accepts messages, and still has those that `check_messages` read."""
        self.publish()
        assert self._load is not None
        found = self._clients.call(self._load.finish(), timeout_s=TIMEOUT_S)
        assert found[: len(self._checked)] == self._checked

    def _wait_job(self, job: str) -> str:
        self.kubectl("wait", f"job/{job}", "--for=jsonpath={.status.conditions[0].type}", "--timeout=110s")
        log = self.kubectl("logs", f"job/{job}")
        assert "Fail" not in self.kubectl("get", f"job/{job}", "--output=jsonpath={.status.conditions[*].type}"), log
        return log


def manual_blocks(heading: str, commit: str = "", page: str = MANUAL) -> list[str]:
    """Return the shell blocks in a section of the manual, as of `commit` if one is given."""
    text = run("git", "show", f"{commit}:{page}").stdout if commit else (ROOT / page).read_text()
    section = text.partition(f"## {heading}\n")[2].partition("\n## ")[0]
    return re.findall(r"```sh\n(.*?)```", section, re.DOTALL)


def restore_command(file: str) -> str:
    """Return the manual's command for `file`, with the option that it needs without a terminal."""
    _, command = manual_blocks("Restore a backup")
    return re.sub(r"\S+\.backup", file, command).replace("restore.sh", "restore.sh --yes")


def runbook(file: str, *, is_helm: bool) -> str:
    """Return the restore steps in the manual of 0.13.0, which operators have copied."""
    preparation, with_kustomize, verify, restore = manual_blocks("Restore a backup", "be0a78b")
    return "\n".join([preparation, "" if is_helm else with_kustomize, f"file={file}", verify, restore])


def listed_backups(log: str) -> list[str]:
    return re.findall(r"(?m)^(\S+\.backup) +(?!.*removed)\d{4}-", log)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Kubernetes]:
    """Run a Kubernetes cluster of three machines."""
    with closing(Kubernetes(3, Path("/run/kubernetes"))) as cluster:
        try:
            cluster.start()
            cluster.kubectl("create", "namespace", NAMESPACE)
            yield cluster
        finally:
            print(cluster.report_ended())


@pytest.fixture
def installation(cluster: Kubernetes) -> Iterator[Installation]:
    """Create an empty namespace."""
    clients = ClientLoop(cluster.clients_namespace)
    try:
        yield Installation(cluster, clients)
    finally:
        print(cluster.report(NAMESPACE))
        clients.close()
        # Deleting the namespace itself would take half a minute.
        rest = "pvc,service,configmap,secret,poddisruptionbudget,networkpolicy"
        cluster.kubectl("--namespace", NAMESPACE, "delete", "statefulset,cronjob,job", "--all", "--cascade=foreground")
        cluster.kubectl("--namespace", NAMESPACE, "delete", rest, "--all")


@pytest.mark.spec("O842")
def test_cluster_survives_a_restart_a_kill_a_drain_a_lost_volume_and_a_restore(installation: Installation) -> None:
    kubectl = installation.kubectl
    kubectl("apply", "-k", "deploy/k8s/overlays/single-node")
    installation.wait_rollout()
    installation.publish()
    kubectl("apply", "-k", "deploy/k8s/overlays/three-nodes")
    installation.hasten_rollouts()
    installation.wait_rollout()
    installation.leader()

    kubectl("rollout", "restart", "statefulset/stan")
    installation.wait_rollout()
    installation.wait_served()

    installation.cluster.kill(NAMESPACE, installation.leader())
    installation.wait_served()

    machine = kubectl("get", "pod", installation.leader(), "--output=jsonpath={.spec.nodeName}")
    kubectl("drain", machine, "--delete-emptydir-data", "--timeout=110s")
    installation.wait_served()
    kubectl("uncordon", machine)
    installation.wait_rollout()

    installation.lose_volume(installation.leader())
    installation.leader()
    installation.wait_served()
    installation.check_messages()

    kubectl("apply", "-f", "deploy/k8s/components/backup/cron-job.yaml")
    (file,) = listed_backups(installation.back_up("first"))
    installation.check_restore(runbook(file, is_helm=False))


@pytest.mark.spec("O842")
def test_helm_release_scaled_to_three_nodes_survives_a_lost_volume_and_a_restore(installation: Installation) -> None:
    place = ("stan", "deploy/helm/stan", "--namespace", NAMESPACE)
    backups = "--set=backup.claimName=stan-backups,backup.schedule=@yearly,backup.keep=1"
    installation.cluster.helm("install", *place, backups)
    installation.wait_rollout()
    installation.publish()
    installation.cluster.helm("upgrade", *place, "--reuse-values", "--set", "stan.replicas=3")
    installation.hasten_rollouts()
    installation.wait_rollout()
    installation.leader()
    installation.wait_members()
    installation.lose_volume(NODES[0])
    installation.wait_served()
    installation.back_up("under-load")
    installation.check_messages()

    (file,) = listed_backups(installation.back_up("last"))
    installation.check_restore(runbook(file, is_helm=True))


@pytest.mark.spec("O842", "O1195", "O1196")
def test_encrypted_cluster_that_has_lost_every_volume_is_restored_from_the_manual(installation: Installation) -> None:
    cluster, kubectl = installation.cluster, installation.kubectl
    claims = [f"data-{node}" for node in NODES]

    def set_key(key: str) -> None:
        metadata = {"name": "keys", "namespace": NAMESPACE}
        cluster.apply({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "stringData": {"store": key}})

    def install() -> None:
        encryption = {"enabled": True, "secret": {"name": "keys", "key": "store"}}
        backups = "--set=stan.replicas=3,backup.claimName=stan-backups,backup.schedule=@yearly,backup.keep=1"
        options = (backups, f"--set-json=store.encryption={json.dumps(encryption)}")
        cluster.helm("install", "stan", "deploy/helm/stan", "--namespace", NAMESPACE, *options)
        installation.wait_rollout()
        installation.wait_members()

    set_key("k3y")
    install()
    installation.publish()
    installation.check_messages()
    assert installation.consume(40) == list(range(1, 41))
    (good,) = listed_backups(installation.back_up("before"))

    kubectl("delete", "job", "before")
    cluster.helm("uninstall", "stan", "--namespace", NAMESPACE)
    kubectl("delete", "pvc", *claims)
    install()
    installation.back_up("empty")
    assert re.search(rf"{good} .* earlier store", installation.back_up("empty-again"))

    listed, empty = listed_backups(cluster.shell(manual_blocks("Restore a backup")[0]))
    assert listed == good

    def assert_nothing_is_deleted(file: str, reason: str) -> None:
        before = kubectl("get", "pvc", *claims, "--output=jsonpath={.items[*].metadata.uid}")
        with pytest.raises(AssertionError, match=reason):
            cluster.shell(restore_command(file))
        assert kubectl("get", "pvc", *claims, "--output=jsonpath={.items[*].metadata.uid}") == before
        assert kubectl("get", "statefulset/stan", "--output=jsonpath={.status.readyReplicas}") == "3"

    damaged = installation.backups / empty
    damaged.write_bytes(damaged.read_bytes().replace(b"identity", b"IDENTITY"))
    assert_nothing_is_deleted(empty, "expected checksum")

    set_key("mistyped")
    assert_nothing_is_deleted(good, "encryption key")

    set_key("k3y")
    # The shell kills its process group, which setsid has created, once the claims are gone.
    killed = f"{restore_command(good).strip()} | {{ grep -m1 'persistentvolumeclaim.* created' && kill -KILL 0; }}"
    assert "created" in cluster.shell(f"setsid --wait sh -c {shlex.quote(killed)} || true")
    assert kubectl("get", "statefulset/stan", "--output=jsonpath={.spec.replicas}") == "0"
    installation.check_restore(restore_command(good))
    assert installation.consume(10) == list(range(41, 51))
    assert kubectl("get", "cronjob/stan-backup", "--output=jsonpath={.spec.suspend}") == "false"


@pytest.mark.spec("O842", "O1195")
@pytest.mark.full
@pytest.mark.parametrize("has_existing_claim", [False, True])
def test_standalone_server_that_has_lost_its_volume_is_restored_from_the_manual(
    installation: Installation, *, has_existing_claim: bool
) -> None:
    cluster, kubectl = installation.cluster, installation.kubectl

    def install(claim: str) -> None:
        values = "store.cluster.enabled=false,backup.claimName=stan-backups,backup.schedule=@yearly,backup.keep=1"
        if has_existing_claim:
            cluster.create_shared_claim(NAMESPACE, claim)
            existing = "store.volume.persistentVolumeClaim"
            values += f",formerChart=true,{existing}.existingClaim=true,{existing}.claimName={claim}"
        cluster.helm("install", "stan", "deploy/helm/stan", "--namespace", NAMESPACE, f"--set={values}")
        installation.wait_rollout()

    install("lost")
    installation.publish()
    installation.check_messages()
    assert installation.consume(40) == list(range(1, 41))
    (good,) = listed_backups(installation.back_up("before"))

    kubectl("delete", "job", "before")
    cluster.helm("uninstall", "stan", "--namespace", NAMESPACE)
    kubectl("delete", "pvc", "lost" if has_existing_claim else "data-stan-0")
    install("new")
    installation.back_up("empty")
    _, empty = listed_backups(installation.back_up("empty-again"))
    with pytest.raises(AssertionError, match="has no messages"):
        cluster.shell(restore_command(empty))

    cluster.shell(restore_command(good))
    installation.wait_rollout()
    assert kubectl("get", "statefulset/stan", "--output=jsonpath={.spec.replicas}") == "1"
    installation.check_earlier_messages()
    assert installation.consume(10) == list(range(41, 51))

    if not has_existing_claim:
        (compact,) = manual_blocks("Compact or encrypt the stores", page=DETAILS)
        cluster.shell(f"set -e\n{compact}")
        installation.check_earlier_messages()


@pytest.mark.timeout(900)
def test_obstacles_to_the_jobs_of_a_server_of_the_previous_release_are_overcome(installation: Installation) -> None:
    cluster, kubectl = installation.cluster, installation.kubectl
    cluster.add_release(NEWEST, "previous")
    backups = cluster.create_shared_claim(NAMESPACE, "copies")
    kubectl("delete", "pvc", "stan-backups")

    def apply(schedule: str, **job: object) -> None:
        merge = {"spec": {"jobTemplate": {"spec": job}}} if job else {}
        backup = {"claimName": "copies", "schedule": schedule, "cronJob": {"merge": merge}}
        values = ("--set=image.tag=previous", f"--set-json=backup={json.dumps(backup)}")
        cluster.helm("upgrade", "--install", "stan", "deploy/helm/stan", "--namespace", NAMESPACE, *values)

    apply("")
    installation.wait_rollout()
    installation.publish()
    installation.check_messages()

    # The first Job stays pending although the CronJob is corrected, and only its deadline admits the next one.
    nowhere = {"spec": {"nodeSelector": {"machine": "none"}}}
    apply("* * * * *", activeDeadlineSeconds=20, template=nowhere)
    pending = retry(lambda: kubectl("get", "jobs", "--output=jsonpath={.items[0].metadata.name}"))
    apply("* * * * *")
    kubectl("wait", f"job/{pending}", "--for=jsonpath={.status.conditions[0].reason}=DeadlineExceeded", "--timeout=60s")
    retry(lambda: kubectl("wait", "cronjob/stan-backup", "--for=jsonpath={.status.lastSuccessfulTime}"))
    apply("")
    file = min(backups.glob("*.backup")).name

    command = restore_command(file)
    with pytest.raises(AssertionError, match='no claim "stan-backups": pass --claim'):
        cluster.shell(command)

    command = command.replace("--yes", "--yes --claim=copies")
    limits = {"limits": [{"type": "Container", "max": {"memory": "8Mi"}}]}
    metadata = {"name": "small", "namespace": NAMESPACE}
    cluster.apply({"apiVersion": "v1", "kind": "LimitRange", "metadata": metadata, "spec": limits})
    assert "memory" in installation.interrupt(command, "Warning: FailedCreate")
    kubectl("delete", "limitrange", "small")
    kubectl("cordon", "--selector=kubernetes.io/hostname")
    assert "unschedulable" in installation.interrupt(command, "Warning: FailedScheduling")
    kubectl("uncordon", "--selector=kubernetes.io/hostname")

    print(cluster.shell(command.replace("--yes", f"--yes --image=nats-streaming-server:{VERSION}")))
    installation.wait_rollout()
    installation.check_earlier_messages()


def require_metadata(cluster: Kubernetes) -> None:
    """Admit only Jobs and pods that have the label `team`, and only those pods of a Job that opt out of a sidecar."""
    rule = {"apiGroups": ["", "batch"], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods", "jobs"]}
    expressions = (
        "'team' in object.metadata.labels",
        "object.kind == 'Job' || !('job-name' in object.metadata.labels) || object.metadata.annotations.mesh == 'off'",
    )
    policy = {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": e} for e in expressions]}
    binding = {"policyName": "team", "validationActions": ["Deny"]}
    common = {"apiVersion": "admissionregistration.k8s.io/v1", "metadata": {"name": "team"}}
    cluster.apply(
        {**common, "kind": "ValidatingAdmissionPolicy", "spec": policy},
        {**common, "kind": "ValidatingAdmissionPolicyBinding", "spec": binding},
    )


@pytest.mark.spec("O1196")
@pytest.mark.timeout(900)
def test_obstacles_to_the_restore_of_a_cluster_are_overcome(
    installation: Installation, tmp_path: Path, request: pytest.FixtureRequest
) -> None:
    """A policy requires metadata, a machine is dead, awk is BusyBox's, and the Jobs have the previous image."""
    cluster, kubectl = installation.cluster, installation.kubectl
    cluster.add_release(NEWEST, "previous")
    require_metadata(cluster)
    request.addfinalizer(partial(cluster.kubectl, "delete", "validatingadmissionpolicybinding/team"))
    (tmp_path / "awk").symlink_to(shutil.which("busybox") or pytest.skip("needs busybox: run tools/setup all"))

    pod = {"metadata": {"annotations": {"mesh": "off"}}}
    values = "stan.replicas=3,commonLabels.team=orders,backup.claimName=stan-backups,backup.schedule=@yearly"
    merge = f"--set-json=backup.cronJob.merge.spec.jobTemplate.spec.template={json.dumps(pod)}"
    cluster.helm("install", "stan", "deploy/helm/stan", "--namespace", NAMESPACE, f"--set={values}", merge)
    installation.wait_rollout()
    installation.wait_members()
    with pytest.raises(AssertionError, match="denied request"):
        kubectl("create", "job", "unlabelled", "--image=none")
    installation.publish()
    installation.check_messages()
    print(installation.back_up("current"))
    find = "import pathlib; print(*(one.read_text() for one in pathlib.Path('/data').rglob('last-backup.json')))"
    assert "created" in kubectl("exec", NODES[0], "--", "python3", "-c", find)
    kubectl("set", "image", "cronjob/stan-backup", "stan-admin=nats-streaming-server:previous")
    file = listed_backups(installation.back_up("previous"))[-1]
    command = f"PATH={tmp_path}:$PATH {restore_command(file)}"

    with cluster.dead_machine(NAMESPACE, NODES[2]):
        output = installation.interrupt(command, "--force")
        assert kubectl("get", "cronjob/stan-backup", "--output=jsonpath={.spec.suspend}") == "true"
        kubectl("scale", "statefulset/stan", "--replicas=3")
        print(cluster.shell(output.splitlines()[-1].partition(": ")[2]))
        assert kubectl("get", "cronjob/stan-backup", "--output=jsonpath={.spec.suspend}") == "false"
        installation.check_earlier_messages()

        (forced_deletion,) = re.findall(r"(?m)^kubectl .* stan-2 --force.*", output)
        follow_advice = f'while read -r line; do echo "$line"; [ "$line" != "{forced_deletion}" ] || $line; done'
        assert "Restored" in cluster.shell(f"{command.strip()} | {follow_advice}")
    installation.wait_rollout()
    installation.wait_members()
    installation.check_earlier_messages()


def test_tls_overlay_forms_a_cluster_with_certificates_from_a_kubernetes_secret(
    installation: Installation, tmp_path: Path
) -> None:
    authority = trustme.CA()
    names = ("stan-client.nats-streaming", "*.stan.nats-streaming.svc", "*.stan")
    files = (write_authority(authority, tmp_path / "ca.crt"), *write_certificate(authority, tmp_path, "tls", *names))
    installation.kubectl("create", "secret", "generic", "stan-tls", *(f"--from-file={file}" for file in files))
    installation.kubectl("apply", "-k", "deploy/k8s/overlays/tls")
    installation.wait_rollout()
    installation.leader()
    installation.wait_members()
    assert NODES[2] in installation.admin(NODES[0], "cluster peers")


@pytest.mark.spec("O1117", "O1118", "O1119", "O1120")
@pytest.mark.timeout(1100)
def test_life_cycle_of_a_helm_release(installation: Installation, tmp_path: Path) -> None:
    """The chart of 0.11.0 installs the release. The image is the checkout's throughout."""
    kubectl = installation.kubectl
    helm = partial(installation.cluster.helm, "--namespace", NAMESPACE)
    earlier_chart = str(tmp_path / "stan.tgz")
    run("git", "-C", str(ROOT), "archive", "--prefix=stan/", f"--output={earlier_chart}", "37aae694:deploy/helm/stan")
    renewals = Renewals(installation.cluster, NAMESPACE)
    renewals.issue(LONG_LIFE)
    tls = f"--set=nats.tls.secret.name={SECRET},cluster.tls.secret.name={SECRET},cluster.tls.ca=ca.crt"
    plain_clients = "--set=nats.config.allow_non_tls=true"  # for SteadyLoad
    image = f"--set=image.tag={VERSION}"
    helm("install", "stan", earlier_chart, image, tls, plain_clients, "--set=stan.replicas=3,store.file.compress=true")
    installation.wait_rollout()
    installation.publish()

    installation.upgrade()
    installation.check_renewals(renewals)
    for node in NODES:
        assert NODES[2] in installation.admin(node, "cluster peers")
        assert CHANNEL in installation.admin(node, "channels ls")
        installation.admin(node, f"channels purge {CHANNEL} --dry-run")

    # The new pods' routes also need the old pods' renewed certificates.
    kubectl("create", "secret", "generic", "keys", "--from-literal=routes=4f9e1c", "--from-literal=store=k3y")
    variable = {"name": "ROUTE_PASSWORD", "valueFrom": {"secretKeyRef": {"name": "keys", "key": "routes"}}}
    installation.upgrade(
        f"--set-json=env={json.dumps([variable])}",
        '--set-json=nats.config.cluster.authorization={"user": "route", "password": "$ROUTE_PASSWORD"}',
        "--set=store.file.compress=false,maintenance={compact,--decompress}",
    )
    print(kubectl("logs", NODES[0], "--container=maintenance"))
    encryption = {"enabled": True, "secret": {"name": "keys", "key": "store"}}
    installation.upgrade(f"--set-json=store.encryption={json.dumps(encryption)}", "--set=maintenance={encrypt}")
    print(kubectl("logs", NODES[0], "--container=maintenance"))
    installation.check_messages()

    # Kubernetes receives the same objects as from a rollback to a revision with one replica.
    helm("upgrade", "stan", "deploy/helm/stan", "--reuse-values", "--set=stan.replicas=1", "--set-json=maintenance=[]")

    def names_the_cause() -> None:
        assert "rollback to fewer replicas" in kubectl("logs", NODES[0])
        assert "rollback to fewer replicas" in installation.page(NODES[0], "/streaming/statusz")

    retry(names_the_cause)
    helm("rollback", "stan")
    installation.wait_rollout()
    installation.check_earlier_messages()
    assert "<html" in installation.page(NODES[0], "/streaming/console")


@pytest.mark.spec("O474")
@pytest.mark.parametrize("way", ["kustomize", "helm"])
def test_three_cluster_groups_share_three_machines(installation: Installation, way: str) -> None:
    """Each machine runs one node of each cluster group, and clients can use all channels."""
    if way == "kustomize":
        installation.kubectl("apply", "-k", "deploy/k8s/overlays/three-groups")
    else:
        for group in GROUPS:
            files = (f"--values=deploy/helm/three-groups/{name}.yaml" for name in ("all", group))
            installation.cluster.helm("install", f"stan-{group}", "deploy/helm/stan", "--namespace", NAMESPACE, *files)
    service = "stan-client" if way == "kustomize" else "stan-eu-client"
    installation.kubectl("rollout", "status", "statefulset", "--timeout=110s")
    for place in (f"service/{service}", "pod/stan-eu-0", "pod/stan-us-2"):
        installation.publish_to_all(place, *(f"{group}.orders" for group in GROUPS))
    pods = json.loads(installation.kubectl("get", "pods", "--output=json"))["items"]
    places = {(pod["spec"]["nodeName"], pod["metadata"]["labels"]["app.kubernetes.io/instance"]) for pod in pods}
    assert (len(pods), len(places)) == (9, 9)
