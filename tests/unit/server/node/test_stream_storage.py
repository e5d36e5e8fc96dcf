"""The choice of the embedded JetStream's directory and key, and conversions that are interrupted."""

import os
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from server.config.models.encryption import KEY_VARIABLE, OLD_KEYS_VARIABLE
from server.config.models.model import Evaluation
from server.config.reading.isolation import DIRECTORY_VARIABLE
from server.errors import DataError, OptionError
from server.nats.embedded import binary
from server.node.component_options import child_config
from server.node.stream_storage import StreamStorage, check_reload, prepare, record_accounts
from server.storage.streams import encryption
from server.storage.streams.encryption import check_streams
from server.storage.streams.file_format import copy_store, is_encrypted_with
from server.storage.streams.layout import ACCOUNTS_FILE, CONFIG_FILE, NEWEST_TESTED, has_key, record_version
from store.encryption.ciphers import Cipher
from store.encryption.key_file import open_key_file
from store.encryption.operator_key import OperatorKey
from store.errors import DirectoryInUseError, EncryptionKeyError
from store.files.directory import DirectoryLock
from tests.support.servers.warm_python import ROOT

MIRROR = 'streaming { jetstream { mirror: ["orders"] } }\n'
HUB_MIRROR = 'streaming { jetstream { mirror: ["orders"], domain: hub } }\n'
"""A mirror that enables the embedded JetStream, but has its stream in another."""
FILE = "-st FILE -dir data"
SQL = "-st SQL -sql_driver postgres -sql_source dbname=stan"
STREAMS = Path("data/jetstream")


@pytest.fixture(autouse=True)
def _isolated(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


def evaluated(words: str, text: str = MIRROR, key: str = "", old_key: str = "") -> Evaluation:
    Path("stan.conf").write_text(text)
    return evaluate(
        parse(["-c", "stan.conf", *words.split()], FLAGS).given, {KEY_VARIABLE: key, OLD_KEYS_VARIABLE: old_key}
    )


def prepared(words: str, text: str = MIRROR, key: str = "", old_key: str = "") -> StreamStorage:
    return prepare(evaluated(words, text, key, old_key).options)


def make_stream(directory: Path, account: str = "$G") -> Path:
    stream = directory / "jetstream" / account / "streams" / "s"
    (stream / "msgs").mkdir(parents=True)
    (stream / "meta.inf").write_text("{}")
    (stream / "msgs" / "1.blk").write_text("payload")
    return stream


@pytest.mark.spec("O759")
@pytest.mark.parametrize(
    ("words", "text", "directory"),
    [
        (FILE, MIRROR, STREAMS),
        ("-dir data", MIRROR, STREAMS),
        (FILE, MIRROR + "jetstream { max_file: 1GB }", STREAMS),
        (FILE, MIRROR + "jetstream { Store: js }", Path("js")),
        (f"{FILE} -sd js", MIRROR, Path("js")),
        (f"{SQL} -clustered -cluster_node_id a -cluster_log_path log", MIRROR, Path("log/jetstream")),
        (f"{FILE} -js", "streaming {}", None),
        (FILE, MIRROR + "jetstream { enabled: false }", None),
    ],
)
def test_jetstream_store_dir_is_configured_at_most_once(words: str, text: str, directory: Path | None) -> None:
    """nats-server rejects a second `store_dir`."""
    options = evaluated(words, text).options
    storage = prepare(options)
    assert storage == StreamStorage(directory)
    assert str(child_config(options, storage).settings).lower().count("store") == (directory is not None)


@pytest.mark.spec("O759")
def test_an_sql_store_without_a_directory_keeps_streams_in_a_stable_temporary_one(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The streams must survive a restart, as the channels do."""
    directory = prepared(SQL, HUB_MIRROR).directory
    assert directory is not None
    assert directory.stat().st_mode & 0o077 == 0
    assert prepared(SQL, HUB_MIRROR).directory == directory != prepared(f"{SQL} -cid other", HUB_MIRROR).directory
    assert f'temporary directory "{directory}"' in caplog.text


@pytest.mark.spec("O760")
def test_streams_that_an_earlier_release_left_in_the_shared_directory_stay_in_use(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """With an SQL store or `-js`, an earlier release kept streams in nats-server's temporary directory.

    Only these configurations keep using that directory, and they log a warning.
    """
    make_stream(tmp_path / "nats")
    assert prepared(FILE) == StreamStorage(STREAMS)
    assert prepared("", HUB_MIRROR) == StreamStorage(is_temporary=True)
    assert prepared(SQL, HUB_MIRROR) == prepared(f"{FILE} -js", HUB_MIRROR) == StreamStorage()
    assert f'keeps using the streams in the shared temporary directory "{tmp_path}/nats"' in caplog.text


@pytest.mark.spec("O757")
def test_streams_are_not_encrypted_with_a_key_that_does_not_match_the_store() -> None:
    """An earlier release encrypted the message store but not the JetStream streams.

    Before the server encrypts those streams, it checks the operator's key against the store, so that a mistyped key is
    not used.
    """
    stream = make_stream(STREAMS)
    Path("data/journal").mkdir()
    open_key_file(Path("data/journal"), OperatorKey(b"right", cipher=Cipher.AES))
    with pytest.raises(EncryptionKeyError):
        prepared(f"{FILE} -encrypt", key="wrong")
    assert not has_key(STREAMS)
    lock = DirectoryLock(Path("data"))
    with pytest.raises(DirectoryInUseError):
        prepared(FILE, key="right")
    lock.release()
    key = prepared(FILE, key="right").key
    assert key
    assert is_encrypted_with(stream, key)
    assert prepared(f"{FILE} -encrypt=false", key="right").key == key
    with pytest.raises(DataError, match="key required"):
        prepared(FILE)


@pytest.mark.spec("O758")
def test_stream_encryption_key_is_rotated_even_while_jetstream_is_off() -> None:
    """The operator may no longer have the old key when JetStream is enabled again."""
    key = prepared(f"{FILE} -encrypt", key="one").key
    assert prepared(FILE, "streaming {}", key="two", old_key="one") == StreamStorage()
    assert prepared(FILE, key="two").key == key


@pytest.mark.spec("O758")
def test_configured_jetstream_key_takes_precedence_over_the_generated_one() -> None:
    """With `-encrypt`, the server generates a key for the JetStream streams.

    If the operator later configures `jetstream { key }`, the streams are re-encrypted with that key, and returning to
    the generated key requires `prev_key`.
    """
    stream, words = make_stream(STREAMS), f"{FILE} -encrypt"
    ours = prepared(words, key="one").key
    with pytest.raises(DataError, match="TPM"):
        prepared(words, MIRROR + "jetstream { tpm { keys_file: keys } }", key="one")
    assert prepared(words, MIRROR + "jetstream { key: theirs }", key="one") == StreamStorage(STREAMS)
    assert is_encrypted_with(stream, "theirs")
    with pytest.raises(DataError, match="encrypted with an unknown key"):
        prepared(words, key="one")
    assert prepared(words, MIRROR + "jetstream { prev_key: theirs }", key="one").key == ours
    assert is_encrypted_with(stream, ours)


@pytest.mark.spec("O1172")
@pytest.mark.parametrize("place", ["$G/streams/s", "$SYS/_js_/S-R3F-x"])
@pytest.mark.parametrize(
    ("content", "cause"),
    [(b"", "has an empty key file"), (bytes(72), "has an empty key file"), (bytes(71) + b"x", "an unknown key")],
)
def test_refusal_tells_an_empty_key_file_from_an_unknown_key(place: str, content: bytes, cause: str) -> None:
    store = STREAMS / "jetstream" / place
    store.mkdir(parents=True)
    (store / "meta.inf").touch()
    (store / "meta.key").write_bytes(content)
    with pytest.raises(DataError, match=cause) as refusal:
        prepared(f"{FILE} -encrypt", key="one")
    assert place in str(refusal.value)
    assert (store / "meta.key").read_bytes() == content

    # A key from the NATS settings is the operator's business, so the server starts.
    assert prepared(f"{FILE} -encrypt", MIRROR + "jetstream { key: theirs }", key="one") == StreamStorage(STREAMS)


@pytest.mark.spec("O757")
@pytest.mark.linux
def test_stream_stays_readable_if_its_encryption_is_killed_at_any_fsync(monkeypatch: pytest.MonkeyPatch) -> None:
    stream = make_stream(STREAMS)
    remaining = 0

    def fsync(_descriptor: int) -> None:
        nonlocal remaining
        remaining -= 1
        if remaining == 0:
            raise KeyboardInterrupt

    monkeypatch.setattr(os, "fsync", fsync)
    for steps in range(1, 100):
        remaining = steps
        with monkeypatch.context() as patch, suppress(KeyboardInterrupt):
            patch.setattr(encryption, "clean_up", lambda _directory: None)
            encryption.convert(STREAMS, stream, "", "key")
        is_finished, remaining = remaining > 0, 0
        encryption.clean_up(STREAMS)
        key = encryption.current_keys(STREAMS, ["key"])[stream]
        assert key is not None
        encryption.convert(STREAMS, stream, key, "")
        assert (stream / "msgs" / "1.blk").read_text() == "payload"
        if is_finished:
            break
    assert (key, [entry.name for entry in STREAMS.iterdir()]) == ("key", ["jetstream"])


def files_in(directory: Path) -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in directory.rglob("*") if file.is_file()}


@pytest.mark.spec("O757")
@pytest.mark.parametrize(
    ("names", "error"),
    [
        (["msgs/1.key"], "1.key.* cannot be decrypted"),
        (["obs/c/meta.inf", "obs/c/meta.key"], "c/meta.key.* cannot be decrypted"),
        (["msgs/future.db"], "future.db.* is not a file that"),
    ],
)
def test_reencrypting_a_stream_with_undecryptable_files_fails_and_changes_nothing(names: list[str], error: str) -> None:
    """nats-server may leave files under a former key, and a later version may add new encrypted files."""
    stream = make_stream(STREAMS)
    encryption.convert(STREAMS, stream, "", "one")
    for name in names:
        (stream / name).parent.mkdir(parents=True, exist_ok=True)
        (stream / name).write_bytes(os.urandom(72))
    before = files_in(STREAMS)
    with pytest.raises(DataError, match=error):
        encryption.convert(STREAMS, stream, "one", "two")
    assert files_in(STREAMS) == before


def test_the_newest_known_file_format_is_that_of_the_locked_nats_server() -> None:
    """Decision record 8 says what to review when the lock file moves to a new minor version."""
    major, minor = NEWEST_TESTED
    assert f"\nnats-server-bin=={major}.{minor}." in (ROOT / "requirements/dev.txt").read_text()


def test_unencrypted_streams_of_an_untested_nats_server_do_not_prevent_rewriting_the_store() -> None:
    """`stan-admin encrypt --off` also erases deleted messages, and then has no stream to convert."""
    stream = make_stream(STREAMS)
    record_version(STREAMS, "3.0.0")
    before, off = files_in(stream), OperatorKey(b"one", cipher=Cipher.AES, must_encrypt=False)
    check_streams(STREAMS, off)
    encryption.reencrypt_streams(STREAMS, off)
    assert files_in(stream) == before
    with pytest.raises(DataError, match="for nats-server 3"):
        check_streams(STREAMS, OperatorKey(b"one", cipher=Cipher.AES))


@pytest.mark.spec("O757")
def test_streams_are_not_reencrypted_for_an_untested_nats_server_version(monkeypatch: pytest.MonkeyPatch) -> None:
    """The start is refused and changes nothing. Starts that need no re-encryption succeed."""

    def start(version: str, text: str = MIRROR) -> str:
        monkeypatch.setattr(binary, "version", lambda _program: version)
        return prepared(f"{FILE} -encrypt", text, "one").key

    stream = make_stream(STREAMS)
    with pytest.raises(DataError, match=r"for nats-server 2\.100\.0-RC\.1.* start once with NATS_SERVER_BINARY"):
        start("2.100.0-RC.1")
    assert not has_key(STREAMS)
    key = start("2.9.25")
    assert start("3.0.0") == key
    with pytest.raises(DataError, match="for nats-server 3"):
        check_streams(STREAMS, OperatorKey(b"one", cipher=Cipher.AES))
    with pytest.raises(DataError, match=r"for nats-server 3.* backup and restore"):
        check_streams(STREAMS, OperatorKey(b"one", cipher=Cipher.AES, must_encrypt=False))
    with pytest.raises(DataError, match="for nats-server 3"):
        start("2.15.1", MIRROR + "jetstream { key: theirs }")
    assert is_encrypted_with(stream, key)


@pytest.mark.spec("O757")
def test_encrypting_a_stream_fails_and_keeps_its_data_if_it_is_written_meanwhile(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A separately started nats-server does not lock the directory, and may still be running."""
    block = make_stream(STREAMS) / "msgs" / "1.blk"

    def copy_and_publish(store: Path, target: Path, old_key: str, new_key: str) -> None:
        copy_store(store, target, old_key, new_key)
        block.write_text("payload, and another")

    monkeypatch.setattr(encryption, "copy_store", copy_and_publish)
    with pytest.raises(DataError, match="stop the NATS server"):
        encryption.convert(STREAMS, block.parent.parent, "", "key")
    assert block.read_text() == "payload, and another"


@pytest.mark.spec("O757")
def test_cleanup_fails_rather_than_delete_the_old_copy_of_a_recreated_stream() -> None:
    """Re-encryption was killed after it had moved the stream aside, and nats-server has since recreated it."""
    old, new = make_stream(STREAMS / "conversion" / "old"), STREAMS / "conversion" / "new"
    new.mkdir()
    make_stream(STREAMS)
    with pytest.raises(DataError, match="remove one of them"):
        encryption.clean_up(STREAMS)
    assert old.exists()


@pytest.mark.spec("O757")
@pytest.mark.parametrize(
    ("words", "text", "is_external"),
    [
        ("", MIRROR, False),
        ("-ns nats://127.0.0.1:7", MIRROR, True),
        ("", 'streaming { jetstream { mirror: [a], url: "nats://127.0.0.1:7" } }', True),
        ("", "streaming { jetstream { mirror: [a], domain: hub } }", True),
        ("", "jetstream { domain: hub }, streaming { jetstream { mirror: [a], domain: hub } }", False),
    ],
)
def test_encrypt_option_warns_if_jetstream_is_external(words: str, text: str, is_external: bool) -> None:
    """This server cannot encrypt the streams of an external NATS server."""
    assert ["external JetStream" in warning for warning in evaluated(f"-encrypt {words}", text, "one").warnings] == (
        [True] if is_external else []
    )


def clustered(node_id: str, more: str = "") -> str:
    routes = "-cluster nats://127.0.0.1:6222 -routes nats://127.0.0.1:6223"
    return f"{FILE} -clustered -cluster_node_id {node_id} {routes} {more}"


def make_group(name: str) -> None:
    """Create a Raft group of JetStream whose only peer is the server `n0`."""
    group = STREAMS / "jetstream" / "$SYS" / "_js_" / name
    group.mkdir(parents=True)
    (group / "peers.idx").write_bytes(b"\3\0\0\0\1\0\0\0" + b"6DVFpukC" + b"\0\0")


@pytest.mark.spec("O764")
def test_clustering_is_refused_if_the_directory_has_standalone_streams() -> None:
    """A clustered NATS server would delete the JetStream streams of a standalone one."""
    make_stream(STREAMS)
    with pytest.raises(DataError, match=r'"data/jetstream" has streams \(1\) of a standalone NATS server'):
        prepared(clustered("n0"))
    old, new = (evaluated(clustered("n0", f"-sd {STREAMS}"), text).options for text in ("streaming {}", MIRROR))
    with pytest.raises(OptionError, match="of a standalone NATS server"):
        check_reload(old, new, StreamStorage())
    prepared(f"{FILE} -clustered -cluster_node_id n0")
    make_group("_meta_")
    with pytest.raises(DataError, match=r"has used since .* delete stan-streams\.conf"):
        prepared(clustered("n0"))
    (STREAMS / CONFIG_FILE).unlink()
    prepared(clustered("n0"))


@pytest.mark.spec("O764")
def test_clustered_streams_require_unchanged_nats_server_and_cluster_names() -> None:
    """Clustered JetStream would lose its streams if the NATS server or cluster were renamed."""
    make_group("_meta_")
    prepared(clustered("any"))  # there are no streams to lose
    (STREAMS / CONFIG_FILE).unlink()
    make_stream(STREAMS)
    with pytest.raises(DataError, match='has no server "n1"'):
        prepared(clustered("n1"))
    prepared(clustered("n0"))
    with pytest.raises(DataError, match='of the NATS server "n0", which a server named "n1" would delete'):
        prepared(clustered("n1"))
    with pytest.raises(DataError, match='of the NATS cluster "test-cluster"'):
        prepared(clustered("n0", "-cluster_name other"))
    prepared(clustered("n1", "-server_name n0"))
    make_group("S-R1F-abcdefgh")
    with pytest.raises(DataError, match="with replicas, which a standalone NATS server cannot open"):
        prepared(FILE)


@pytest.mark.spec("O764")
def test_settings_written_for_another_nats_server_refer_to_the_key_but_omit_it() -> None:
    key = prepared(clustered("n0", "-encrypt"), key="secret").key
    text = (STREAMS / CONFIG_FILE).read_text()
    for expected in ('server_name: "n0"', 'name: "test-cluster"', f'store_dir: "{STREAMS.absolute()}"', "key: $JS_KEY"):
        assert expected in text
    assert key not in text


@pytest.mark.linux
def test_old_stream_is_durably_deleted_after_its_replacement_is_durable(monkeypatch: pytest.MonkeyPatch) -> None:
    """The conversion was killed just after its second rename."""
    stream = make_stream(STREAMS)
    old = make_stream(STREAMS / "conversion" / "old")
    synced = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: synced.append((os.fstat(descriptor).st_ino, old.exists())))
    encryption.clean_up(STREAMS)
    assert synced == [(stream.parent.stat().st_ino, True), (STREAMS.stat().st_ino, False)]


@pytest.mark.spec("O1307")
@pytest.mark.parametrize("text", [MIRROR, 'streaming { jetstream { source: ["a=A"] } }'])
@pytest.mark.parametrize("words", ["", "-js", SQL])
def test_mirror_or_source_is_refused_without_a_lasting_directory(words: str, text: str) -> None:
    with pytest.raises(OptionError, match="temporary directory: name a persistent directory with --store_dir or --dir"):
        prepared(words, text)
    assert [path.name for path in Path().iterdir()] == ["stan.conf"]
    assert prepared(f"{words} -sd js", text) == StreamStorage(Path("js"))
    assert prepared(f"{words} -dir data", text) == StreamStorage(STREAMS)
    assert prepared(f"{words} -ns nats://127.0.0.1:7", text) == StreamStorage()


@pytest.mark.spec("O1307")
def test_store_dir_does_not_leave_the_streams_of_the_default_directory_behind() -> None:
    """Release 0.16.0 put the streams there with these settings."""
    text = f"{MIRROR}jetstream {{ store_dir: js }}"
    make_stream(STREAMS)
    with pytest.raises(OptionError, match='the streams are in "data/jetstream", and store_dir "js" has none'):
        prepared(f"{FILE} -js", text)
    STREAMS.rename("js")
    assert prepared(f"{FILE} -js", text) == StreamStorage(Path("js"))


@pytest.mark.spec("O1307")
def test_refusal_names_the_temporary_directory_that_has_the_streams(tmp_path: Path) -> None:
    make_stream(tmp_path / "nats")
    for words in (SQL, f"{FILE} -js"):
        with pytest.raises(OptionError, match=f'the streams are now in "{tmp_path}/nats"'):
            prepared(words)

    (tmp_path / "nats").rename("moved")
    former = prepared(SQL, HUB_MIRROR).directory
    assert former is not None
    make_stream(former)
    with pytest.raises(OptionError, match=f'the streams are now in "{former}"'):
        prepared(SQL)


@pytest.mark.spec("O1307")
def test_isolated_test_server_may_have_temporary_streams(tmp_path: Path) -> None:
    Path("stan.conf").write_text(MIRROR)
    options = evaluate({"c": "stan.conf"}, {DIRECTORY_VARIABLE: str(tmp_path)}).options
    assert prepare(options) == StreamStorage(is_temporary=True)


@pytest.mark.spec("O1307")
@pytest.mark.parametrize(
    ("words", "before", "error"),
    [("", "store_dir: js", "in a temporary directory"), (FILE, "jetstream: false", "needs store_dir or a restart")],
)
def test_reload_cannot_leave_a_mirror_without_a_lasting_directory(words: str, before: str, error: str) -> None:
    old = evaluated(words, MIRROR + before).options
    with pytest.raises(OptionError, match=error):
        check_reload(old, evaluated(words).options, prepare(old))


SHOP = "accounts { SHOP { jetstream: enabled } }"


@pytest.mark.spec("O1308")
@pytest.mark.parametrize(
    ("before", "owners", "after", "missing"),
    [
        ("", ["$G"], SHOP, "$G"),
        ("", ["$G"], "accounts: [SHOP]", "$G"),
        ("", ["$G"], "accounts { OPS {} }", "$G"),
        ("", ["$G"], "accounts { OPS {} }, system_account: OPS", ""),
        ("", ["$G"], 'accounts { "$SYS" {} }', ""),
        ("", ["$G"], "accounts { READER = { publish: a }, OPS { default_permissions: $READER } }, system: OPS", ""),
        ("", ["$G"], "operator: operator.jwt", ""),
        ("", ["$G"], SHOP + ", jetstream: false", ""),
        ("", [], SHOP, ""),
        (SHOP, ["SHOP"], "", "SHOP"),
        (SHOP, ["SHOP"], SHOP.replace("SHOP", "shop"), "SHOP"),
        (SHOP, ["SHOP"], "accounts { SHOP {}, BANK {} }", ""),
        (SHOP, ["$G", "BANK"], SHOP, ""),
        ("operator: operator.jwt", ["KEY", "$G"], SHOP, ""),
    ],
)
def test_account_with_streams_cannot_vanish(before: str, owners: list[str], after: str, missing: str) -> None:
    old, new = (evaluated(FILE, MIRROR + text).options for text in (before, after))
    storage = prepare(old)
    record_accounts(old, storage)
    for account in owners:
        make_stream(STREAMS, account)

    if not missing:
        check_reload(old, new, storage)
        prepare(new)
        return
    with pytest.raises(DataError) as start:
        prepare(new)
    with pytest.raises(OptionError) as reload:
        check_reload(old, new, storage)
    assert str(start.value) == str(reload.value)
    assert f'has streams (1) of the account "{missing}"' in str(start.value)

    (STREAMS / "jetstream" / missing).rename("moved")
    assert prepare(new) == storage


@pytest.mark.spec("O1308")
@pytest.mark.parametrize("record", [None, "", "[]"])
def test_without_a_record_only_the_global_account_is_checked(record: str | None) -> None:
    """An installation that began to use its accounts under an earlier release must still start."""
    make_stream(STREAMS, "BANK")
    if record is not None:
        (STREAMS / ACCOUNTS_FILE).write_text(record)
    prepared(FILE, MIRROR + SHOP)

    make_stream(STREAMS)
    with pytest.raises(DataError, match="adding only a system account works"):
        prepared(FILE, MIRROR + SHOP)

    make_stream(STREAMS, "SHOP")
    prepared(FILE, MIRROR + SHOP)
