"""The routes with which the embedded JetStream cannot start, or has to wait for a second server."""

from pathlib import Path

import pytest

from server.cli.evaluate import evaluate
from server.config.embedded.jetstream_routes import startup_error
from server.config.models.model import Evaluation

MIRROR = "streaming { dir: data, jetstream { mirror: [a] } }\n"
SEED = "cluster { port: 6222 }\n"


def evaluated(directory: Path, text: str) -> Evaluation:
    (directory / "stan.conf").write_text(text)
    return evaluate({"c": str(directory / "stan.conf")}, {})


def leaf(account: str) -> str:
    return f'leafnodes {{ remotes: [{{ url: "nats://127.0.0.1:7", account: "{account}" }}] }}\n'


@pytest.mark.spec("O1309")
@pytest.mark.parametrize(
    ("text", "is_refused"),
    [
        (MIRROR, False),
        (SEED, False),
        (MIRROR + SEED, True),
        ("jetstream: true\n" + SEED, True),
        (MIRROR + 'cluster { Listen: "127.0.0.1:-1", routes: [] }', True),
        (MIRROR + 'cluster { listen: "127.0.0.1:0" }', False),
        (MIRROR + "cluster { name: east }", False),
        (MIRROR + "gateway { name: east, port: 7222 }", True),
        (MIRROR + 'cluster { port: 6222, Routes: ["nats://127.0.0.1:6223"] }', False),
        (MIRROR + SEED + leaf("$SYS"), False),
        (MIRROR + SEED + leaf("OPS") + "system_account: OPS", False),
        (MIRROR + SEED + leaf("SHOP"), True),
        (MIRROR + SEED + leaf("KEY") + "operator: operator.jwt", False),
    ],
)
def test_clustered_jetstream_needs_a_route_or_a_hub(tmp_path: Path, text: str, *, is_refused: bool) -> None:
    assert bool(startup_error(evaluated(tmp_path, text).options)) is is_refused


@pytest.mark.spec("O1309")
@pytest.mark.parametrize(
    ("cluster", "is_alone"),
    [
        ('port: 6222, routes: ["nats://localhost:6222"]', True),
        ('listen: "[::1]:6222", routes: ["nats-route://u:p@[::1]:6222/"]', True),
        ('listen: ":6222", advertise: "Seed:6222", routes: ["nats://seed:6222"]', True),
        ('port: 6222, routes: ["nats://127.0.0.1:6223"]', False),
        ('listen: "127.0.0.2:6222", routes: ["nats://127.0.0.1:6222"]', False),
        ('port: 6222, routes: ["nats://127.0.0.1:6222", "nats://other:6222"]', False),
    ],
)
def test_route_to_the_server_itself_causes_a_warning(tmp_path: Path, cluster: str, *, is_alone: bool) -> None:
    found = evaluated(tmp_path, f"{MIRROR}cluster {{ {cluster} }}")
    assert any("leads to this server itself" in warning for warning in found.warnings) is is_alone
    assert evaluated(tmp_path, f"cluster {{ {cluster} }}").warnings == ()
