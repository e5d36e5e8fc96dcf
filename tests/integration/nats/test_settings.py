"""The NATS settings in a configuration file apply to the embedded NATS server and to the connection to it."""

import asyncio
import json
import os
import re
import ssl
from pathlib import Path

import pytest
import trustme

from server.nats.address import parse
from server.nats.dial import Security, dial
from tests.support.clients.raw_client import RawClient
from tests.support.monitoring.pages import fetch, page
from tests.support.network.certificates import CertificateFiles, write_authority, write_certificate
from tests.support.network.nats_process import NatsProcess
from tests.support.network.ports import HOST, free_port
from tests.support.servers.processes import wait_until
from tests.support.servers.server_process import ServerProcess


def configured(path: Path, text: str, *more: str, **options: object) -> ServerProcess:
    """Create a server with this configuration file."""
    path.write_text(text)
    return ServerProcess(store="MEMORY", monitoring=True, options=("-c", str(path), *more), **options)


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, CertificateFiles]:
    """A directory with the CA `ca.pem` and a certificate for a name other than the loopback address."""
    folder, authority = tmp_path_factory.mktemp("tls"), trustme.CA()
    write_authority(authority, folder / "ca.pem")
    return folder, write_certificate(authority, folder, "server", "stan.example")


async def info_of(port: int, context: ssl.SSLContext) -> dict:
    """Return the INFO that a TLS client receives."""
    address = parse(f"tls://{HOST}:{port}")
    dialled = await dial(address, "test", Security(tls_context=lambda: context, server_name="stan.example"))
    await dialled.close()
    return dict(dialled.info)


@pytest.mark.spec("O246")
@pytest.mark.asyncio
@pytest.mark.parametrize("verify", [False, True])
async def test_tls_section_makes_clients_and_the_server_use_tls(
    files: tuple[Path, CertificateFiles], tmp_path: Path, verify: bool
) -> None:
    """The server reaches its embedded NATS server without further options, even with `verify: true`."""
    folder, (cert, key) = files
    text = (
        f'tls {{ timeout: 60, cert_file: "{cert}", key_file: "{key}", '
        f'ca_file: "{folder / "ca.pem"}", verify: {str(verify).lower()} }}'
    )
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    if verify:
        context.load_cert_chain(cert, key)
    with configured(tmp_path / "c", text) as server:
        assert (await info_of(server.port, context))["tls_required"]
        assert "TLS handshake error" not in server.log  # caused by the readiness check
        with pytest.raises(Exception):  # noqa: B017  whatever the library makes of it
            await RawClient.connect(server.url, "plain", timeout_s=2)


@pytest.mark.spec("O97-O101")
@pytest.mark.asyncio
async def test_tls_can_be_configured_on_the_command_line(files: tuple[Path, CertificateFiles], tmp_path: Path) -> None:
    """The --tls options enable TLS, and --tls=false overrides the configuration file's `tls` section."""
    folder, (cert, key) = files
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    words = ("--tls", "--tlscert", cert, "--tlskey", key, "--tlscacert", str(folder / "ca.pem"))
    with configured(tmp_path / "c", "streaming {}", *words) as server:
        assert (await info_of(server.port, context))["tls_required"]
    text = f'tls {{ timeout: 60, cert_file: "{cert}", key_file: "{key}" }}'
    with configured(tmp_path / "c", text, "--tls=false") as server:
        async with await RawClient.connect(server.url, "plain") as client:
            assert (await client.publish("foo", b"x")).error == ""


@pytest.mark.spec("O73-O76", "O81")
def test_server_connects_to_an_external_nats_server_over_tls(files: tuple[Path, CertificateFiles]) -> None:
    """The `-tls_client_*` options supply the client certificate, its key and the CA.

    The start fails if the NATS server's certificate has another name, or if `-secure` is given and NATS offers no TLS.
    """
    folder, (cert, key) = files
    ca = str(folder / "ca.pem")
    text = f'tls {{ timeout: 60, cert_file: "{cert}", key_file: "{key}", ca_file: "{ca}", verify: true }}'
    words = ("-tls_client_cert", cert, "-tls_client_key", key, "-tls_client_cacert", ca)
    with NatsProcess(configuration=text) as nats:
        config = folder / "name.conf"
        config.write_text('streaming { tls { server_name: "stan.example" } }')
        with ServerProcess(store="MEMORY", nats_url=nats.url, options=(*words, "-sc", str(config))) as server:
            assert "Streaming Server is ready" in server.log
        server = ServerProcess(store="MEMORY", nats_url=nats.url, options=words)
        server.spawn()
        line = server.wait_for_log("[FTL]")
        assert "Failed to start: " in line
        assert "certificate" in line
        assert server.wait_end() == 1
        server.remove()
    with NatsProcess() as nats:
        server = ServerProcess(store="MEMORY", nats_url=nats.url, options=("-secure",))
        server.spawn()
        server.wait_for_log("Failed to start: nats: secure connection not available")
        assert server.wait_end() == 1
        server.remove()


@pytest.mark.spec("O115", "O161", "O245")
@pytest.mark.asyncio
async def test_embedded_nats_server_authenticates_the_configured_users(tmp_path: Path) -> None:
    """The streaming server connects as the user that `--user` or its `username` key selects.

    It fails to start if several users are configured and none is selected. No password appears in the log.
    """
    both = "users: [ { user: us, password: hidden-x }, { user: other, password: hidden-y } ]"
    users, as_us = f"authorization {{ {both} }}\n", ("--user", "us", "--pass", "hidden-x")
    for text, words in (
        (users, as_us),
        (f"{users}streaming {{ username: us, password: hidden-x }}", ()),
        (f"{users}streaming {{ username: us, password: hidden-wrong }}", as_us),
        (f"accounts {{ A {{ {both} }} }}", as_us),
        ("authorization { user: other, password: hidden-y }", ()),
    ):
        with configured(tmp_path / "c", text, *words) as server:
            other = await dial(parse(f"nats://other:hidden-y@{HOST}:{server.port}"), "test", Security())
            await other.close()
        assert "hidden-" not in server.log
    server = configured(tmp_path / "c", users)
    server.spawn()
    assert "Authorization Violation" in server.wait_for_log("Failed to start: ")
    assert server.wait_end() == 1
    assert "hidden-" not in server.log
    server.remove()


@pytest.mark.asyncio
async def test_larger_max_payload_applies_to_publishers_store_and_subscribers(tmp_path: Path) -> None:
    with configured(tmp_path / "c", "max_payload: 4MB\nmax_pending: 64MB") as server:
        async with await RawClient.connect(server.url, "me") as client:
            subscription = await client.subscribe("foo")
            data = os.urandom(3_000_000)
            assert (await client.publish("foo", data)).error == ""
            assert (await subscription.next()).data == data


@pytest.mark.spec("O246")
@pytest.mark.asyncio
@pytest.mark.parametrize("value", ["true", '"auto"', '"1h"', "false"])
async def test_tls_first_connection_succeeds_with_any_handshake_first_setting(
    files: tuple[Path, CertificateFiles], tmp_path: Path, value: str
) -> None:
    """The client begins with the TLS handshake, whether or not NATS sends a plaintext INFO first."""
    folder, (cert, key) = files
    text = f'tls {{ timeout: 60, cert_file: "{cert}", key_file: "{key}", handshake_first: {value} }}'
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    with configured(tmp_path / "c", text) as server:
        security = Security(tls_context=lambda: context, server_name="stan.example", tls_first=True)
        dialled = await dial(parse(f"tls://{HOST}:{server.port}"), "test", security)
        is_encrypted = dialled.transport.get_extra_info("ssl_object") is not None
        await dialled.close()
    assert is_encrypted


@pytest.mark.spec("O246")
@pytest.mark.asyncio
@pytest.mark.parametrize("setting", ["tls_first", "detects_tls_first"])
async def test_tls_first_connection_is_retried_after_a_plaintext_info(
    files: tuple[Path, CertificateFiles], setting: str
) -> None:
    """A plaintext INFO from NATS breaks the TLS handshake, so the second attempt reads the INFO first."""
    folder, (cert, key) = files
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    attempts = []

    async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while data := await reader.read(65536):
                writer.write(data)
        finally:
            writer.close()

    async def connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        attempts.append(asyncio.current_task())
        from_server, to_server = await asyncio.open_connection(HOST, nats.port)
        if len(attempts) == 1:
            await reader.read(1)  # the first byte of our handshake
        await asyncio.gather(pass_on(from_server, writer), pass_on(reader, to_server), return_exceptions=True)

    with NatsProcess(configuration=f'tls {{ timeout: 60, cert_file: "{cert}", key_file: "{key}" }}') as nats:
        async with await asyncio.start_server(connect, HOST, 0) as proxy:
            address = parse(f"tls://{HOST}:{proxy.sockets[0].getsockname()[1]}")
            security = Security(tls_context=lambda: context, server_name="stan.example", **{setting: True})
            await (await dial(address, "test", security)).close()
            await asyncio.gather(*attempts)
    assert len(attempts) == 2


@pytest.mark.asyncio
async def test_tls_first_connection_uses_an_info_that_has_already_arrived(files, monkeypatch) -> None:
    folder, (cert, key) = files
    context = ssl.create_default_context(cafile=folder / "ca.pem")
    open_connection = asyncio.open_connection

    async def open_slowly(*arguments, **options):
        reader, writer = await open_connection(*arguments, **options)
        reader.feed_data(await reader.readline())
        return reader, writer

    monkeypatch.setattr(asyncio, "open_connection", open_slowly)
    with NatsProcess(configuration=f'tls {{ timeout: 60, cert_file: "{cert}", key_file: "{key}" }}') as nats:
        security = Security(tls_context=lambda: context, server_name="stan.example", tls_first=True)
        dialled = await dial(parse(f"tls://{HOST}:{nats.port}"), "test", security)
        assert dialled.transport.get_extra_info("ssl_object")
        await dialled.close()


FORMER = """
server_name: "my server"
max_connections: 0
no_header_support: true
write_deadline: "2s"
authorization {
  RIGHTS = { publish: ">", subscribe: { deny: "secret" } }
  users = [ { user: us, password: x, permissions: $RIGHTS } ]
}
no_auth_user: us
"""


@pytest.mark.spec("O112")
@pytest.mark.asyncio
async def test_configuration_that_the_original_accepted_still_works(tmp_path: Path) -> None:
    """The file has settings that newer NATS servers treat differently, such as a space in `server_name`."""
    with configured(tmp_path / "c", FORMER) as server:
        assert page(f"{server.monitoring_url}/varz")["server_name"] == "my_server"
        async with await RawClient.connect(server.url, "me") as client:
            assert (await client.publish("foo", b"x")).error == ""
            client.nats.subscribe("secret", lambda _message: None)
        server.wait_for_log("Subscription Violation")


@pytest.mark.spec("O112")
def test_nats_only_sections_are_passed_through_unchanged(tmp_path: Path) -> None:
    with configured(tmp_path / "c", f'jetstream {{ store_dir: "{tmp_path}/js", max_file: 10MB }}') as server:
        config = page(f"{server.monitoring_url}/jsz")["config"]
        assert (config["max_storage"], config["store_dir"]) == (10 * 1024 * 1024, f"{tmp_path}/js/jetstream")


@pytest.mark.spec("O112")
def test_unknown_configuration_key_is_ignored_with_a_warning(tmp_path: Path) -> None:
    """nats-server itself would refuse the key. The definition of a variable causes no warning."""
    text = 'size = 2MB\nmax_payload: $size\nserver_name: $NAME\nwhat { is: this }\ninclude "more.conf"\n'
    (tmp_path / "more.conf").write_text("max_connections: 77\n")
    environment = {**os.environ, "NAME": "named"}
    with configured(tmp_path / "c", text, environment=environment) as server:
        varz = page(f"{server.monitoring_url}/varz")
        assert (varz["max_payload"], varz["server_name"], varz["max_connections"]) == (2 << 20, "named", 77)
        (line,) = [line for line in server.log.splitlines() if "[WRN]" in line]
        assert line.endswith(f'{tmp_path}/c:4:1: unknown key "what" is ignored')


@pytest.mark.spec("O150", "O151")
def test_cluster_section_without_raft_keys_configures_only_nats(tmp_path: Path) -> None:
    """In a file without a `streaming` section, `cluster` could configure either NATS routes or Raft.

    Here it contains only `listen`, so NATS opens a route port and the streaming server stays standalone.
    """
    text = f'id: flat\nlimits {{ max_channels: 7 }}\ncluster {{ listen: "{HOST}:-1" }}\n'
    with configured(tmp_path / "c", text, cluster_id="flat") as server:
        assert page(f"{server.monitoring_url}/streaming/storez")["limits"]["max_channels"] == 7
        assert page(f"{server.monitoring_url}/streaming/serverz")["state"] == "STANDALONE"
        assert page(f"{server.monitoring_url}/varz")["cluster"]["cluster_port"] > 0


@pytest.mark.spec("O823", "O824")
def test_standalone_server_joins_a_named_nats_cluster(tmp_path: Path) -> None:
    """The embedded NATS server connects its route although the file omits the NATS cluster's name.

    An unknown key in the `cluster` section only causes a warning.
    """
    route = f"nats://{HOST}:{free_port()}"
    text = f'cluster {{ listen: "{HOST}:-1", routes: ["{route}"], what: 1 }}\n'
    with NatsProcess(options=("--cluster", route, "--cluster_name", "n")), configured(tmp_path / "c", text) as server:
        wait_until(lambda: page(f"{server.monitoring_url}/routez")["num_routes"] > 0, "a route")
        assert 'unknown key "cluster.what" is ignored' in server.log


@pytest.mark.spec("O130")
def test_braces_may_enclose_the_whole_file(tmp_path: Path) -> None:
    text = json.dumps({"max_payload": 2_000_000, "streaming": {"store_limits": {"max_msgs": 9}}}, indent=2)
    with configured(tmp_path / "c", text) as server:
        assert page(f"{server.monitoring_url}/streaming/storez")["limits"]["max_msgs"] == 9


@pytest.mark.spec("O505")
@pytest.mark.asyncio
async def test_channel_limits_are_inherited_as_in_the_example_of_the_specification(tmp_path: Path) -> None:
    text = (
        'streaming { limits { max_msgs: 12, channels { "a.>": { max_msgs: 10 }, "a.*": { max_subs: 1 },'
        ' "a.b": { max_msgs: 0 }, c: {} } } }'
    )
    with configured(tmp_path / "c", text) as server:
        async with await RawClient.connect(server.url, "me") as client:
            for channel, left in (("a.x.y", 10), ("a.x", 10), ("a.b", 15), ("c", 12), ("z", 12)):
                for _ in range(15):
                    assert (await client.publish(channel, b"x")).error == ""
                found = page(f"{server.monitoring_url}/streaming/channelsz?channel={channel}")
                assert (channel, found["msgs"]) == (channel, left)


@pytest.mark.spec("O117", "O121", "O180", "O191", "O194")
def test_nats_settings_for_log_rotation_pid_and_ports_files_apply(tmp_path: Path) -> None:
    text = (
        f'logfile: "{tmp_path}/log"\nlogfile_size_limit: 600\nlogfile_max_num: 3\nlogtime_utc: true\n'
        f'pid_file: "{tmp_path}/pid"\nports_file_dir: "{tmp_path}"\n'
    )
    environment = {**os.environ, "TZ": "Asia/Tokyo"}
    path, http = tmp_path / "c", free_port()
    path.write_text(text)
    server = ServerProcess(store="MEMORY", options=("-c", str(path), "-m", str(http)), environment=environment)
    server.spawn()
    try:
        wait_until(lambda: (tmp_path / "pid").exists() and is_ready(http), "readiness", server)
        pid = server.pid
        assert (tmp_path / "pid").read_text() == str(pid)
        ports = json.loads((tmp_path / f"nats-streaming-server_{pid}.ports").read_text())
        assert ports == {"nats": [f"nats://{HOST}:{server.port}"], "monitoring": [f"http://{HOST}:{http}"]}
        assert server.log == ""
        server.stop()  # otherwise a rotation may be in progress
        logs = sorted(tmp_path.glob("log*"))
        assert 2 <= len(logs) <= 3
        text = "".join(path.read_text() for path in logs)
        assert re.search(rf"^\[{pid}\] \d{{4}}/\S+ \S+ \[INF\] STREAM: ", text, re.MULTILINE)
        assert "Rotated log, backup saved as " in text
    finally:
        server.stop()
        server.remove()
    assert not list(tmp_path.glob("*.ports"))


def is_ready(port: int) -> bool:
    """Whether the server serves clients."""
    try:
        return fetch(f"http://{HOST}:{port}/healthz?kind=ready").status == 200
    except OSError:
        return False


@pytest.mark.spec("O172", "O425", "O435-O437")
def test_cluster_settings_are_read_from_the_configuration_file(tmp_path: Path) -> None:
    """A node with Raft timeouts, a secret file and itself as its only peer becomes leader."""
    secret = tmp_path / "secret"
    secret.write_text("s3cret")
    secret.chmod(0o600)
    text = (
        f'streaming {{ store: file, dir: "{tmp_path}/d", cluster {{ node_id: a, peers: [a], log_path: "{tmp_path}/l",'
        f' secret_file: "{secret}", raft_heartbeat_timeout: "3s", raft_election_timeout: "3s",'
        ' raft_lease_timeout: "2s", raft_commit_timeout: "200ms" } }'
    )
    path = tmp_path / "c"
    path.write_text(text)
    with ServerProcess(directory=tmp_path / "d", monitoring=True, options=("-c", str(path))) as server:
        assert page(f"{server.monitoring_url}/streaming/serverz")["node_id"] == "a"
        assert "s3cret" not in server.log
        found = page(f"{server.monitoring_url}/streaming/serverz")
        assert (found["state"], found["role"]) == ("CLUSTERED", "Leader")
