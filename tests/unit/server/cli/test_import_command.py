"""The arguments and output of the `import` command."""

import json

import pytest

from server.cli.main import main
from store.encryption.payloads import PayloadCipher
from store.original.record import CASTAGNOLI, checksum
from tests.support.commands.admin_process import in_process
from tests.support.original.store import OriginalStore, message
from tests.support.servers.server_process import ServerProcess
from tests.support.stores.imported_data import imported


@pytest.fixture
def old(tmp_path):
    """Return a file store of the original server with one channel."""
    store = OriginalStore(tmp_path / "old")
    store.channel("foo").slice(1, seqs=range(1, 4))
    return store


def run(capsys, *words):
    """Exit status, standard output and standard error of `import stan-file`."""
    status = main(["import", "stan-file", *map(str, words)])
    return status, *capsys.readouterr()


def test_json_report_has_no_path_for_a_dry_run(old, tmp_path, capsys):
    status, output, _ = run(capsys, old.directory, "--dry-run", "--json")
    report = json.loads(output)
    assert (status, report["path"], report["messages"], report["channels"][0]["last_seq"]) == (0, None, 3, 3)
    report = json.loads(run(capsys, old.directory, "--dir", tmp_path / "new", "--json")[1])
    assert report["path"] == str(tmp_path / "new")


def test_text_report_lists_contents_changes_and_the_start_command(old, tmp_path, capsys):
    old.channel("foo").subscription(1, "gone", "in")
    log = tmp_path / "log"
    status, output, _ = run(
        capsys, old.directory, "--dir", tmp_path / "new", "--clustered", "--node-id", "a", "--log-path", log
    )
    assert status == 0
    lines = [line for line in output.splitlines() if "cannot always detect" not in line]  # depends on the file system
    assert lines[-3:] == [
        "cluster test-cluster: 1 channels, 3 messages, 0 clients",
        (
            'changed: channel "foo", subscription 1, client "gone": dropped: it is not durable, '
            "and its client is not registered"
        ),
        (
            f"start the server with: -cid test-cluster -store FILE -dir {tmp_path / 'new'} -clustered "
            f"-cluster_log_path {log}"
        ),
    ]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ((), "pass either --dir with the directory to create, or --dry-run"),
        (("--dir", "new", "--dry-run"), "pass either --dir with the directory to create, or --dry-run"),
        (("--dry-run", "--node-id", "a"), "--node-id and --log-path require --clustered"),
        (("--dir", "~/new"), 'option --dir cannot be "~/new": ~ was not expanded; use an absolute path'),
        (("--dry-run", "--key-file", "none"), 'key file "none" cannot be read: no such file or directory'),
    ],
)
def test_invalid_options_get_a_one_line_error(old, capsys, options, text):
    status, _, complaint = run(capsys, old.directory, *options)
    assert status == 1
    assert complaint.startswith("nats-streaming-server import: ")
    assert text in complaint


def test_damage_is_reported_with_its_position_and_can_be_dropped(old, capsys):
    (old.directory / "foo" / "msgs.1.idx").unlink()
    with (old.directory / "foo" / "msgs.1.dat").open("ab") as file:
        file.write(b"torn")
    status, _, complaint = run(capsys, old.directory, "--dry-run")
    assert status == 1
    assert "msgs.1.dat, byte 97 is damaged" in complaint
    assert "pass --drop-damaged to skip the data that cannot be read" in complaint
    status, output, _ = run(capsys, old.directory, "--dry-run", "--drop-damaged")
    assert status == 0
    assert "lost: " in output


@pytest.mark.spec("O547")
def test_checksum_error_names_the_matching_crc_polynomial(tmp_path, capsys):
    OriginalStore(tmp_path, crc=checksum(CASTAGNOLI))
    assert f"which matches with -file_crc_poly {CASTAGNOLI}" in run(capsys, tmp_path, "--dry-run")[2]
    assert run(capsys, tmp_path, "--dry-run", "--file-crc-poly", CASTAGNOLI)[0] == 0


@pytest.mark.spec("O571", "O580")
def test_encrypted_store_needs_its_key_from_a_file_or_the_environment(tmp_path, capsys, monkeypatch):
    cipher = PayloadCipher("secret")
    cipher.begin("foo", b"rand" + (1).to_bytes(8))
    store = OriginalStore(tmp_path / "old")
    store.channel("foo").slice(1, *(message(seq, "foo", cipher.seal("foo", b"data")) for seq in (1, 2)))
    (tmp_path / "key").write_text("secret\n")
    look = (store.directory, "--dry-run")
    assert (
        "supply the key with --key-file or in NATS_STREAMING_ENCRYPTION_KEY, or pass --not-encrypted"
        in run(capsys, *look)[2]
    )
    assert run(capsys, *look, "--not-encrypted")[0] == 0
    assert run(capsys, *look, "--key-file", tmp_path / "key")[0] == 0
    assert "warning" not in run(capsys, *look, "--key-file", tmp_path / "key")[2]
    monkeypatch.setenv("NATS_STREAMING_ENCRYPTION_KEY", "secret")
    status, output, _ = run(capsys, *look)
    assert status == 0
    assert "warning" not in output
    monkeypatch.setenv("NATS_STREAMING_ENCRYPTION_KEY", "other")
    for options in ((), ("--drop-damaged",)):
        status, _, complaint = run(capsys, *look, *options)
        assert status == 1
        assert "msgs.1.dat: message 1 was encrypted with a different key: supply the key with" in complaint
        assert "--drop-damaged" not in complaint


@pytest.mark.spec("O576")
def test_messages_under_an_earlier_key_can_be_dropped_as_damaged(tmp_path, capsys, monkeypatch):
    sealed = []
    for seq, key in enumerate(("old", "new", "new"), 1):
        cipher = PayloadCipher(key)
        cipher.begin("foo", b"rand" + seq.to_bytes(8))
        sealed.append(message(seq, "foo", cipher.seal("foo", b"data")))
    store = OriginalStore(tmp_path / "old")
    store.channel("foo").slice(1, *sealed)
    monkeypatch.setenv("NATS_STREAMING_ENCRYPTION_KEY", "new")
    status, output, _ = run(capsys, store.directory, "--dry-run", "--drop-damaged", "--json")
    assert (status, json.loads(output)["messages"]) == (0, 2)


@pytest.mark.spec("O575")
def test_unencrypted_messages_in_an_encrypted_store_are_imported_unchanged(tmp_path, capsys, monkeypatch):
    """Messages from before encryption was enabled may start with a byte that looks like a cipher number."""
    cipher = PayloadCipher("secret")
    cipher.begin("foo", b"rand" + (5).to_bytes(8))
    plain = [b"\1", b"\2" * 12, b"\1" * 200, b"\2\0plain" * 9]
    store = OriginalStore(tmp_path / "old")
    payloads = [*plain, cipher.seal("foo", b"data")]
    store.channel("foo").slice(1, *(message(seq, "foo", data) for seq, data in enumerate(payloads, 1)))
    monkeypatch.setenv("NATS_STREAMING_ENCRYPTION_KEY", "secret")
    assert run(capsys, store.directory, "--dir", tmp_path / "new")[0] == 0
    found = imported(tmp_path / "new", key="secret")[1]["foo"]
    assert found == {seq: message(seq, "foo", data) for seq, data in enumerate([*plain, b"data"], 1)}


@pytest.mark.spec("O1255")
def test_encrypted_messages_are_never_written_as_plaintext(tmp_path, capsys, monkeypatch):
    cipher = PayloadCipher("secret")
    cipher.begin("foo", b"rand" + (1).to_bytes(8))
    store, new = OriginalStore(tmp_path / "old"), tmp_path / "new"
    store.channel("foo").slice(1, message(1, "foo", cipher.seal("foo", b"confidential")))
    monkeypatch.setenv("NATS_STREAMING_ENCRYPTION_KEY", "secret")

    status, output, _ = run(capsys, store.directory, "--dir", new)
    assert status == 0
    assert not [file for file in new.rglob("*") if file.is_file() and b"confidential" in file.read_bytes()]
    assert output.endswith(f"-dir {new} -encrypt\n")
    assert imported(new, key="secret")[1]["foo"] == {1: message(1, "foo", b"confidential")}


@pytest.mark.spec("O1256")
def test_directory_that_was_taken_over_is_imported_only_after_an_undo(old, tmp_path, capsys):
    with ServerProcess(directory=old.directory):
        pass
    for options in (["--dry-run"], ["--dir", tmp_path / "new"]):
        status, _, complaint = run(capsys, old.directory, *options)
        assert status == 1
        assert "stan-admin migrate undo" in complaint

    undo = ("migrate", "undo", "--dir", old.directory, "--to", tmp_path / "saved", "--yes")
    assert in_process(*map(str, undo)).status == 0
    assert run(capsys, old.directory, "--dir", tmp_path / "new")[0] == 0


@pytest.mark.parametrize("text", ["secret\r", "\ufeffsecret", "secret ", "secret\n"])
@pytest.mark.parametrize("is_in_key", [False, True])
def test_what_an_editor_adds_to_a_key_file_is_named_and_stays_in_the_key(tmp_path, capsys, text, is_in_key):
    cipher = PayloadCipher(text if is_in_key else "secret")
    cipher.begin("foo", b"rand" + (1).to_bytes(8))
    store = OriginalStore(tmp_path / "old")
    store.channel("foo").slice(1, *(message(seq, "foo", cipher.seal("foo", b"data")) for seq in (1, 2)))
    (tmp_path / "key").write_bytes(f"{text}\n".encode())
    status, _, errors = run(capsys, store.directory, "--dry-run", "--key-file", tmp_path / "key")
    assert status == (0 if is_in_key else 1)
    assert "has a byte order mark, or a trailing carriage return, space or empty line" in errors
