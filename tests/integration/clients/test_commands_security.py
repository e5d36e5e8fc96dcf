"""The command-line tools connect to a server that requires TLS and a password."""

from pathlib import Path

import pytest
import trustme

from tests.support.commands.admin_process import TIMEOUT_S, environment, in_process
from tests.support.network.certificates import write_authority, write_certificate
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.warm_python import run


def tls_block(directory: Path, settings: str) -> str:
    """Return a `tls` block with a new certificate, whose CA is written to `trusted/ca.pem`."""
    authority = trustme.CA()
    (directory / "trusted").mkdir()
    write_authority(authority, directory / "trusted/ca.pem")
    cert, key = write_certificate(authority, directory, "server", HOST)
    return f'tls {{ cert_file: "{cert}", key_file: "{key}", {settings} }}'


@pytest.mark.spec("O1061", "O1062", "O1063")
@pytest.mark.parametrize("value", ["true", '"auto"', "false"])
def test_commands_connect_with_any_handshake_first_setting(tmp_path: Path, value: str) -> None:
    config = tmp_path / "stan.conf"
    config.write_text(tls_block(tmp_path, f"timeout: 60, handshake_first: {value}"))
    options = ("-c", str(config), "-allow_data_requests", "--user", "alice", "--pass", "secret")
    with ServerProcess(store="MEMORY", options=options) as server:
        url = f"tls://{HOST}:{server.port}"
        connection = ("-s", url, "-cd", str(tmp_path / "trusted"), "-u", "alice")
        for command, *words in (("pub", "orders", "tea"), ("bench", "-ns", "1", "-n", "2", "orders")):
            variables = environment(STAN_PASSWORD="secret")
            done = run(f"server.commands.{command}", (*connection, *words), environment=variables, timeout_s=TIMEOUT_S)
            assert done.returncode == 0, done.stderr

        connection = ("--server", url, "--tls_client_cacert", str(tmp_path / "trusted/ca.pem"), "--user", "alice")
        purge = ("channels", "purge", "orders", "--yes", "--actor", "ann")
        assert in_process(*purge, *connection, STAN_PASSWORD="secret") == (0, "purged: 1 channel, 3 messages\n", "")
        assert 'by="ann@' in server.wait_for_log("Removal: ")


@pytest.mark.spec("O1062")
def test_server_connects_to_an_external_nats_server_with_handshake_first(tmp_path: Path) -> None:
    config = tmp_path / "stan.conf"
    config.write_text(tls_block(tmp_path, "timeout: 60, handshake_first: true"))
    with ServerProcess(store="MEMORY", options=("-c", str(config))) as host:
        options = ("-ns", host.url, "-cid", "other", "-tls_client_cacert", str(tmp_path / "trusted/ca.pem"))
        with ServerProcess(store="MEMORY", options=options) as server:
            assert server.is_running


@pytest.mark.spec("O1062")
def test_plain_url_gets_a_hint_if_the_server_expects_tls_first(tmp_path: Path) -> None:
    with NatsProcess(configuration=tls_block(tmp_path, "timeout: 0.1, handshake_first: true")) as nats:
        assert "use a tls:// URL" in in_process("cluster", "peers", "--server", nats.url).err
