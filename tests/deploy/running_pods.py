"""Runs pods as processes in network namespaces, and manages them as Kubernetes does when manifests are applied."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import aiohttp

from tests.deploy.pods import Manifest, Pod, Secrets, prepare
from tests.support.cluster.client_loop import ClientLoop
from tests.support.cluster.namespaces import Network
from tests.support.servers.processes import LoggedProcess

MONITORING_PORT: Final = 8222
READY_TIMEOUT_S: Final = 90.0
PROBE_PAUSE_S: Final = 0.1


class NotReadyError(Exception):
    """A probe did not succeed in time. The message contains its last response and the pod's log."""


class RunningPods:
    """The pods of one StatefulSet, which `apply` starts.

    `names` lists the possible pods, and `clients` runs coroutines that can reach them.
    """

    def __init__(self, names: Sequence[str], directory: Path) -> None:
        self.network = Network(names)
        try:
            self.clients = ClientLoop(self.network.clients_namespace)
        except BaseException:
            self.network.close()
            raise
        self.processes = {name: LoggedProcess(name) for name in names}
        self._directory = directory

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    @property
    def urls(self) -> list[str]:
        """The client URLs of the pods' NATS servers."""
        return [place.url for place in self.network.places.values()]

    def apply(self, objects: Sequence[Manifest], secrets: Secrets | None = None) -> list[int | None]:
        """Start missing pods, then perform a rolling restart of the others and return their exit statuses.

        Claimed volumes are kept.
        """
        hosts = {name: place.host for name, place in self.network.places.items()}
        pods = prepare(objects, self._directory, hosts=hosts, secrets=secrets)
        old = [pod for pod in pods if self.processes[pod.name].is_running]
        new = [pod for pod in pods if pod not in old]
        for pod in new:
            self.start(pod)
        for pod in new:
            self.wait_ready(pod)
        return [self._restart(pod) for pod in reversed(old)]

    def start(self, pod: Pod) -> None:
        """Start the pod's process."""
        namespace = self.network.places[pod.name].namespace
        self.processes[pod.name].fork_server(pod.arguments, environment=pod.environment, namespace=namespace)

    def wait_ready(self, pod: Pod) -> None:
        """Wait until the pod's readiness probe succeeds. Raises NotReadyError."""
        url = f"http://{self.network.places[pod.name].host}:{MONITORING_PORT}{pod.probes['readiness']}"
        process = self.processes[pod.name]
        answers = ["no answer"]
        try:
            self.clients.call(_wait_served(url, answers, process), timeout_s=READY_TIMEOUT_S)
        except TimeoutError:
            log = "\n".join(process.lines[-40:])
            raise NotReadyError(f"{url}: {answers[-1]}\n{log}") from None

    def _restart(self, pod: Pod) -> int | None:
        status = self.processes[pod.name].stop()
        self.start(pod)
        self.wait_ready(pod)
        return status

    def close(self) -> None:
        """Stop all pods."""
        self.clients.close()
        for process in self.processes.values():
            process.kill()
        self.network.close()


async def _wait_served(url: str, answers: list[str], process: LoggedProcess) -> None:
    """Wait until a request returns 200, recording earlier responses in `answers`.

    Raises TimeoutError if the process has exited.
    """
    async with aiohttp.ClientSession() as session:
        while process.is_running:
            try:
                async with session.get(url) as answer:
                    if answer.status == 200:
                        return
                    answers.append(await answer.text())
            except aiohttp.ClientError as error:
                answers.append(str(error))
            await asyncio.sleep(PROBE_PAUSE_S)
    raise TimeoutError
