"""The server's configuration file supplies the connection options that a command leaves open."""

from pathlib import Path

import pytest

from server.admin.access.connection import ClusterAddress
from server.admin.access.server_config import VARIABLE, ServerConfig, read_server_config

pytestmark = pytest.mark.spec("O1118")


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> ServerConfig | None:
    path = tmp_path / "stan.conf"
    path.write_text("""streaming {
        id: shop, ns: "nats://a:1, nats://u:p@b:2", username: stan, password: $PASSWORD
        partitioning: true, allow_data_requests: true, cluster { group: eu }
    }""")
    monkeypatch.setenv(VARIABLE, str(path))
    monkeypatch.setenv("PASSWORD", "pa55")
    return read_server_config()


@pytest.mark.parametrize("given", [ClusterAddress(), ClusterAddress(server="nats://a:1,nats://b:2", cluster_id="shop")])
def test_advised_command_connects_as_the_server_does(config: ServerConfig, given: ClusterAddress) -> None:
    address = given.with_defaults_of(config)
    assert (address.cluster_id, address.cluster_group) == ("shop", "eu")
    assert address.urls == ("nats://a:1", "nats://u:p@b:2")
    assert address.security().login.password == "pa55"
    assert config.allows_data_requests


@pytest.mark.parametrize("given", [ClusterAddress(server="nats://c:3"), ClusterAddress(cluster_id="other")])
def test_another_server_or_cluster_gets_no_credentials(config: ServerConfig, given: ClusterAddress) -> None:
    assert given.with_defaults_of(config) == given


def test_own_credentials_take_precedence(config: ServerConfig) -> None:
    assert ClusterAddress(user="ann").with_defaults_of(config).security().login.user == "ann"


@pytest.mark.usefixtures("config")
def test_unusable_file_is_only_a_warning(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.delenv("PASSWORD")
    assert read_server_config() is None
    assert f"{VARIABLE} is ignored" in capsys.readouterr().err
