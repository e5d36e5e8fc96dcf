"""Runs a real Kubernetes cluster. Each machine is a network namespace with a kubelet, containerd and kube-proxy.

It is meant to run in the namespaces that tests/containers/run.sh creates, so that nothing outlives them. It differs
from a production cluster in two respects: network policies have no effect, and the machines share a kernel.
"""

import json
import os
import secrets
import shutil
import signal
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import trustme

from server.version import VERSION
from tests.containers.podman import IMAGE, ROOT, TIMEOUT_S, podman, retry, run
from tests.support.cluster.namespaces import CLIENTS, Network, entering
from tests.support.servers.processes import LoggedProcess

PROGRAMS: Final = os.environ.get("KUBERNETES_PROGRAMS", "")
"""The directory with kubectl, helm, kubelet, etcd and the other programs. `tools/check --all containers` sets it."""

POD_ADDRESSES: Final = "10.78.{machine}.0/24"
SERVICE_ADDRESSES: Final = "10.79.0.0/24"
DOMAIN: Final = "cluster.local"
TOKEN: Final = "administrator"
ENTRY: Final = "all"
"""Name of the only entry in each list of a kubeconfig."""

BUILD_TIMEOUT_S: Final = 600.0
VOLUMES: Final = 32
"""The number of 10 GiB volumes on each machine. Volumes are not reused."""

SANDBOX_IMAGE: Final = "localhost/pause:check"
"""The image of the container that holds a pod's network. It only waits."""
SERVER_IMAGE: Final = f"docker.io/library/nats-streaming-server:{VERSION}"
"""The image that the manifests and the chart use by default."""

CONTROL_GROUP: Final = "/kubernetes_check"
"""The control group of all pods. `tools/check --all containers` removes it."""

CONTAINERD: Final = """
version = 2
root = "{folder}/containerd"
state = "{folder}/containers"
[grpc]
address = "{folder}/containerd.sock"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{sandbox}"
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "{folder}/network"
"""

NAME_SERVER: Final = """
. {{
  bind {host}
  errors
  kubernetes {domain} {{
    endpoint {api}
    kubeconfig {login} {entry}
    ttl 1
  }}
}}
"""


class Kubernetes:
    """A cluster whose machines have `VOLUMES` volumes each. It runs from `start` to `close`.

    The directory `folder` must not exist yet.
    """

    def __init__(self, machines: int, folder: Path) -> None:
        self._folder = folder
        self._login = folder / "login.json"
        self._programs: list[LoggedProcess] = []
        self.network = Network([f"machine-{number}" for number in range(1, machines + 1)])
        self.clients_namespace = self.network.clients_namespace
        """The namespace from which clients reach services and pods."""
        self._host = self.network.addresses[CLIENTS]
        self._api = f"https://{self._host}:6443"

    def start(self) -> None:
        """Start the cluster and wait until pods can run. Call `close` even if this fails."""
        self._folder.mkdir()
        self._write("login.json", _login(self._api))
        self._start_api_server()
        self._import_images()
        self._start_controllers()
        self.apply(_storage_class())
        for number, machine in enumerate(self.network.places, start=1):
            self._start_machine(machine, number)
        for machine in self.network.places:  # kubectl fails at once if several objects are missing
            self.kubectl("wait", "--for=create", f"node/{machine}", "--timeout=110s")
        self.kubectl("wait", "--for=condition=Ready", "node", "--all", f"--timeout={TIMEOUT_S:.0f}s")

    def close(self) -> None:
        """Stop everything. The pods exit when the namespaces of run.sh are removed."""
        for program in self._programs:
            program.kill()
        self.network.close()

    def kubectl(self, *arguments: str, stdin: str = "") -> str:
        """Run kubectl from the checkout and return its output."""
        return self._command("kubectl", *arguments, stdin=stdin)

    def helm(self, *arguments: str) -> str:
        """Run helm from the checkout and return its output."""
        return self._command("helm", *arguments)

    def shell(self, script: str) -> str:
        """Run a script that calls kubectl and helm, and return its output. Raises AssertionError if it fails."""
        return self._run(["env", f"PATH={PROGRAMS}:{os.environ['PATH']}", "sh", "-c", script], timeout_s=3 * TIMEOUT_S)

    def apply(self, *objects: Mapping[str, Any]) -> None:
        """Run `kubectl apply` on objects that are not in a file."""
        self.kubectl("apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def create_shared_claim(self, namespace: str, name: str) -> Path:
        """Create a claim that every machine can mount, like a network share, and return its directory."""
        path = self._folder / f"shared-{secrets.token_hex(4)}"
        path.mkdir()
        volume = _volume(path.name, list(self.network.places), path, storage_class="shared")
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": "shared",
            "resources": {"requests": {"storage": "1Gi"}},
        }
        metadata = {"name": name, "namespace": namespace}
        self.apply(volume, {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec})
        return path

    def kill(self, namespace: str, pod: str) -> None:
        """Kill the pod's only container with SIGKILL."""
        path = "{.spec.nodeName} {.status.containerStatuses[0].containerID}"
        machine, container = self.kubectl(
            "--namespace", namespace, "get", "pod", pod, f"--output=jsonpath={path}"
        ).split()
        self._containerd(machine, "tasks", "kill", "--signal=SIGKILL", container.removeprefix("containerd://"))

    @contextmanager
    def dead_machine(self, namespace: str, pod: str) -> Iterator[None]:
        """Freeze the kubelet of the pod's machine, kill the pod, and wait until Kubernetes has noticed."""
        machine = self.kubectl("--namespace", namespace, "get", "pod", pod, "--output=jsonpath={.spec.nodeName}")
        (kubelet,) = (program for program in self._programs if program.name == f"kubelet {machine}")
        os.kill(kubelet.pid, signal.SIGSTOP)
        try:
            self.kill(namespace, pod)
            self.kubectl("wait", "--for=condition=Ready=Unknown", f"node/{machine}", "--timeout=110s")
            yield
        finally:
            os.kill(kubelet.pid, signal.SIGCONT)

    def add_release(self, commit: str, tag: str) -> None:
        """Build the minimal image of an earlier release from the Git history, and give it to every machine."""
        image = f"{SERVER_IMAGE.rpartition(':')[0]}:{tag}"
        source, archive = self._folder / commit, str(self._folder / f"{commit}.tar")
        if source.exists():  # an earlier test has added it
            return
        source.mkdir()
        run("git", "archive", f"--output={archive}", commit)
        run("tar", "-xf", archive, "-C", str(source))
        Path(archive).unlink()

        # With the arguments of run.sh, the layer of the dependencies is cached, unless the release has other locks.
        arguments = (
            f"BASE_IMAGE={os.environ['BASE_IMAGE']}",
            f"BUILD_IMAGE=localhost/python:{Path(os.environ['BUILDER']).stem}",
            "PIP_NO_INDEX=1",
            "PIP_FIND_LINKS=/wheels",
        )
        offline = ("--pull=never", "--network=none", f"--volume={os.environ['WHEELS']}:/wheels:ro")
        options = (*offline, *(f"--build-arg={argument}" for argument in arguments))
        build = ("podman", "build", "--quiet", "--format=docker", *options, "--target=minimal", f"--tag={image}")
        run(*build, str(source), timeout_s=BUILD_TIMEOUT_S)
        podman("save", "--output", archive, image)
        for machine in self.network.places:
            self._containerd(machine, "images", "import", archive)

    def report(self, namespace: str) -> str:
        """Return the pods, events and log tails for a failure report."""
        texts = []
        for words in (
            ("get", "pods", "--output=wide"),
            ("get", "events", "--sort-by=.lastTimestamp"),
            ("logs", "--selector=app.kubernetes.io/name=stan", "--prefix", "--tail=60"),
        ):
            with suppress(AssertionError, subprocess.TimeoutExpired):
                texts.append(self.kubectl("--namespace", namespace, *words))
        return "\n".join(texts)

    def report_ended(self) -> str:
        """Return the log tails of the cluster's programs that have exited unexpectedly."""
        ended = (program for program in self._programs if not program.is_running)
        return "\n".join("\n".join([f"--- {program.name} has ended", *program.lines[-60:]]) for program in ended)

    def _command(self, program: str, *arguments: str, stdin: str = "") -> str:
        return self._run([f"{PROGRAMS}/{program}", *arguments], stdin=stdin)

    def _run(self, command: list[str], *, stdin: str = "", timeout_s: float = TIMEOUT_S) -> str:
        done = subprocess.run(
            [*entering(self.clients_namespace), *command],
            cwd=ROOT,
            env=os.environ | {"KUBECONFIG": str(self._login), "HOME": str(self._folder)},
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
            timeout=timeout_s,
        )
        assert done.returncode == 0, f"{' '.join(command)}: {done.returncode}\n{done.stdout}{done.stderr}"
        return done.stdout

    def _containerd(self, machine: str, *arguments: str) -> None:
        run("ctr", f"--address={self._folder}/{machine}/containerd.sock", "--namespace=k8s.io", *arguments)

    def _write(self, name: str, content: str | Mapping[str, Any]) -> str:
        """Write a new file in the cluster's directory and return its path."""
        path = self._folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(content if isinstance(content, str) else json.dumps(content))
        return str(path)

    def _start(self, name: str, *arguments: str, machine: str = "") -> LoggedProcess:
        """Start a program on one of the machines, or outside them."""
        namespace = self.network.places[machine].namespace if machine else self.clients_namespace
        path = shutil.which(name, path=f"{PROGRAMS}:{os.environ['PATH']}")
        assert path is not None, name
        program = LoggedProcess(f"{name} {machine}")
        program.execute([*entering(namespace), path, *arguments], directory=self._folder)
        self._programs.append(program)
        return program

    def _start_api_server(self) -> None:
        key = self._write("accounts.pem", trustme.CA().private_key_pem.bytes().decode())
        tokens = self._write("tokens", f"{TOKEN},{TOKEN},{TOKEN},system:masters\n")
        etcd = "http://127.0.0.1:2379"
        self._start(
            "etcd", f"--data-dir={self._folder}/etcd", f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}"
        )
        self._start(
            "kube-apiserver",
            f"--etcd-servers={etcd}",
            f"--cert-dir={self._folder}/certificates",
            f"--bind-address={self._host}",
            f"--advertise-address={self._host}",
            f"--service-cluster-ip-range={SERVICE_ADDRESSES}",
            f"--token-auth-file={tokens}",
            "--authorization-mode=AlwaysAllow",
            "--kubelet-preferred-address-types=InternalIP",
            f"--service-account-issuer=https://kubernetes.default.svc.{DOMAIN}",
            f"--service-account-key-file={key}",
            f"--service-account-signing-key-file={key}",
        )

    def _start_controllers(self) -> None:
        retry(lambda: self.kubectl("get", "--raw=/readyz"))
        login, key = f"--kubeconfig={self._login}", f"--service-account-private-key-file={self._folder}/accounts.pem"
        self._start("kube-controller-manager", login, key, "--leader-elect=false", "--pvclaimbinder-sync-period=2s")
        self._start("kube-scheduler", login, "--leader-elect=false")
        names = NAME_SERVER.format(host=self._host, domain=DOMAIN, api=self._api, login=self._login, entry=ENTRY)
        self._start("coredns", "-conf", self._write("names.conf", names))

    def _start_containerd(self, name: str, *, machine: str = "") -> LoggedProcess:
        text = CONTAINERD.format(folder=self._folder / name, sandbox=SANDBOX_IMAGE)
        program = self._start("containerd", f"--config={self._write(f'{name}/containerd.toml', text)}", machine=machine)
        retry(lambda: self._containerd(name, "version"))
        return program

    def _import_images(self) -> None:
        """Unpack the images once. The machines get hard links to the files, and copies of containerd's databases."""
        images = str(self._folder / "images.tar")
        podman("tag", IMAGE, SERVER_IMAGE)
        podman("save", "--multi-image-archive", "--output", images, SERVER_IMAGE, SANDBOX_IMAGE)
        containerd = self._start_containerd("images")
        self._containerd("images", "images", "import", images)
        containerd.stop()
        self._programs.remove(containerd)
        source = self._folder / "images/containerd"
        for machine in self.network.places:
            (self._folder / machine).mkdir()
            run("cp", "--archive", "--link", str(source), str(self._folder / machine))
            for database in (self._folder / machine).glob("containerd/*/*.db"):
                content = database.read_bytes()
                database.unlink()
                database.write_bytes(content)

    def _start_machine(self, machine: str, number: int) -> None:
        place = self.network.places[machine]
        folder = self._folder / machine
        pods = POD_ADDRESSES.format(machine=number)
        for other in (CLIENTS, *self.network.places):
            if other != machine:
                run("ip", "-n", self.network.namespace_of(other), "route", "add", pods, "via", place.host)
        run("ip", "-n", place.namespace, "route", "add", "default", "via", self._host)
        # A machine without pods would not need this, except that it is the route to the services.
        run(*place.prefix, "sh", "-c", "echo 1 >/proc/sys/net/ipv4/ip_forward")
        run("ip", "-n", self.clients_namespace, "route", "replace", SERVICE_ADDRESSES, "via", place.host)
        self._write(f"{machine}/network/pods.conflist", _pod_network(pods, folder))
        self._start_containerd(machine, machine=machine)
        common = (f"--kubeconfig={self._login}", f"--hostname-override={machine}")
        self._start("kube-proxy", *common, "--conntrack-max-per-core=0", "--masquerade-all", machine=machine)
        settings = self._write(f"{machine}/kubelet.json", _kubelet(folder, place.host, self._host))
        directories = (f"--root-dir={folder}/kubelet", f"--cert-dir={folder}/certificates")
        self._start(
            "kubelet", *common, f"--node-ip={place.host}", f"--config={settings}", *directories, machine=machine
        )
        names = [f"{machine}-{volume}" for volume in range(VOLUMES)]
        for name in names:
            (self._folder / name).mkdir()
        self.apply(*(_volume(name, [machine], self._folder / name) for name in names))


def _login(api: str) -> dict[str, Any]:
    """Create a kubeconfig with full permissions."""
    return {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": ENTRY, "cluster": {"server": api, "insecure-skip-tls-verify": True}}],
        "users": [{"name": ENTRY, "user": {"token": TOKEN}}],
        "contexts": [{"name": ENTRY, "context": {"cluster": ENTRY, "user": ENTRY}}],
        "current-context": ENTRY,
    }


def _pod_network(addresses: str, folder: Path) -> dict[str, Any]:
    """Create a pod bridge on the machine, and routes to it on the other machines."""
    return {
        "cniVersion": "0.4.0",
        "name": "pods",
        "plugins": [
            {
                "type": "bridge",
                "bridge": "pods",
                "isGateway": True,
                "hairpinMode": True,
                "ipam": {
                    "type": "host-local",
                    "ranges": [[{"subnet": addresses}]],
                    "routes": [{"dst": "0.0.0.0/0"}],
                    "dataDir": f"{folder}/addresses",
                },
            }
        ],
    }


def _kubelet(folder: Path, host: str, name_server: str) -> dict[str, Any]:
    """Set up a kubelet without authentication and without swap and disk limits."""
    return {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "address": host,
        "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
        "authorization": {"mode": "AlwaysAllow"},
        "cgroupDriver": "cgroupfs",
        "cgroupRoot": CONTROL_GROUP,
        "cgroupsPerQOS": False,
        "featureGates": {"InPlacePodVerticalScaling": False},  # crashes a kubelet 1.34 without cgroupsPerQOS
        "enforceNodeAllocatable": [],
        "failCgroupV1": False,
        "failSwapOn": False,
        "evictionHard": {"nodefs.available": "0%", "imagefs.available": "0%", "memory.available": "0%"},
        "clusterDNS": [name_server],
        "clusterDomain": DOMAIN,
        "resolvConf": "",
        "containerRuntimeEndpoint": f"unix://{folder}/containerd.sock",
        "podLogsDir": f"{folder}/logs",
    }


def _storage_class() -> dict[str, Any]:
    """Define the default storage class. A claim waits for its pod, so that it gets a volume on the pod's machine."""
    return {
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {"name": "local", "annotations": {"storageclass.kubernetes.io/is-default-class": "true"}},
        "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "WaitForFirstConsumer",
    }


def _volume(name: str, machines: list[str], path: Path, storage_class: str = "local") -> dict[str, Any]:
    """Define a persistent volume that is a directory on these machines."""
    here = {"key": "kubernetes.io/hostname", "operator": "In", "values": machines}
    return {
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": name},
        "spec": {
            "capacity": {"storage": "10Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": storage_class,
            "local": {"path": str(path)},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
        },
    }
