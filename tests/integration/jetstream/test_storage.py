"""Tests where the embedded JetStream stores its streams, and how they are encrypted."""

import os
import re
import signal
from pathlib import Path

import pytest

from server.config.models.encryption import KEY_VARIABLE, OLD_KEYS_VARIABLE
from server.config.reading.isolation import DIRECTORY_VARIABLE
from server.storage.streams.accounts import recorded_accounts
from tests.support.commands.admin_process import in_process
from tests.support.monitoring.pages import page
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.embedded_streams import MIRROR, SECRET, assert_complete, configured, contents, fill
from tests.support.servers.failed_starts import fatal_line, refused_start
from tests.support.servers.sql_servers import sql_options

STALL = re.compile("took|processing time")
"""Matches the warnings that nats-server logs on a busy machine."""


def files_with(text: bytes, directory: Path) -> list[Path]:
    return [file for file, content in contents(directory).items() if text in content]


@pytest.mark.spec("O757", "O758", "O761")
def test_streams_are_encrypted_and_stay_readable(tmp_path: Path) -> None:
    """The embedded JetStream's streams stay readable when encryption is enabled or keys are rotated.

    A separate NATS server can read them with the key that `stan-admin` prints, or after they are decrypted.
    """
    data, streams = tmp_path / "data", tmp_path / "data" / "jetstream"
    with configured(tmp_path, MIRROR) as server:
        fill(server.url)
    assert len(files_with(SECRET, streams)) > 2

    with configured(tmp_path, MIRROR, "--encrypt", **{KEY_VARIABLE: "one"}) as server:
        assert files_with(SECRET, tmp_path) == []
        assert_complete(server.url)
        key = in_process("jetstream", "key", str(streams), **{KEY_VARIABLE: "one"}).out.strip()
        (tmp_path / "stan.conf").write_text(MIRROR + "max_connections: 100")
        os.kill(server.pid, signal.SIGHUP)
        server.wait_for_log("Reloaded: NATS server")
        (tmp_path / "stan.conf").write_text(MIRROR + "jetstream { key: other }")
        os.kill(server.pid, signal.SIGHUP)
        server.wait_for_log("needs a restart")
        monitoring = [page(f"{server.monitoring_url}/{name}") for name in ("varz", "jsz")]
        assert key not in server.log + str(monitoring)
        assert files_with(key.encode(), tmp_path) == []

    before = contents(streams)
    refused = configured(tmp_path, MIRROR, "--encrypt", **{KEY_VARIABLE: "wrong"})
    refused.spawn()
    assert refused.wait_end() == 1
    assert "encryption key does not match" in refused.log
    assert "NATS_STREAMING_ENCRYPTION_OLD_KEYS" in refused.log
    assert "Starting nats-server" not in refused.log
    assert contents(streams) == before

    with configured(tmp_path, "jetstream: enabled", **{KEY_VARIABLE: "two", OLD_KEYS_VARIABLE: "one"}) as server:
        assert_complete(server.url)

    two = {KEY_VARIABLE: "two"}
    assert in_process("encrypt", "--dir", str(data), "--json", **two).document["jetstream_directory"] == str(streams)
    new_key = in_process("jetstream", "key", str(streams), "--json", **two).document["key"]
    assert new_key != key
    with NatsProcess(configuration=f'jetstream {{ store_dir: "{streams}", key: "{new_key}" }}') as nats:
        assert_complete(nats.url)
    assert files_with(SECRET, tmp_path) == []

    assert in_process("encrypt", "--off", "--dir", str(data), **two).status == 0
    with NatsProcess(configuration=f'jetstream {{ store_dir: "{streams}" }}') as nats:
        assert_complete(nats.url)
        assert [line for line in nats.log.splitlines() if "[WRN]" in line and not STALL.search(line)] == []


@pytest.mark.spec("O759")
def test_temporary_streams_of_a_test_server_are_private_encrypted_and_removed_on_exit(tmp_path: Path) -> None:
    variables = {KEY_VARIABLE: "one", DIRECTORY_VARIABLE: str(tmp_path)}
    with configured(tmp_path, MIRROR, "--encrypt", store="MEMORY", **variables) as server:
        fill(server.url)
        (private,) = (tmp_path / "tmp").glob("*/streams")
        assert private.parent.stat().st_mode & 0o077 == 0
        assert list(private.rglob("*.blk"))
        assert files_with(SECRET, private) == []
    assert list((tmp_path / "tmp").iterdir()) == []


@pytest.mark.spec("O1307")
def test_mirror_without_a_file_store_needs_a_directory_and_then_keeps_its_consumers(tmp_path: Path) -> None:
    sql = sql_options("postgres", f"host={tmp_path} dbname=unused")
    for options in ((), sql):
        assert "--store_dir" in fatal_line(refused_start(configured(tmp_path, MIRROR, *options, store="MEMORY")))

    with configured(tmp_path, MIRROR, "--store_dir", str(tmp_path / "streams"), store="MEMORY") as server:
        fill(server.url)
        server.stop()
        server.start()
        assert_complete(server.url)


@pytest.mark.spec("O1308")
def test_accounts_that_would_hide_the_streams_are_refused(tmp_path: Path) -> None:
    ops = "OPS { users: [{ user: ops, password: two }] }"
    shop = "SHOP { jetstream: enabled, users: [{ user: shop, password: one }] }"
    only_system = f"{MIRROR}accounts {{ {ops} }}, system_account: OPS"
    both = f"{MIRROR}accounts {{ {ops}, {shop} }}, system_account: OPS, no_auth_user: shop"
    with configured(tmp_path, MIRROR) as server:
        fill(server.url)
        (tmp_path / "stan.conf").write_text(both)
        os.kill(server.pid, signal.SIGHUP)
        server.wait_for_log("adding only a system account works")
        assert_complete(server.url)
    assert 'of the account "$G"' in fatal_line(refused_start(configured(tmp_path, both)))
    with configured(tmp_path, only_system) as server:
        assert_complete(server.url)

    # The last advice of the refusal gives the streams up. Those of an account that a reload adds are protected too.
    (tmp_path / "data" / "jetstream" / "jetstream" / "$G").rename(tmp_path / "moved")
    with configured(tmp_path, both) as server:
        fill(server.url)
        bank = "BANK { jetstream: enabled, users: [{ user: bank, password: three }] }"
        (tmp_path / "stan.conf").write_text(both.replace(shop, f"{shop}, {bank}"))
        os.kill(server.pid, signal.SIGHUP)
        server.wait_for_log("Reloaded: NATS server")
        assert recorded_accounts(tmp_path / "data" / "jetstream") == {"SHOP", "BANK"}
    assert 'of the account "SHOP"' in fatal_line(refused_start(configured(tmp_path, MIRROR)))
