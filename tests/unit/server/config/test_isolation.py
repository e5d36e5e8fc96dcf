"""A test's server keeps a configuration file's local connections and files, and ignores the others."""

import pytest

from server.config.files import read_files
from server.config.isolation import isolate


def isolated(tmp_path, text):
    (tmp_path / "stan.conf").write_text(text)
    files = read_files(str(tmp_path / "stan.conf"), "", {})
    isolate(files, {}, str(tmp_path / "server"))
    return files.nats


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
    assert bool(isolated(tmp_path, text).child.keys() & {"cluster", "gateway", "leafnodes"}) == is_kept


@pytest.mark.parametrize(("path", "is_kept"), [(".", True), ("..", True), ("missing", False), ("../..", False)])
def test_pid_and_ports_files_are_kept_only_in_the_tests_directories(tmp_path, monkeypatch, path, is_kept):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    values = isolated(tmp_path, f'pid_file: "{path}/pid", ports_file_dir: "{path}"').own.values
    assert ("pid_file" in values, "ports_file_dir" in values) == (is_kept, is_kept)
