"""Runs a real Kubernetes API server and controller manager on loopback. There is no kubelet: tests set pod status."""

import json
import os
import ssl
import subprocess
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from secrets import token_hex
from typing import Any, Final

import trustme

from tests.support.network.ports import free_port
from tests.support.servers.processes import LoggedProcess, wait_until
from tests.support.servers.server_process import REPOSITORY

PROGRAMS: Final = ("etcd", "kube-apiserver", "kube-controller-manager", "kubectl", "helm")
TIMEOUT_S: Final = 90.0


class ControlPlane:
    """A control plane with its files in `directory`. Commands reach it through `environment`."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._port, self._token = directory, free_port(), token_hex()
        self._url = f"https://127.0.0.1:{self._port}"
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(directory), "KUBECONFIG": f"{directory}/kubeconfig"}

    @contextmanager
    def running(self) -> Iterator[None]:
        self._write_credentials()
        with ExitStack() as stack:

            def start(*command: str) -> LoggedProcess:
                program = LoggedProcess(command[0])
                program.execute(command, environment=self.environment, directory=self._directory)
                stack.callback(program.kill)
                return program

            url, peer_url = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
            etcd = start(
                "etcd",
                f"--listen-client-urls={url}",
                f"--advertise-client-urls={url}",
                f"--listen-peer-urls={peer_url}",
            )
            api_server = start(
                "kube-apiserver",
                f"--etcd-servers={url}",
                f"--secure-port={self._port}",
                "--bind-address=127.0.0.1",
                "--advertise-address=127.0.0.1",
                "--endpoint-reconciler-type=none",
                "--tls-cert-file=server.pem",
                "--tls-private-key-file=server.pem",
                "--token-auth-file=tokens",
                "--disable-admission-plugins=ServiceAccount",
                "--service-account-issuer=test",
                "--service-account-key-file=server.pem",
                "--service-account-signing-key-file=server.pem",
            )
            wait_until(self._is_ready, "the API server is ready", etcd, api_server, timeout_s=TIMEOUT_S)
            start(
                "kube-controller-manager",
                "--kubeconfig=kubeconfig",
                "--controllers=statefulset,disruption,garbagecollector,pvc-protection",
                "--kube-api-qps=500",
                "--leader-elect=false",
                "--secure-port=0",
            )
            yield

    def request(self, path: str, patch: object = None) -> Any:
        """Return the object at `path`, after applying a merge patch if there is one."""
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": "application/merge-patch+json"}
        body, method = (json.dumps(patch).encode(), "PATCH") if patch else (None, "GET")
        request = urllib.request.Request(self._url + path, body, headers, method=method)
        try:
            with urllib.request.urlopen(request, context=self._tls, timeout=TIMEOUT_S) as response:
                return json.load(response)
        except urllib.error.HTTPError as error:
            error.close()  # it holds the response
            raise

    def run(self, command: str, *, status: int = 0) -> str:
        """Run a shell command from the checkout, check its exit status, and return its output."""
        done = subprocess.run(
            ["sh", "-ec", command],
            cwd=REPOSITORY,
            env=self.environment,
            capture_output=True,
            text=True,
            check=False,
            timeout=TIMEOUT_S,
        )
        assert done.returncode == status, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout + done.stderr

    def _is_ready(self) -> bool:
        try:
            return bool(self.request("/api/v1/namespaces/default/services/kubernetes"))
        except OSError:
            return False

    def _write_credentials(self) -> None:
        ca = trustme.CA()
        ca.configure_trust(self._tls)
        ca.cert_pem.write_to_path(self._directory / "ca.pem")
        ca.issue_cert("127.0.0.1").private_key_and_cert_chain_pem.write_to_path(self._directory / "server.pem")
        (self._directory / "tokens").write_text(f"{self._token},test,test,system:masters\n")
        kubeconfig = {
            "clusters": [{"name": "test", "cluster": {"server": self._url, "certificate-authority": "ca.pem"}}],
            "users": [{"name": "test", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
            "current-context": "test",
        }
        (self._directory / "kubeconfig").write_text(json.dumps(kubeconfig))
