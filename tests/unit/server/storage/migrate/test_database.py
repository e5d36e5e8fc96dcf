"""Importing a SQL database of the original into a data directory."""

import json

import pytest
from pydantic import SecretStr

from server.config.models.sql import SqlOptions
from server.errors import DataError
from server.storage.migrate import database
from server.storage.migrate.importing import examine, import_data
from server.storage.migrate.source import ReadOptions
from store.encryption.payloads import PayloadCipher
from store.errors import CorruptionError, EncryptedSourceError, OriginalRunningError
from store.sql.database import Database
from store.sql.lock_keeper import LockKeeper
from tests.support.original.store import EPOCH_NS, message, protobuf, sub_state
from tests.support.original.tables import original_at_work
from tests.support.stores.databases import DRIVERS, created
from tests.support.stores.imported_data import QUIET, imported

pytestmark = pytest.mark.slow

INFO = protobuf(
    "test-cluster", "_STAN.discover.test-cluster", *(f"_STAN.{name}.Xy" for name in ("pub", "sub", "unsub", "close"))
)


def array(*seqs):
    return json.dumps(seqs).encode()


@pytest.fixture(params=DRIVERS)
def options(request):
    """A database with three channels: one has lost its first messages, one all of them, and one is deleted."""
    options = SqlOptions(driver=request.param, source=SecretStr(created(request.param)))
    found = Database.connect(options.data_source())
    channels = [(1, "foo", 0, 0, 0, 0, False), (2, "old", 9, 0, 0, 0, False), (3, "deleted", 0, 0, 0, 0, True)]
    messages = [(1, seq, EPOCH_NS, 1, message(seq, "foo")) for seq in range(3, 2003)] + [(3, 1, 1, 1, b"x")]
    subscriptions = [
        (1, 7, 5, sub_state(7, "me", "a", durable="d", last_sent=4), False),
        (1, 8, 6, sub_state(8, "me", "b", group="g"), False),
        (1, 9, 6, sub_state(9, "me", "c"), True),
    ]
    pending = [(7, 1, 0, 5, array(3, 4, 5), None), (7, 2, 0, 6, array(6), array(4)), (8, 3, 6, 0, None, None)]
    with found.transaction() as connection:
        connection.insert("ServerInfo", ("id", "proto", "version"), [("test-cluster", INFO, 1)])
        connection.insert(
            "Clients",
            ("id", "hbinbox", "proto"),
            [("me", "hb", protobuf("me", "hb", b"conn", 1)), ("old", "hb2", None)],
        )
        columns = ("id", "name", "maxseq", "maxmsgs", "maxbytes", "maxage", "deleted")
        connection.insert("Channels", columns, channels)
        connection.insert("Messages", ("id", "seq", "timestamp", "size", "data"), messages)
        connection.insert("Subscriptions", ("id", "subid", "lastsent", "proto", "deleted"), subscriptions)
        connection.insert("SubsPending", ("subid", "row", "seq", "lastsent", "pending", "acks"), pending)
    found.close()
    return options


@pytest.mark.spec("O561", "O567")
def test_messages_clients_and_pending_state_are_imported(options, tmp_path):
    dry = examine(database.opened(options, ReadOptions()), QUIET)
    report = import_data(database.opened(options, ReadOptions()), tmp_path / "new", None, QUIET)
    assert (report.channels, report.changes) == (dry.channels, [])
    state, messages = imported(tmp_path / "new")
    assert messages == {"foo": {seq: message(seq, "foo") for seq in range(3, 2003)}, "old": {}}
    assert state.channels["old"].last_seq == 9
    assert sorted(state.clients) == ["me", "old"]
    durable, member = sorted(state.subscriptions.values(), key=lambda subscription: subscription.inbox)
    assert (durable.floor, durable.last_sent, list(durable.acked.ranges())) == (2, 6, [(4, 4)])
    assert state.groups[member.group_id].holders.held() == [6]
    assert state.former_subjects.publish_prefix == "_STAN.pub.Xy"


@pytest.mark.spec("O511")
def test_warning_if_the_file_overhead_pushes_a_channel_over_max_bytes(options):
    found = Database.connect(options.data_source())
    with found.transaction() as connection:
        connection.execute("UPDATE Channels SET maxbytes=100000 WHERE name='foo'")
    found.close()
    (warning,) = [
        text for text in examine(database.opened(options, ReadOptions()), QUIET).warnings if "max_bytes" in text
    ]
    assert warning.startswith('channel "foo" has 2,000 messages, which count as 1')
    assert "above its max_bytes of 100,000 (a file store counts 40 more bytes per message)" in warning


def test_corrupt_row_is_refused_unless_salvaging(options):
    found = Database.connect(options.data_source())
    with found.transaction() as connection:
        connection.execute("UPDATE Messages SET data='x' WHERE id=1 AND seq=7")
    found.close()
    with pytest.raises(CorruptionError, match='channel "foo", byte 0 is damaged: expected a message'):
        examine(database.opened(options, ReadOptions()), QUIET)
    report = examine(database.opened(options, ReadOptions(is_salvaging=True)), QUIET)
    assert [loss.what.partition(":")[0] for loss in report.losses] == ["a message", 'messages 7 to 7 of channel "foo"']
    assert report.messages == 2000


def test_empty_database_is_refused(options):
    empty = SqlOptions(driver=options.driver, source=SecretStr(created(options.driver)))
    with pytest.raises(DataError, match="is not a database of the original server: it is empty"):
        examine(database.opened(empty, ReadOptions()), QUIET)


@pytest.mark.spec("O566")
def test_database_in_use_is_detected_by_its_lock_or_by_new_messages(options, tmp_path):
    found = Database.connect(options.data_source())
    owner = LockKeeper(found, print)
    owner.take()
    with pytest.raises(DataError, match="is in use by a running server: stop it first"):
        examine(database.opened(options, ReadOptions()), QUIET)
    owner.release()

    def publish(_done, _total):
        with found.transaction() as connection:
            if connection.rows("SELECT MAX(seq) FROM Messages WHERE id=1") == [(2002,)]:
                row = (1, 2003, EPOCH_NS, 1, message(2003, "foo"))
                connection.insert("Messages", ("id", "seq", "timestamp", "size", "data"), [row])

    with pytest.raises(
        DataError, match="is in use by a running server, which modified it during the import: stop it first"
    ):
        import_data(database.opened(options, ReadOptions()), tmp_path / "new", None, publish)
    found.close()
    assert import_data(database.opened(options, ReadOptions()), tmp_path / "new", None, QUIET).messages == 2001


def test_idle_original_is_detected_or_a_warning_is_given(options, tmp_path):
    source = options.source.get_secret_value()
    with (
        original_at_work(options.driver, source),
        pytest.raises(OriginalRunningError, match="is in use by another process: the original server as user nss from"),
    ):
        examine(database.opened(options, ReadOptions()), QUIET)
    assert examine(database.opened(options, ReadOptions()), QUIET).warnings == []
    if options.driver == "postgres":
        with original_at_work("postgres", f"{source} options='-c track_activities=off'"):
            (warning,) = import_data(database.opened(options, ReadOptions()), tmp_path / "new", None, QUIET).warnings
        assert warning.startswith("make sure that no server is using postgres database ")


@pytest.mark.spec("O580")
def test_encrypted_messages_need_the_key_and_are_imported_as_plaintext(options, tmp_path):
    cipher = PayloadCipher("secret")
    cipher.begin("foo", b"rand" + (2003).to_bytes(8))
    found = Database.connect(options.data_source())
    with found.transaction() as connection:
        rows = [(1, seq, EPOCH_NS, 1, message(seq, "foo", cipher.seal("foo", b"new"))) for seq in (2003, 2004)]
        connection.insert("Messages", ("id", "seq", "timestamp", "size", "data"), rows)
    found.close()
    with pytest.raises(EncryptedSourceError, match="message 2003 looks encrypted"):
        examine(database.opened(options, ReadOptions()), QUIET)
    import_data(database.opened(options, ReadOptions(key=b"secret")), tmp_path / "new", None, QUIET)
    messages = imported(tmp_path / "new", key="secret")[1]["foo"]
    assert [messages[seq] for seq in (2002, 2003, 2004)] == [
        message(2002, "foo"),
        *(message(seq, "foo", b"new") for seq in (2003, 2004)),
    ]
