"""A test's server keeps a configuration file's local connections and files, and ignores the others."""

import pytest

from server.config.reading.files import read_files
from server.config.reading.isolation import isolate


def isolated(tmp_path, text):
    (tmp_path / "stan.conf").write_text(text)
    files = read_files(str(tmp_path / "stan.conf"), "", {})
    isolate(files, {}, str(tmp_path / "server"))
    return files


@pytest.mark.parametrize(
    ("text", "is_kept"),
    [
        ("leafnodes { port: 7422 }", True),
        ('cluster { listen: "0.0.0.0:-1", routes: ["nats://a:b@localhost:6222", "nats://[::1]:6222"] }', True),
        ('cluster { port: 6222, Routes: ["nats://localhost.invalid:6222"] }', False),
        ('leafnodes { listen: "192.0.2.1:7422" }', False),
        ('leafnodes { remotes: [{url: "nats://localhost:1@hub.invalid"}] }', False),
        ('HUB: "nats://hub.invalid", leafnodes { remotes: [{url: $HUB}] }', False),
        ('cluster { port: 6222 }, gateway { gateways: [{urls: ["nats://west.invalid"]}] }', False),
    ],
)
def test_connections_are_kept_only_if_all_are_local(tmp_path, text, is_kept):
    assert bool(isolated(tmp_path, text).nats.child.keys() & {"cluster", "gateway", "leafnodes"}) == is_kept


@pytest.mark.parametrize(("path", "is_kept"), [(".", True), ("..", True), ("missing", False), ("../..", False)])
def test_pid_and_ports_files_are_kept_only_in_the_tests_directories(tmp_path, monkeypatch, path, is_kept):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    values = isolated(tmp_path, f'pid_file: "{path}/pid", ports_file_dir: "{path}"').nats.own.values
    assert ("pid_file" in values, "ports_file_dir" in values) == (is_kept, is_kept)


@pytest.mark.spec("O1246")
def test_external_jetstream_and_archive_script_are_ignored_with_a_warning(tmp_path):
    jetstream = 'mirror: [orders], url: "nats://a:secret@127.0.0.1:4222", credentials: c, replicas: 3, domain: hub'
    files = isolated(tmp_path, f"streaming {{ jetstream {{ {jetstream} }}, file {{ slice_archive_script: upload }} }}")
    assert files.streaming.values == {"jetstream.mirror": ("orders",)}
    assert files.warnings == [
        f"An isolated test server ignores the file's {what}: to prevent that, pass isolated=False"
        for what in ("external JetStream (jetstream.url)", "archive script")
    ]


@pytest.mark.spec("O1246")
@pytest.mark.parametrize(("host", "is_kept"), [("localhost:9090", True), ("accounts.invalid", False)])
def test_account_server_is_kept_only_on_this_host(tmp_path, host, is_kept):
    resolver = f"URL(http://{host}/jwt/v1/accounts/)"
    files = isolated(tmp_path, f'resolver: "{resolver}"')
    assert files.nats.child["resolver"] == (resolver if is_kept else "MEMORY")
    assert bool(files.warnings) != is_kept


@pytest.mark.spec("O1246")
def test_nats_server_gets_its_own_directories_for_accounts_and_ocsp(tmp_path):
    (tmp_path / "jwt").mkdir()
    (tmp_path / "jwt/A.jwt").write_text("account")
    text = f'resolver {{ type: full, Dir: "{tmp_path}/jwt" }}, ocsp_cache {{ local_store: "{tmp_path}/cache" }}'
    child = isolated(tmp_path, text).nats.child
    assert child["resolver"] == {"type": "full", "Dir": f"{tmp_path}/server/accounts"}
    assert child["ocsp_cache"] == {"local_store": f"{tmp_path}/server/ocsp"}
    assert (tmp_path / "server/accounts/A.jwt").read_text() == "account"
