"""On a machine without the image, the manual's `docker compose up -d` builds it and starts a working cluster.

Docker 26 does not reproduce the race between services that build the same tag, so tests/deploy/test_compose_builds.py
checks the files for that.
"""

import asyncio

import pytest

from tests.containers.podman import TIMEOUT_S, retry, run
from tests.support.monitoring.pages import fetch
from tests.support.servers.divided_channels import publish_to_all

FILES = {"three-nodes": "docker-compose.yml", "three-groups": "deploy/docker/three-groups/docker-compose.yml"}
CHANNELS = ("eu.orders", "us.orders", "asia.orders")
DEFAULT_IMAGE = "nats-streaming-server"


def assert_ready() -> None:
    for port in (8222, 8223, 8224):
        assert fetch(f"http://127.0.0.1:{port}/healthz?kind=ready&leader=1").status == 200


@pytest.mark.asyncio
@pytest.mark.timeout(330)
@pytest.mark.parametrize("file", FILES.values(), ids=list(FILES))
async def test_first_start_builds_the_image_and_serves_a_client_on_every_port(
    file: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("STREAMING_IMAGE")
    compose = ("docker", "compose", "-f", file)
    assert run("docker", "images", "--quiet", DEFAULT_IMAGE).stdout == ""
    try:
        run(*compose, "up", "-d")
        retry(assert_ready)
        async with asyncio.timeout(TIMEOUT_S):
            for port in (4222, 4223, 4224):
                await publish_to_all(f"nats://127.0.0.1:{port}", "test-cluster", CHANNELS)
        running = run(*compose, "ps", "--services", "--status", "running").stdout.split()
        assert sorted(running) == sorted(run(*compose, "config", "--services").stdout.split())
    finally:
        print(run(*compose, "logs", "--tail", "30").stdout)
        run(*compose, "down", "--volumes", "--timeout", "0")
        run("docker", "rmi", "--force", DEFAULT_IMAGE)
