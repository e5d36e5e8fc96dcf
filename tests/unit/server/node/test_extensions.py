"""Which extension modules a server imports. Each case runs in a new process."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[4]

PROGRAM = """
import sys
from unittest.mock import MagicMock
from server.config.models.jetstream import JetStreamOptions
from server.node.extensions import build_extensions
from server.node.launch import _import_server

def print_extensions():
    print(*(name.removeprefix("server.extensions.") for name in sys.modules if name.startswith("server.extensions.")))

port = MagicMock()
options = port.options
options.cluster_id = "test"
options.jetstream = JetStreamOptions(mirror=("foo",) if "mirror" in sys.argv else ())
options.cluster_group = "eu" if "group" in sys.argv else ""
options.partitioning = "partitioning" in sys.argv
options.allow_data_requests = "requests" in sys.argv
options.ft_group = ""
_import_server(options)
print_extensions()
build_extensions(port, MagicMock() if options.jetstream.is_used else None)
print_extensions()
"""

SERVICES = {"data_api.service", "jetstream.mirrors", "moves.service", "outbox.service", "owners.service"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("features", "expected"),
    [
        ("", set()),
        ("partitioning requests", {"data_api.service"}),
        ("mirror partitioning group", SERVICES - {"data_api.service"}),
        ("mirror partitioning group requests", SERVICES),
    ],
)
def test_startup_imports_exactly_what_a_leader_needs(features, expected):
    command = [sys.executable, "-c", PROGRAM, *features.split()]
    done = subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True)
    at_startup, as_leader = (set(line.split()) for line in done.stdout.splitlines())
    assert at_startup & SERVICES == expected
    assert as_leader == at_startup
