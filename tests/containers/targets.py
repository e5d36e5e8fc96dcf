"""The images that run.sh builds from the Dockerfile's targets."""

from typing import Final

import pytest

from tests.containers.podman import DROP_IN, Container, podman

DEFAULT: Final = "localhost/nats-streaming-server:default"
MINIMAL: Final = "localhost/nats-streaming-server:minimal"

on_all_targets: Final = pytest.mark.parametrize(
    "image", [DEFAULT, MINIMAL, DROP_IN], ids=["default", "minimal", "drop-in"]
)
on_default_and_minimal: Final = pytest.mark.parametrize("image", [DEFAULT, MINIMAL], ids=["default", "minimal"])
"""Marks a test of the user, the volume or the health check, which the drop-in image does not have."""


def run_python(container: Container, code: str) -> str:
    """Run Python code in a container, which may have no shell, and return its output."""
    return podman("exec", container.name, "python", "-c", code)
