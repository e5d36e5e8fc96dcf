"""deploy/k8s/restore.sh works on a real control plane. tests/containers/test_kubernetes.py runs it with real pods."""

import json
import re
import shutil
import signal
from secrets import token_hex

import pytest

from server.storage.backup.restore import restore
from server.storage.new_directory import Clustered
from tests.deploy.control_plane import PROGRAMS, ControlPlane
from tests.deploy.restore_scene import Scene
from tests.support.commands.admin_process import in_process
from tests.support.servers.server_process import REPOSITORY, ServerProcess
from tests.unit.server.storage.backup.backups import make_backup

pytestmark = pytest.mark.skipif(
    not all(map(shutil.which, PROGRAMS)), reason="needs Kubernetes: run tools/check --all containers --install"
)

SECTION = (REPOSITORY / "docs/operate/kubernetes.md").read_text().partition("### Restore a backup\n")[2]
LIST, RESTORE = re.findall(r"```sh\n(.*?)\n```", SECTION.partition("\n## ")[0], re.DOTALL)
FILE = RESTORE.split()[-1]
UNATTENDED = RESTORE.replace(" ", " --yes ", 1)

INSTALL = "helm install stan deploy/helm/stan --set stan.clusterID=test-cluster"
NIGHTLY = "backup.claimName=stan-backups,backup.schedule=@daily"
EXISTING_CLAIM = (
    "formerChart=true,store.cluster.enabled=false,store.volume.persistentVolumeClaim.existingClaim=true,"
    "store.volume.persistentVolumeClaim.claimName"
)
CANCEL = LIST.replace(" ", " --cancel ", 1)
KILLED = -signal.SIGKILL
INTERRUPT_AT_SUSPEND = """case "$*" in *'"suspend": true'*) kill -INT "$PPID" ;; esac"""


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    plane = ControlPlane(tmp_path_factory.mktemp("kubernetes"))
    with plane.running():
        expandable = {"metadata": {"name": "fast"}, "provisioner": "test", "allowVolumeExpansion": True}
        expandable |= {"apiVersion": "storage.k8s.io/v1", "kind": "StorageClass"}
        plane.run(f"echo '{json.dumps(expandable)}' | kubectl create -f -")
        yield plane


@pytest.fixture
def scene(plane, tmp_path):
    """Return a namespace with a backup of 30 messages, and without servers."""
    scene = Scene(plane, f"test-{token_hex(4)}", tmp_path)
    make_backup(tmp_path).rename(scene.backups / FILE)
    return scene


def install(scene, values=NIGHTLY):
    scene.run(f"{INSTALL} --set {values}")
    fill(scene)


def fill(scene):
    """Wait for the servers, and put a file on each claim that stands for its data."""
    scene.wait_pods()
    for claim in scene.claims():
        (scene.volume(claim) / "store").mkdir(exist_ok=True)
        (scene.volume(claim) / "store/old").touch()


def with_old_data(scene):
    return {claim for claim in scene.claims() if (scene.volume(claim) / "store/old").exists()}


def specs(scene):
    return [one["spec"] for kind in ("statefulsets", "cronjobs") for one in scene.get(kind)["items"]]


def assert_restored(scene, claim="data-stan-0"):
    assert in_process("verify", "--json", str(scene.volume(claim) / "store")).document["messages"] == 30
    assert "stan/restore-replicas" not in str(scene.get("statefulsets"))
    assert scene.get("jobs")["items"] == []


def last_command(scene):
    return scene.jobs[-1]["spec"]["template"]["spec"]["containers"][0]["command"]


def assert_refuses(scene, command, reason, **options):
    before = specs(scene), with_old_data(scene)
    assert reason in scene.restore(command, status=1, **options)
    assert (specs(scene), with_old_data(scene)) == before
    assert [change for change in scene.changes() if not change.startswith(("create", "delete job/"))] == []


@pytest.mark.spec("O1195")
def test_commands_of_the_manual_list_the_backups_and_restore_one_after_asking(scene):
    install(scene, f"{NIGHTLY},stan.replicas=5,store.cluster.logPath='/data/stan/raft log'")
    scene.run("helm upgrade stan deploy/helm/stan --reuse-values --set stan.replicas=3")
    scene.run("kubectl create job running --from=cronjob/stan-backup")
    before = specs(scene)
    assert FILE in scene.restore(LIST)
    assert_refuses(scene, RESTORE, "pass --yes")
    assert_refuses(scene, RESTORE, "Nothing was changed", answer="")

    output = scene.restore(RESTORE, answer="yes")
    assert re.search(r"(?s)messages +30 .*data-stan-4.*Type yes", output)
    assert_restored(scene)
    assert sorted(scene.claims()) == ["data-stan-0", "data-stan-1", "data-stan-2"]
    assert with_old_data(scene) == set()
    assert specs(scene) == before
    assert last_command(scene)[-3:] == ["--clustered", "--node-id=stan-0", "--log-path=/data/stan/raft log"]

    # Helm's server-side apply would fail if the script still owned the field.
    scene.run("helm upgrade stan deploy/helm/stan --reuse-values --set stan.replicas=5")


@pytest.mark.parametrize(
    ("values", "claim", "is_clustered"),
    [
        ("store.cluster.enabled=false", "data-stan-0", False),
        ("formerChart=true,stan.replicas=3", "stan-pvc-stan-0", True),
        (f"{NIGHTLY},stan.replicas=5", "data-stan-0", True),
        (f"{NIGHTLY},{EXISTING_CLAIM}=mine", "mine", False),
    ],
)
@pytest.mark.spec("O1195")
@pytest.mark.full
def test_restore_fits_the_release(scene, values, claim, is_clustered):
    scene.create_claim("mine")
    install(scene, values)
    before = specs(scene), scene.claims().keys(), scene.volume("mine")
    scene.restore(UNATTENDED)
    assert_restored(scene, claim)
    assert with_old_data(scene) == {"mine"} - {claim}
    assert (specs(scene), scene.claims().keys(), scene.volume("mine")) == before
    assert ("--clustered" in last_command(scene)) == is_clustered


@pytest.mark.parametrize("overlay", ["single-node", "three-nodes", "external-nats", "tls", "three-groups"])
@pytest.mark.full
def test_restore_fits_the_overlay(scene, overlay, tmp_path):
    name = "stan-eu" if overlay == "three-groups" else "stan"
    shutil.copytree(REPOSITORY / "deploy/k8s", tmp_path / "k8s")
    for file in tmp_path.glob("k8s/**/stan.conf"):
        file.write_text(file.read_text().replace("  id: stan", "  id: test-cluster"))
    components = "[]" if overlay == "three-groups" else "[k8s/components/backup]"
    text = f"namespace: {scene.namespace}\nresources: [k8s/overlays/{overlay}]\ncomponents: {components}\n"
    (tmp_path / "kustomization.yaml").write_text(text)
    scene.run(f"kubectl apply -k {tmp_path}")
    fill(scene)

    command = UNATTENDED.replace(" stan ", f" {name} ")
    if overlay == "three-groups":
        assert_refuses(scene, command, "not in the cluster group of stan-eu")
        restore(scene.backups / FILE, tmp_path / "eu", Clustered(node_id="stan-eu-0", log_path=f"{tmp_path}/eu-log"))
        assert (
            in_process("backup", "--yes", "--survivor", f"--dir={tmp_path}/eu", str(scene.backups / FILE)).status == 0
        )

    before = specs(scene)
    scene.restore(command)
    assert_restored(scene, f"data-{name}-0")
    assert with_old_data(scene) == {claim for claim in scene.claims() if not claim.startswith(f"data-{name}-")}
    assert specs(scene) == before


@pytest.mark.full
def test_jobs_and_claims_get_the_merged_values(scene, tmp_path):
    pod = {
        "metadata": {"annotations": {"mesh": "off"}},
        "spec": {"containers": [{"name": "stan-admin", "args": ["a"]}]},
    }
    values = {
        "image": {"tag": "0.9.0-minimal"},
        "imagePullSecrets": [{"name": "registry"}],
        "container": {"merge": {"envFrom": [{"secretRef": {"name": "more"}}]}},
        "store": {"volume": {"merge": {"metadata": {"annotations": {"snapshots": "daily"}}}}},
        "backup": {"restoreJob": {"merge": {"spec": {"template": pod}}}},
    }
    (tmp_path / "values.json").write_text(json.dumps(values))
    install(scene, f"{NIGHTLY} --values {tmp_path}/values.json")
    scene.restore(UNATTENDED)

    assert scene.claims()["data-stan-0"]["metadata"]["annotations"]["snapshots"] == "daily"
    (scheduled,) = scene.get("cronjobs/stan-backup")["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    for job in scene.jobs:
        template = job["spec"]["template"]
        assert template["metadata"]["annotations"] == {"mesh": "off"}
        assert template["spec"]["imagePullSecrets"] == values["imagePullSecrets"]
        for key in ("image", "envFrom", "resources", "securityContext"):
            assert template["spec"]["containers"][0][key] == scheduled[key]


@pytest.mark.full
def test_options_name_the_claim_and_the_image(scene):
    install(scene)
    scene.create_claim("copies")
    (scene.backups / FILE).rename(scene.volume("copies") / FILE)
    assert FILE in scene.restore(LIST.replace(" ", " --claim=copies --image=other:1 ", 1))
    assert scene.jobs[-1]["spec"]["template"]["spec"]["containers"][0]["image"] == "other:1"


@pytest.mark.parametrize(
    ("values", "reason"),
    [
        ("store.type=memory", 'its store is "memory"'),
        ("store.type=sql,store.sql.source=a", 'its store is "sql"'),
        ("store.ft.group=a,stan.replicas=2,store.volume.persistentVolumeClaim.claimName=a", "FT groups"),
        ("store.volume.enabled=false", "is not on a volume claim"),
        (f"{EXISTING_CLAIM}=stan-backups", "the backups are on a claim of the servers"),
        ("'container.merge.args={-c,/etc/stan-config/stan.conf,-dir,/data/stan/a}'", "its arguments override"),
        ("fullnameOverride=other", 'has no StatefulSet "stan"'),
        ("stan.clusterID=other", 'is a backup of cluster "test-cluster"'),
    ],
)
@pytest.mark.spec("O1195")
@pytest.mark.full
def test_release_that_cannot_be_restored_is_refused(scene, values, reason):
    install(scene, values)
    assert_refuses(scene, UNATTENDED, reason)


@pytest.mark.spec("O1195")
@pytest.mark.full
def test_missing_or_damaged_file_is_refused(scene):
    install(scene)
    assert_refuses(scene, f"{UNATTENDED}.typo", "no such file")
    assert_refuses(scene, UNATTENDED.replace(FILE, "'stan.*.backup'"), "allowed: one name")
    file = scene.backups / FILE
    file.write_bytes(file.read_bytes().replace(b"identity", b"IDENTITY"))
    assert_refuses(scene, UNATTENDED, "checksum")


@pytest.mark.spec("O1195")
@pytest.mark.full
def test_empty_backup_is_restored_only_on_request(scene, tmp_path):
    with ServerProcess(directory=tmp_path / "empty"):
        pass
    assert in_process("backup", "--yes", f"--dir={tmp_path}/empty", str(scene.backups / FILE)).status == 0
    install(scene)
    assert_refuses(scene, UNATTENDED, "has no messages")
    scene.restore(UNATTENDED.replace("--yes", "--yes --allow-empty"))
    assert with_old_data(scene) == set()


@pytest.mark.spec("O1195")
@pytest.mark.full
def test_possibly_incomplete_backup_is_restored_only_on_request(scene, tmp_path):
    restore(scene.backups / FILE, tmp_path / "stopped")
    (tmp_path / "job").mkdir()
    assert in_process("backup", f"--dir={tmp_path}/stopped", f"--into={tmp_path}/job").status == 1
    next((tmp_path / "job").iterdir()).replace(scene.backups / FILE)
    install(scene)
    assert_refuses(scene, UNATTENDED, "It needs --allow-incomplete")
    scene.restore(UNATTENDED.replace("--yes", "--yes --allow-incomplete"))
    assert_restored(scene)


@pytest.mark.full
def test_file_that_is_pruned_after_it_was_verified_leaves_the_data(scene):
    install(scene)
    before = specs(scene)
    prune = f'[ "$3" != patch ] || rm -f {scene.backups / FILE}'
    assert "may have pruned it" in scene.restore(UNATTENDED, status=1, after_change=prune)
    assert specs(scene) == before
    assert with_old_data(scene) == {"data-stan-0"}


@pytest.mark.spec("O1196")
@pytest.mark.full
@pytest.mark.timeout(800)
def test_restore_finishes_although_it_is_killed_after_every_change(scene, tmp_path):
    """Each run is killed after the first change that no earlier run has made, so the next one starts from there."""
    install(scene, f"{NIGHTLY},stan.replicas=3,store.volume.storageClass=fast")
    scene.run("kubectl create job running --from=cronjob/stan-backup")
    scene.get("persistentvolumeclaims/data-stan-1/status", {"status": {"phase": "Bound"}})
    scene.get("persistentvolumeclaims/data-stan-1", {"spec": {"resources": {"requests": {"storage": "1Ti"}}}})
    claims = {name: claim["spec"] for name, claim in scene.claims().items()}
    before = specs(scene)

    # A run makes some changes several times, so a change is identified by its number too. Once the first claim is
    # annotated, runs only start the servers, and the numbers begin again.
    kill_if_new = f"""
        cd {tmp_path}
        key="$(grep -cFx "$change" changes) $change"
        grep -qFx "$key" seen && exit
        echo "$key" >>seen
        [ "$3" != annotate ] || : >seen
        kill -KILL 0"""
    kills = []
    while "stan/restore-replicas" in str(scene.get("statefulsets")) or with_old_data(scene):
        scene.restore(UNATTENDED, status=KILLED, after_change=kill_if_new)
        kills.append(scene.changes()[-1])
    print(*kills, sep="\n")

    assert "no data was deleted" in scene.restore(UNATTENDED)
    assert_restored(scene)
    assert specs(scene) == before
    assert {name: claim["spec"] for name, claim in scene.claims().items()} == claims


@pytest.mark.spec("O1196")
@pytest.mark.full
def test_repeated_command_keeps_the_messages_of_servers_that_have_started_again(scene):
    install(scene, f"{NIGHTLY},stan.replicas=3")
    scene.get("cronjobs/stan-backup", {"spec": {"suspend": True}})
    before = specs(scene)
    scene.restore(UNATTENDED, status=KILLED, after_change='[ "$4" != pvc ] || kill -KILL 0')
    scene.run("kubectl scale statefulset/stan --replicas=3")
    fill(scene)
    assert_refuses(scene, UNATTENDED, "may have run since")
    assert_refuses(scene, UNATTENDED, "Nothing was changed", answer="no")

    # This run is killed as soon as it has started the servers.
    has_started = """case "$*" in *'"replicas": 3}'*) kill -KILL 0 ;; esac"""
    scene.restore(UNATTENDED, status=KILLED, after_change=has_started, answer="yes")
    assert with_old_data(scene) == set()
    fill(scene)
    for _ in range(2):
        output = scene.restore(UNATTENDED)
        assert with_old_data(scene) == scene.claims().keys()
        assert specs(scene) == before

    scene.restore(f"{output.splitlines()[-1]} && {UNATTENDED}")
    assert with_old_data(scene) == set()


@pytest.mark.full
def test_stopped_servers_stay_stopped_and_their_claims_grow_to_the_template(scene):
    scene.create_claim("data-stan-0")
    install(scene, "stan.replicas=3")
    scene.run("kubectl scale statefulset/stan --replicas=0")
    scene.restore(UNATTENDED)
    assert scene.get("statefulsets/stan")["spec"]["replicas"] == 0
    assert [one["spec"]["resources"]["requests"]["storage"] for one in scene.claims().values()] == ["10Gi"] * 3


@pytest.mark.full
def test_later_restore_keeps_an_enlarged_claim_and_a_dated_copy(scene):
    install(scene, "stan.replicas=3,store.volume.storageClass=fast")
    scene.create_claim("data-stan-20270102")
    copy = scene.claims()["data-stan-20270102"]["metadata"]["uid"]
    scene.restore(UNATTENDED, status=KILLED, after_change='[ "$3" != patch ] || kill -KILL 0')
    assert "data-stan-1/10Gi" in scene.get("statefulsets/stan")["metadata"]["annotations"]["stan/restore-claims"]

    scene.get("persistentvolumeclaims/data-stan-1/status", {"status": {"phase": "Bound"}})
    scene.get("persistentvolumeclaims/data-stan-1", {"spec": {"resources": {"requests": {"storage": "1Ti"}}}})
    scene.restore(UNATTENDED)
    assert scene.claims()["data-stan-1"]["spec"]["resources"]["requests"]["storage"] == "1Ti"
    assert scene.claims()["data-stan-20270102"]["metadata"]["uid"] == copy


@pytest.mark.full
def test_claim_sizes_are_compared_with_the_awk_of_busybox(scene, tmp_path):
    (tmp_path / "awk").symlink_to(shutil.which("busybox") or pytest.skip("needs busybox: run tools/setup all"))
    install(scene, f"{NIGHTLY},stan.replicas=3,store.volume.storageClass=fast")
    # The template's 10Gi are 10.7G.
    for claim, size in (("data-stan-1", "11G"), ("data-stan-2", "1Ti")):
        scene.get(f"persistentvolumeclaims/{claim}/status", {"status": {"phase": "Bound"}})
        scene.get(f"persistentvolumeclaims/{claim}", {"spec": {"resources": {"requests": {"storage": size}}}})
    scene.restore(UNATTENDED)
    assert_restored(scene)
    sizes = [one["spec"]["resources"]["requests"]["storage"] for one in scene.claims().values()]
    assert sizes == ["10Gi", "11G", "1Ti"]


@pytest.mark.parametrize("has_schedule", [True, pytest.param(False, marks=pytest.mark.full)])
def test_jobs_have_the_metadata_of_the_backup_jobs(scene, tmp_path, has_schedule):
    annotations = {"sidecar.istio.io/inject": "false", "note": 'a: "b"\n\\n {c}: '}
    metadata = {"metadata": {"annotations": annotations}}
    merge = metadata | {"spec": {"template": metadata}}
    backup = {"cronJob": {"merge": {"spec": {"jobTemplate": merge}}}}
    if not has_schedule:
        backup = {"schedule": "", "restoreJob": {"merge": merge}}
    values = {
        "commonLabels": {"team": "orders"},
        "backup": {"claimName": "stan-backups", "schedule": "@daily"} | backup,
    }
    (tmp_path / "values.json").write_text(json.dumps(values))
    scene.run(f"{INSTALL} --values {tmp_path}/values.json")

    scene.restore(LIST)
    (job,) = scene.jobs
    for found in (job["metadata"], job["spec"]["template"]["metadata"]):
        assert found["labels"].items() >= {"team": "orders", "app.kubernetes.io/name": "stan-backup"}.items()
        assert found["annotations"] == annotations


@pytest.mark.full
def test_cron_job_without_pod_labels_leaves_those_of_the_script(scene):
    install(scene)
    scene.get("cronjobs/stan-backup", {"spec": {"jobTemplate": {"spec": {"template": {"metadata": None}}}}})
    scene.restore(LIST)
    assert scene.jobs[0]["spec"]["template"]["metadata"]["labels"]["app.kubernetes.io/name"] == "stan-backup"


@pytest.mark.full
def test_missing_claim_of_the_backups_is_refused(scene):
    install(scene, "backup.claimName=copies")
    scene.create_claim("copies")
    scene.run("kubectl delete pvc stan-backups")
    for command in (LIST, UNATTENDED):
        assert 'no claim "stan-backups": pass --claim=NAME' in scene.restore(command, status=1)
        assert scene.changes() == []
    scene.restore(LIST.replace(" ", " --claim=copies ", 1))


@pytest.mark.full
def test_warnings_of_a_waiting_job_and_its_pod_are_printed_once(scene):
    def add_event(kind, uid, message):
        subject = {"namespace": scene.namespace, "name": "stan-list", "uid": uid}
        event = {"type": kind, "reason": "Cause", "message": message, "involvedObject": subject}
        scene.create({"apiVersion": "v1", "kind": "Event", "metadata": {"name": token_hex(4)}, **event})

    has_pod = has_later_event = False

    def has_printed_all(output):
        nonlocal has_pod, has_later_event
        if "Waiting for job" in output and not has_pod:
            scene.run("kubectl run waiting --image=none --labels=job-name=stan-list")
            add_event("Warning", "earlier-job", "outdated")
            add_event("Normal", scene.get("pods/waiting")["metadata"]["uid"], "ordinary")
            add_event("Warning", scene.get("jobs/stan-list")["metadata"]["uid"], "over the [limit] *")
            has_pod = True
        if "limit" in output and not has_later_event:
            add_event("Warning", scene.get("pods/waiting")["metadata"]["uid"], "no machine")
            has_later_event = True
        return "no machine" in output

    install(scene)
    assert scene.restore(LIST, may_run_jobs=has_printed_all).splitlines()[:3] == [
        "Waiting for job/stan-list",
        "Warning: Cause: over the [limit] *",
        "Warning: Cause: no machine",
    ]


@pytest.mark.full
def test_forced_deletion_is_printed_only_for_pods_whose_grace_period_is_over(scene):
    """No kubelet confirms that a pod on a machine has stopped."""
    install(scene, f"{NIGHTLY},stan.replicas=3")
    scene.run("kubectl create job running --from=cronjob/stan-backup")
    job = scene.get("jobs/running")
    owner = {"apiVersion": "batch/v1", "kind": "Job", "name": "running", "uid": job["metadata"]["uid"]}
    backup = {"name": "backup", "ownerReferences": [owner | {"blockOwnerDeletion": True}]}
    scene.create({"apiVersion": "v1", "kind": "Pod", "metadata": backup, "spec": job["spec"]["template"]["spec"]})
    for pod, grace_s in (("backup", 1), ("stan-0", 3600), ("stan-1", 1)):
        scene.create({"apiVersion": "v1", "kind": "Binding", "metadata": {"name": pod}, "target": {"name": "dead"}})
        scene.run(f"kubectl delete pod {pod} --wait=false --grace-period={grace_s}")

    forced = []

    def follow_advice(output):
        commands = re.findall(r"(?m)^kubectl .* --force.*(?=\n)", output)
        if len(commands) == 2 and not forced:
            assert with_old_data(scene) == scene.claims().keys()
            forced.extend(commands)
            scene.run(" && ".join([*commands, "kubectl delete pod stan-0 --force"]))
        return True

    output = scene.restore(UNATTENDED, may_run_jobs=follow_advice)
    assert "stan-1 only if dead is powered off" in output
    assert re.findall(r"delete pod (\S+) --force", output) == ["backup", "stan-1"]
    assert_restored(scene)


@pytest.mark.parametrize("is_scaled_up", [True, pytest.param(False, marks=pytest.mark.full)])
@pytest.mark.spec("O1196")
def test_last_line_of_an_interrupted_restore_cancels_it(scene, is_scaled_up):
    install(scene, f"{NIGHTLY},stan.replicas=3")
    before = specs(scene), scene.claims()
    output = scene.restore(UNATTENDED, status=1, after_change=INTERRUPT_AT_SUSPEND)
    assert scene.get("cronjobs/stan-backup")["spec"]["suspend"]
    if is_scaled_up:
        scene.run("kubectl scale statefulset/stan --replicas=3")

    assert "Cancelled" in scene.restore(output.splitlines()[-1].partition(": ")[2])
    assert (specs(scene), scene.claims()) == before
    assert with_old_data(scene) == scene.claims().keys()
    assert "stan/restore" not in str(scene.get("statefulsets/stan")["metadata"]["annotations"])


@pytest.mark.spec("O1196")
@pytest.mark.full
def test_cancellation_survives_repetitions_and_keeps_a_suspended_schedule(scene):
    install(scene, f"{NIGHTLY},{EXISTING_CLAIM}=mine")
    scene.create_claim("mine")
    fill(scene)
    scene.get("cronjobs/stan-backup", {"spec": {"suspend": True}})
    before = specs(scene)
    for _ in range(2):
        scene.restore(UNATTENDED, status=1, after_change=INTERRUPT_AT_SUSPEND)
    assert "--cancel" in scene.restore(RESTORE, status=1, answer="no").splitlines()[-1]
    scene.restore(f"{CANCEL} {FILE}", status=2)

    scene.restore(CANCEL, status=KILLED, after_change='[ "$3" != patch ] || kill -KILL 0')
    assert "Cancelled" in scene.restore(CANCEL)
    assert "nothing was changed" in scene.restore(CANCEL)
    assert specs(scene) == before
    assert with_old_data(scene) == {"mine"}


@pytest.mark.spec("O1196")
@pytest.mark.full
def test_restore_cannot_be_cancelled_once_a_claim_is_deleted(scene):
    install(scene, f"{NIGHTLY},stan.replicas=3")
    scene.restore(UNATTENDED, status=1, after_change=INTERRUPT_AT_SUSPEND)
    scene.get("persistentvolumeclaims/data-stan-2", {"metadata": {"finalizers": ["example.com/hold"]}})
    scene.run("kubectl delete pvc data-stan-2 --wait=false")
    assert_refuses(scene, CANCEL, "Cannot cancel")

    # The StatefulSet creates an empty claim of the same name, which a later run must not take for an old one.
    scene.get("persistentvolumeclaims/data-stan-2", {"metadata": {"finalizers": None}})
    scene.run("kubectl scale statefulset/stan --replicas=3")
    scene.wait_pods()
    scene.restore(RESTORE, status=1, after_change=INTERRUPT_AT_SUSPEND, answer="yes")
    assert_refuses(scene, CANCEL, "Cannot cancel")


@pytest.mark.spec("O1196")
@pytest.mark.full
def test_restore_cannot_be_cancelled_once_a_job_may_be_emptying_an_existing_claim(scene):
    scene.create_claim("mine")
    install(scene, f"{NIGHTLY},{EXISTING_CLAIM}=mine")
    lose_reply = '[ "$reply" != "job.batch/stan-restore created" ]'
    assert "--cancel" not in scene.restore(UNATTENDED, status=1, after_change=lose_reply)
    assert "Cannot cancel" in scene.restore(CANCEL, status=1)
    assert scene.changes() == []
