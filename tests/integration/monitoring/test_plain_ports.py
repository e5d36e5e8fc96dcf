"""No port that the operator has not asked for shows the NATS server's clients in plain text."""

import json
import ssl
from pathlib import Path
from urllib.request import urlopen

import pytest
import trustme

from tests.support.monitoring.pages import fetch
from tests.support.network.certificates import write_authority, write_certificate
from tests.support.network.ports import HOST, free_port
from tests.support.servers.server_process import ServerProcess

LISTEN = "0A"


def ports_of_nats(server: ServerProcess) -> set[int]:
    (child,) = Path(f"/proc/{server.pid}/task/{server.pid}/children").read_text().split()
    sockets = {link.readlink().name for link in Path(f"/proc/{child}/fd").iterdir()}
    rows = [row.split() for row in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return {int(row[1][-4:], 16) for row in rows if row[3] == LISTEN and f"socket:[{row[9]}]" in sockets}


@pytest.mark.spec("O114")
def test_mirror_opens_no_monitoring_port(tmp_path: Path) -> None:
    (tmp_path / "stan.conf").write_text('streaming { jetstream { mirror: ["orders"] } }')
    with ServerProcess(options=("-c", str(tmp_path / "stan.conf"))) as server:
        assert ports_of_nats(server) == {server.port}


@pytest.mark.spec("O114", "O303")
def test_nats_endpoints_need_tls_on_loopback_too_if_monitoring_does(tmp_path: Path) -> None:
    authority, port = trustme.CA(), free_port()
    files = write_certificate(authority, tmp_path, "server", HOST)
    context = ssl.create_default_context()
    authority.configure_trust(context)
    options = ("-ms", str(port), "--tlscert", str(files.cert), "--tlskey", str(files.key))

    with ServerProcess(store="MEMORY", options=options) as server:
        with urlopen(f"https://{HOST}:{port}/connz", context=context) as response:
            assert json.load(response)["num_connections"] > 0
        with urlopen(f"https://{HOST}:{port}/metrics", context=context) as response:
            assert b"\ngnatsd_varz_connections" in response.read()

        (inner,) = ports_of_nats(server) - {server.port}
        refusal = fetch(f"http://{HOST}:{inner}/connz")
        assert (refusal.status, "HTTP request to an HTTPS server" in refusal.text) == (400, True)


@pytest.mark.spec("O303")
@pytest.mark.parametrize("has_client_certificate", [True, False])
def test_nats_endpoints_answer_with_revocation_checks(tmp_path: Path, *, has_client_certificate: bool) -> None:
    """With `ocsp_peer`, the monitoring port of nats-server demands a client certificate, as its client port does."""
    authority, port = trustme.CA(), free_port()
    clients = trustme.CA() if has_client_certificate else authority
    own = write_certificate(authority, tmp_path, "server", HOST)
    ca = write_authority(clients, tmp_path / "ca.pem")
    tls = f'cert_file: "{own.cert}", key_file: "{own.key}", ca_file: "{ca}", timeout: 30, verify: true, ocsp_peer: true'
    (tmp_path / "stan.conf").write_text(f"tls {{ {tls} }}\nocsp_cache: false")
    options = ("-c", str(tmp_path / "stan.conf"), "-ms", str(port))
    if has_client_certificate:
        client = write_certificate(clients, tmp_path, "client", "stan")
        options += ("-tls_client_cert", client.cert, "-tls_client_key", client.key)
    context = ssl.create_default_context()
    authority.configure_trust(context)

    with ServerProcess(store="MEMORY", options=options):
        assert fetch(f"https://{HOST}:{port}/healthz", context=context).status == 200
        assert "\ngnatsd_varz_connections" in fetch(f"https://{HOST}:{port}/metrics", context=context).text
