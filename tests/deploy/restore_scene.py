"""Runs deploy/k8s/restore.sh against a real control plane, and stands in for the kubelet that would run its Jobs.

A Job's command runs as a process, with the real `stan-admin`. Each claim is a directory that is named after its UID.
"""

import base64
import json
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from urllib.error import HTTPError

from tests.deploy.control_plane import TIMEOUT_S, ControlPlane
from tests.deploy.pods import Manifest
from tests.support.commands.admin_process import in_process
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import REPOSITORY

KUBECTL: Final = """#!/bin/sh
case " $* " in *" logs "*) exec cat {home}/log ;; esac
case " $* " in *" --local "* | *" get "*) exec {kubectl} "$@" ;; esac
reply=$({kubectl} "$@") || exit
[ -n "$reply" ] || exit 0
echo "$reply"
change=$(echo "$3 $4 ${{reply% (no change)}} $(printf %.38s "${{7-}}")" | tr '\\n' ' ')
echo "$change" >>{home}/changes
eval "$AFTER_CHANGE"
"""
"""A kubectl that serves the log of the last Job, and runs a command after each request that changes something."""

CLAIM: Final = """{{"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {{"name": "{}"}},
"spec": {{"accessModes": ["ReadWriteOnce"], "resources": {{"requests": {{"storage": "1Gi"}}}}}}}}"""

PAST: Final = "2020-01-01T00:00:00Z"


class Scene:
    """A namespace with the claim `stan-backups`, whose files are in `backups`."""

    def __init__(self, plane: ControlPlane, namespace: str, home: Path) -> None:
        self._plane = plane
        self._home = home
        self.namespace = namespace
        self.admin: Callable[..., tuple[int, str, str]] = in_process
        """Runs the `stan-admin` of the Jobs' image."""
        self.jobs: list[Manifest] = []
        """The Jobs that have run."""

        (home / "kubectl").write_text(KUBECTL.format(home=home, kubectl=shutil.which("kubectl")))
        (home / "kubectl").chmod(0o755)
        plane.run(f"kubectl create namespace {namespace}")
        self.create_claim("stan-backups")
        self.backups = self.volume("stan-backups")

    def run(self, command: str) -> str:
        return self._plane.run(f"{command} -n {self.namespace}")

    def create(self, manifest: Manifest) -> None:
        self.run(f"echo {shlex.quote(json.dumps(manifest))} | kubectl create -f -")

    def create_claim(self, name: str) -> None:
        self.run(f"echo '{CLAIM.format(name)}' | kubectl create -f -")

    def get(self, path: str, patch: object = None) -> Any:
        """Return the object or list at `path`, such as `statefulsets/stan`, after applying a patch if there is one."""
        groups = {"statefulsets": "apis/apps", "cronjobs": "apis/batch", "jobs": "apis/batch"}
        group = groups.get(path.partition("/")[0], "api")
        return self._plane.request(f"/{group}/v1/namespaces/{self.namespace}/{path}", patch)

    def claims(self) -> dict[str, Manifest]:
        """Return the claims other than that of the backups, by name."""
        found = {one["metadata"]["name"]: one for one in self.get("persistentvolumeclaims")["items"]}
        del found["stan-backups"]
        return found

    def volume(self, claim: str) -> Path:
        directory = self._home / self.get(f"persistentvolumeclaims/{claim}")["metadata"]["uid"]
        directory.mkdir(exist_ok=True)
        return directory

    def wait_pods(self) -> None:
        """Wait until the StatefulSets have created their pods and claims. Some start a pod only after a ready one."""
        count = sum(one["spec"]["replicas"] for one in self.get("statefulsets")["items"])
        ready = {"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}}
        ready["status"]["conditions"][0]["lastTransitionTime"] = PAST

        def has_all() -> bool:
            pods = self.get("pods")["items"]
            for pod in pods:
                with suppress(HTTPError):  # the pod is being deleted
                    self.get(f"pods/{pod['metadata']['name']}/status", ready)
            return len(pods) == count

        wait_until(has_all, f"there are {count} pods")

    def changes(self) -> list[str]:
        """Return a line for each change that the script's last run has made."""
        return (self._home / "changes").read_text().splitlines()

    def restore(
        self,
        command: str,
        *,
        status: int = 0,
        after_change: str = "",
        answer: str | None = None,
        may_run_jobs: Callable[[str], bool] = lambda _: True,
    ) -> str:
        """Run a command line of the script, and return its output. With `answer`, its input is a terminal.

        `may_run_jobs` is called repeatedly with the output so far. Jobs stay pending while it returns False.
        """
        (self._home / "changes").write_text("")
        environment = self._plane.environment | {"RESTORE_POLL_S": "0.1", "AFTER_CHANGE": after_change}
        environment["GOGC"] = "off"  # each kubectl is short-lived
        environment["PATH"] = f"{self._home}:{environment['PATH']}"
        keyboard, terminal = os.openpty()
        os.write(keyboard, f"{answer}\n".encode())

        with (self._home / "output").open("w") as output:
            script = subprocess.Popen(
                ["sh", "-c", command.replace("nats-streaming", self.namespace)],
                cwd=REPOSITORY,
                env=environment,
                stdin=subprocess.DEVNULL if answer is None else terminal,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
        try:
            deadline = time.monotonic() + TIMEOUT_S
            while script.poll() is None and time.monotonic() < deadline:
                if may_run_jobs((self._home / "output").read_text()):
                    self._run_jobs()
                time.sleep(0.1)
        finally:
            if script.poll() is None:
                os.killpg(script.pid, signal.SIGTERM)
            os.close(keyboard)
            os.close(terminal)

        text = (self._home / "output").read_text()
        assert script.wait() == status, text
        return text

    def _run_jobs(self) -> None:
        for job in self.get("jobs")["items"]:
            metadata = job["metadata"]
            is_backup = "ownerReferences" in metadata  # it runs forever
            if is_backup or job["status"] or "deletionTimestamp" in metadata:
                continue
            self.jobs.append(job)
            is_success = self._run_pod(job["spec"]["template"]["spec"])
            kinds = ("SuccessCriteriaMet", "Complete") if is_success else ("FailureTarget", "Failed")
            status = {"startTime": PAST, "conditions": [{"type": kind, "status": "True"} for kind in kinds]}
            if is_success:
                status["completionTime"] = PAST
            with suppress(HTTPError):  # the Job of a killed run may have been deleted
                self.get(f"jobs/{metadata['name']}/status", {"status": status})

    def _run_pod(self, pod: Manifest) -> bool:
        (container,) = pod["containers"]
        claims = {one["name"]: one["persistentVolumeClaim"]["claimName"] for one in pod["volumes"]}
        mounts = {one["mountPath"]: self.volume(claims[one["name"]]) for one in container["volumeMounts"]}

        def on_host(word: str) -> str:
            option, separator, path = word.rpartition("=")
            if path.startswith("./"):
                path = f"{container['workingDir']}/{path}"
            elif path == ".":
                path = container["workingDir"]
            if not path.startswith("/"):
                return word
            (mount,) = (one for one in mounts if Path(path).is_relative_to(one))
            return f"{option}{separator}{mounts[mount] / Path(path).relative_to(mount)}"

        variables = {}
        for variable in container.get("env", []):
            if secret := variable.get("valueFrom", {}).get("secretKeyRef"):
                encoded = self.get(f"secrets/{secret['name']}")["data"][secret["key"]]
                variables[variable["name"]] = base64.b64decode(encoded).decode()

        program, *arguments = map(on_host, container["command"] + container.get("args", []))
        if program == "stan-admin":
            status, out, err = self.admin(*arguments, **variables)
        else:
            done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, check=False)
            status, out, err = done.returncode, done.stdout, done.stderr
        (self._home / "log").write_text(out + err)
        return status == 0
