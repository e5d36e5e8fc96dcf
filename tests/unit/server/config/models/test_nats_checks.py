"""The validation of NATS settings, including the max_payload of a cluster (O622, O623)."""

from pathlib import Path

import pytest

from server.cli.evaluate import evaluate
from server.config.models.cluster import ClusterOptions
from server.config.models.model import Options
from server.errors import OptionError


@pytest.mark.spec("O622")
@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"max_payload": 2001, "max_pending": 2000}, "max_payload (2001) cannot be higher than max_pending (2000)"),
        ({"max_payload": 300 << 20}, "max_payload (314572800) cannot be higher than max_pending (268435456)"),
        ({"max_payload": 65 << 20, "max_pending": 0}, "cannot be higher than max_pending (67108864)"),
        ({"max_pending": 2000}, "max_payload (1048576) cannot be higher than max_pending (2000)"),
        ({"max_payload": 8}, "max_payload must be at least 170 bytes, got 8"),
        ({"max_payload": 130}, "max_payload must be at least 170 bytes, got 130"),
        ({"max_payload": -5}, "max_payload must be at least 170 bytes, got -5"),
        ({"ping_interval": "-1s"}, 'ping_interval must be positive, got "-1s"'),
        ({"client_advertise": "nats://a:4222"}, "client_advertise must be host or host:port"),
        ({"client_advertise": "nats://ann:hush@a:4222"}, 'got "a:4222"'),
        ({"cluster": {"Port": 6222, "Advertise": "::1"}}, "cluster.advertise must be host or host:port"),
        ({"leafnodes": {"listen": ":7422", "advertise": "a:b"}}, "leafnodes.advertise must be host or host:port"),
    ],
)
def test_invalid_settings_are_refused_unless_nats_is_external(settings: dict[str, object], text: str) -> None:
    with pytest.raises(OptionError) as caught:
        Options(nats_settings=settings)
    assert text in str(caught.value)
    assert Options(nats_settings=settings, nats_urls=("nats://a:4222",)).nats_settings == settings


@pytest.mark.spec("O622")
@pytest.mark.parametrize(
    "settings",
    [
        {"max_payload": 2000, "max_pending": 2000},
        {"max_payload": 0},
        {"max_payload": -1, "max_pending": 2000},
        {"max_payload": "much", "max_pending": [], "ping_interval": "often", "cluster": 1},
        *({"client_advertise": one} for one in ("", "a", "a:1", "a:-1", ":1", "[::1]", "[::1]:1")),
        {"cluster": {"advertise": "unused:without:port"}},
    ],
)
def test_other_settings_are_accepted_or_left_for_nats_to_check(settings: dict[str, object]) -> None:
    assert Options(nats_settings=settings).nats_settings == settings


@pytest.mark.spec("O622")
@pytest.mark.parametrize(("payload", "is_warned"), [(101, True), (133, True), (134, False)])
def test_max_payload_that_only_clients_without_pings_can_use_causes_a_warning(
    tmp_path: Path, payload: int, is_warned: bool
) -> None:
    (tmp_path / "c").write_text(f"max_payload: {payload}\nstreaming {{ id: orders }}")
    warnings = evaluate({"c": str(tmp_path / "c")}, {}).warnings
    assert ["at least 134 bytes" in warning for warning in warnings] == [True] * is_warned


@pytest.mark.spec("O623")
@pytest.mark.parametrize(("peers", "least"), [((), 1444), (("a", "b" * 11), 1454)])
def test_cluster_refuses_a_max_payload_that_is_too_small(peers: tuple[str, ...], least: int) -> None:
    """The minimum depends on the length of the node IDs, which every message between nodes contains."""
    cluster = ClusterOptions(node_id="a", peers=peers)
    Options(store="FILE", dir="d", cluster=cluster, nats_settings={"max_payload": least})
    with pytest.raises(
        OptionError, match=f"max_payload must be at least {least} bytes in this cluster, got {least - 1}"
    ):
        Options(store="FILE", dir="d", cluster=cluster, nats_settings={"max_payload": least - 1})


@pytest.mark.spec("O400")
def test_clustering_with_the_memory_store_is_refused_even_if_the_store_type_is_in_lower_case() -> None:
    """nats-streaming-server refuses only `MEMORY`, and starts a cluster with `memory`."""
    with pytest.raises(OptionError, match="clustering mode not supported with MEMORY store type"):
        Options(store="memory", cluster=ClusterOptions())
