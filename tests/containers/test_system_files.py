"""Tests the features that depend on an image's system files: certificate authorities, databases and time zones."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import trustme

from tests.containers.podman import READY, Container, podman
from tests.containers.targets import on_all_targets, run_python
from tests.support.network.certificates import write_authority, write_certificate
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST
from tests.support.stores.databases import DRIVERS, DatabaseServer, shared_server

AUTHORITY = trustme.CA()
NAME = "services.test"


@pytest.fixture(scope="module", params=DRIVERS)
def driver(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="module")
def database(driver: str) -> Iterator[DatabaseServer]:
    """Run a database server with TLS."""
    server = shared_server(driver)
    files = write_certificate(AUTHORITY, server.folder, "tls", NAME)
    for file in files:
        server.give(Path(file))
    options = {
        "mysql": (f"--ssl-cert={files.cert}", f"--ssl-key={files.key}"),
        "postgres": ("ssl=on", f"ssl_cert_file={files.cert}", f"ssl_key_file={files.key}"),
    }
    with server.with_options(*options[driver]):
        yield server


@on_all_targets
def test_server_verifies_nats_and_its_database_with_the_system_cas(
    image: str, driver: str, database: DatabaseServer, tmp_path: Path
) -> None:
    """No public CA signs a test's certificate, so the test's CA replaces the image's bundle."""
    bundle = write_authority(AUTHORITY, tmp_path / "ca.crt")
    options = ("--network", "host", "--add-host", f"{NAME}:{HOST}", "--read-only", "--read-only-tmpfs=false")
    options += ("--volume", f"{bundle}:/etc/ssl/certs/ca-certificates.crt:ro")
    source = database.created().replace(HOST, NAME)
    source += "?tls=true" if driver == "mysql" else " sslmode=verify-full sslrootcert=system"
    files = write_certificate(AUTHORITY, tmp_path, "nats", NAME)
    with NatsProcess(options=("--tls", "--tlscert", files.cert, "--tlskey", files.key)) as nats:
        url = f"tls://{NAME}:{nats.port}"
        arguments = ("-ns", url, "-st", "SQL", "-sql_driver", driver, "-sql_source", source)
        with Container(*arguments, options=options, image=image) as server:
            server.wait_log(READY)
            podman("exec", server.name, "stan-pub", "-s", url, "orders", "tea")
            server.stop()
        with Container(*arguments, options=options, image=image) as server:
            assert "Recovered 1 channel" in server.wait_log(READY)


@on_all_targets
def test_image_has_public_cas_time_zones_utf_8_and_a_temporary_directory(image: str) -> None:
    """Asia/Calcutta is one of the aliases that Debian 13's tzdata lacks."""
    code = """
import sys, tempfile, time, stan_common.tls
print(len(stan_common.tls.system_context().get_ca_certs()) > 100)
print(time.strftime("%z"), sys.getfilesystemencoding(), tempfile.gettempdir())
"""
    with Container(options=("--network", "none", "--env", "TZ=Asia/Calcutta"), image=image) as server:
        server.wait_log(READY)
        assert run_python(server, code).split() == ["True", "+0530", "utf-8", "/tmp"]
