"""A backup fails if it omits data of the embedded JetStream that a restore would not bring back."""

import json
from pathlib import Path

import pytest

from server.storage.directory.last_backup import LAST_BACKUP_FILE
from tests.support.clients.jetstream import ask
from tests.support.commands.admin_process import in_process
from tests.support.servers.embedded_streams import MIRROR, configured, fill
from tests.support.servers.processes import wait_until
from tests.support.servers.publishing import publish_one


@pytest.mark.spec("O762", "O1220")
def test_backup_fails_for_consumers_and_for_streams_without_a_mirror(tmp_path: Path) -> None:
    data, file = tmp_path / "data", tmp_path / "backup"

    def back_up(*options):
        file.unlink(missing_ok=True)
        (data / LAST_BACKUP_FILE).unlink(missing_ok=True)
        done = in_process("backup", str(file), "--dir", str(data), "--json", *options)
        assert file.exists()
        assert (data / LAST_BACKUP_FILE).exists() == (done.status == 0)
        return done

    def mirrored():
        return ask(server.url, ("$JS.API.INFO", b""))["storage"]

    with configured(tmp_path, MIRROR, "-sd", str(tmp_path / "kept" / "jetstream")) as server:
        publish_one(server.url)
        wait_until(mirrored, "the mirrored message", server)
        done = back_up()
        assert (done.status, done.err, done.document["omitted_streams"]) == (0, "", 1)
        fill(server.url)

    done = back_up()
    assert done.status == 1
    assert 'streams that no mirror can refill ("s") and consumers ("s.c")' in done.err
    assert "--without-streams" in json.loads(done.out)["doubts"]["streams"]

    made = back_up("--without-streams")
    assert (made.status, made.err) == (0, "")
    restored = in_process("restore", str(file), "--dir", str(tmp_path / "new"), "--json")
    assert "does not contain the embedded JetStream's streams (2) and consumers (1)" in restored.err
    for done in (made, restored):
        assert (done.document["omitted_streams"], done.document["omitted_consumers"]) == (2, 1)

    assert "found jetstream" in in_process("restore", str(file), "--dir", str(tmp_path / "kept")).err
    assert "pass --store-dir" in in_process("encrypt", "--dir", str(data), "--dry-run", "--encryption_key", "one").err


@pytest.mark.linux
@pytest.mark.spec("O762", "O1220")
def test_backup_finds_streams_that_are_not_in_the_directory(tmp_path: Path) -> None:
    stream = {"name": "cache", "subjects": ["cache"], "storage": "memory"}
    with configured(tmp_path, MIRROR) as server:
        ask(
            server.url,
            ("$JS.API.STREAM.CREATE.cache", stream),
            ("$JS.API.CONSUMER.CREATE.cache.c", {"stream_name": "cache", "config": {"durable_name": "c"}}),
        )
        for options in ((), ("--monitor", server.monitoring_url)):
            done = in_process("backup", "-", "--dir", str(server.directory), "--dry-run", *options)
            assert done.status == 1
            assert 'streams that no mirror can refill ("cache") and consumers ("cache.c")' in done.err
