"""A database with rows as the original server writes them can be opened and used (O560 to O562)."""

import re

import psycopg
import pytest

from store.entries.operations import CreateChannel, Limits
from store.errors import IdentityError, StoreError
from store.lmdb.environment import StoreIdentity
from store.sql.sealing import ROW_OVERHEAD_BYTES
from store.sql.transfer import export
from tests.support.original.tables import INFO, fill_as_original, message, record, sub
from tests.support.stores.databases import DRIVERS, SCHEMA, created
from tests.support.stores.store_digest import digest
from tests.unit.store.builders import IDENTITY, SETUP, UNLIMITED, fill, log_entry, messages, no_op, opened
from tests.unit.store.places import Tables

pytestmark = pytest.mark.slow


@pytest.fixture(params=DRIVERS)
def tables(request):
    """Return a database as the original server leaves it."""
    tables = Tables(request.param, created(request.param))
    database = tables.connect()
    fill_as_original(database)
    database.close()
    return tables


@pytest.mark.spec("O511")
def test_channels_messages_clients_and_subscriptions_are_all_loaded(tables):
    with opened(tables) as (store, _):
        state = store.state
        assert store.last_applied() == (0, 0)
        foo, bar = state.channels["foo"], state.channels["bar"]
        assert (set(state.channels), set(state.clients)) == ({"foo", "bar"}, {"me", "old"})
        assert state.clients["me"].conn_id == b"conn"
        assert state.former_subjects.publish_prefix == "_STAN.pub.Xy"
        assert (foo.first_seq, foo.last_seq, foo.last_timestamp_ns, foo.limits) == (3, 8, 1008, Limits(1000, 0, 0))
        assert foo.total_bytes == sum(len(message(seq)) for seq in range(3, 9))
        assert (bar.first_seq, bar.last_seq) == (21, 20)  # O510
        assert store.reads.read_messages(foo, 1, 99, 9999) == (
            3, [message(seq) for seq in range(3, 9)],
        )  # fmt: skip
        subscriptions = {
            (subscription.durable_name, subscription.queue_group): subscription
            for subscription in state.subscriptions.values()
        }
        assert set(subscriptions) == {("dur", ""), ("", ""), ("d", "g"), ("", "plain")}
        plain, durable = subscriptions["", ""], subscriptions["dur", ""]
        assert (plain.floor, plain.last_sent) == (7, 8)
        assert (durable.client_id, durable.is_online, durable.ack_inbox) == ("me", True, "_INBOX.acks1")
        assert (durable.floor, durable.last_sent, list(durable.acked.ranges())) == (2, 7, [(4, 5)])
        groups = {(group.durable_name, group.name): group for group in state.groups.values()}
        assert groups["d", "g"].holders.held() == [3, 5]
        assert (groups["d", "g"].holders.last, groups["x", "y"].holders.last) == (5, 20)
        assert state.next_channel_id == 4
        assert (foo.offline_groups, bar.offline_groups) == (0, 1)
        expected = digest(store)
        store.apply([no_op(1)])
    with opened(tables) as (store, _):
        assert (digest(store), store.last_applied()) == (expected, (1, 1))
        fill(store, 1)
    with opened(tables) as (store, _):
        assert store.reads.read_messages(store.state.channels["foo"], 9, 9, 9999) == (9, messages(9, 1))


def test_export_to_lmdb_has_the_same_content(tables, tmp_path):
    database = tables.connect()
    identity = StoreIdentity(**IDENTITY)
    (tmp_path / "store").mkdir()
    assert export(database, tmp_path / "store", identity) == (0, 0)
    database.close()
    with opened(tables) as (expected, _), opened(tmp_path) as (found, _):
        assert digest(found) == digest(expected)


@pytest.mark.spec("O562")
def test_rows_stay_readable_by_the_originals_tools(tables):
    with opened(tables) as (store, _):
        store.apply([no_op(1)])
    database = tables.connect()
    with database.transaction() as connection:
        ((info,),) = connection.rows("SELECT proto FROM ServerInfo")
        assert info.startswith(INFO)
        assert connection.rows("SELECT id, hbinbox FROM Clients ORDER BY id") == [("me", "hb.me"), ("old", "hb.old")]
        subs = dict(connection.rows("SELECT subid, proto FROM Subscriptions WHERE deleted=FALSE"))
        assert len(subs) == 5
        (durable,) = (number for number, proto in subs.items() if b"dur" in proto)
        wanted = sub(durable, b"me", inboxes=1, durable=b"dur", last_sent=7, is_durable=1)
        assert subs[durable] == wanted
        pending = connection.rows("SELECT pending, acks FROM SubsPending WHERE seq=0 AND subid=%s", (durable,))
        assert pending == [(b"[3,6,7]", None)]
    database.close()


@pytest.mark.spec("O562")
def test_clients_messages_and_queue_groups_that_the_original_added_to_the_database_are_loaded(tables):
    """The original stores no queue group IDs, so groups of the same name must be distinguished by channel."""
    with opened(tables) as (store, _):
        store.apply([no_op(1)])
    database = tables.connect()
    with database.transaction() as connection:
        ((number,),) = connection.rows("SELECT MAX(subid) FROM Subscriptions")
        connection.insert("Clients", ("id", "hbinbox", "proto"), [("new", "hb", record(f1=b"new", f2=b"hb", f3=b"c"))])
        rows = [(channel, number + channel, sub(number + channel, b"new", group=b"fresh")) for channel in (1, 2)]
        connection.insert("Subscriptions", ("id", "subid", "proto"), rows)
        connection.insert(
            "Messages", ("id", "seq", "timestamp", "size", "data"), [(1, 9, 1009, len(message(9)), message(9))]
        )
    database.close()
    with opened(tables) as (store, _):
        state = store.state
        assert set(state.clients) == {"me", "old", "new"}
        assert state.channels["foo"].last_seq == 9
        groups = {(group.channel_id, group.durable_name, group.name) for group in state.groups.values()}
        assert groups == {(1, "d", "g"), (1, "", "plain"), (2, "x", "y"), (1, "", "fresh"), (2, "", "fresh")}
        expected = digest(store)
        store.apply([no_op(1)])
    with opened(tables) as (store, _):
        assert (digest(store), store.last_applied()) == (expected, (1, 1))


@pytest.mark.spec("O560", "O562")
@pytest.mark.parametrize(
    ("statement", "text"),
    [
        ("UPDATE ServerInfo SET version=99", r"^sql: unsupported version: 99 "),
        ("UPDATE ServerInfo SET version=2", r"^sql: unsupported version: 2 \(supports \[1\.\.1\]\)$"),
        (
            "UPDATE ServerInfo SET id='other'",
            '^sql: id "other" in column does not match cluster ID in data "test-cluster"$',
        ),
        ("DROP TABLE SubsPending", '^unable to prepare statement "SELECT .* FROM SubsPending": .*'),
        (
            "ALTER TABLE Clients DROP COLUMN proto",
            '^unable to prepare statement "SELECT id, hbinbox, proto FROM Clients',
        ),
    ],
)
def test_unusable_database_is_refused(tables, statement, text):
    database = tables.connect()
    with database.transaction() as connection:
        connection.execute(statement)
    database.close()
    with pytest.raises(StoreError, match=text), opened(tables):
        pass


def test_database_of_another_cluster_or_node_is_refused(tables):
    with pytest.raises(IdentityError, match="cluster ID"), opened(tables, cluster_id="other"):
        pass
    with opened(tables) as (store, _):
        store.apply([no_op(1)])
    with pytest.raises(IdentityError, match="node ID"), opened(tables, node_id="b"):
        pass


@pytest.mark.spec("O561")
def test_maximum_message_size_follows_the_type_of_the_data_column():
    """A MySQL BLOB, as in the original server's tables, holds only 64 KiB."""
    tables = Tables("mysql", created("mysql"))
    with opened(tables) as (store, _):
        assert store.message_max_bytes > 1 << 20
    database = tables.connect()
    with database.transaction() as connection:
        connection.execute("ALTER TABLE Messages MODIFY data BLOB")
        connection.execute("ALTER TABLE ServerInfo MODIFY proto BLOB")
    database.close()
    with opened(tables) as (store, _):
        store.state.homes.update((f"orders.{number}", "us") for number in range(2000))
        assert "ServerInfo.proto holds 65535 bytes" in store.owners_refusal("new")
        assert store.message_max_bytes == 65535 - ROW_OVERHEAD_BYTES


@pytest.mark.spec("O560")
def test_mysql_tables_without_transaction_support_are_refused():
    """A connection that broke between two statements would lose acknowledged data."""
    tables = Tables("mysql", created("mysql"))
    database = tables.connect()
    with database.transaction() as connection:
        connection.execute("ALTER TABLE Messages ENGINE=MyISAM")
    text = r'"nss_\d+" at .*: table Messages has the engine MyISAM, .*: ALTER TABLE Messages ENGINE=InnoDB$'
    with pytest.raises(StoreError, match=text), opened(tables):
        pass
    with database.transaction() as connection:
        connection.execute("ALTER TABLE Messages ENGINE=InnoDB")
    database.close()
    with opened(tables):
        pass


def test_channel_name_outside_the_tables_character_set_does_not_stop_the_store():
    tables = Tables("mysql", created("mysql"))
    database = tables.connect()
    with database.transaction() as connection:
        connection.execute("ALTER TABLE Channels CONVERT TO CHARACTER SET latin1")
    with opened(tables) as (store, _):
        store.apply([log_entry(1, [*SETUP, CreateChannel(2, "Aufträge.注文", UNLIMITED)])])
        expected = digest(store)
    with opened(tables) as (store, _):
        assert digest(store) == expected
        assert "Aufträge.注文" in store.state.channels
    with database.transaction() as connection:
        assert connection.rows("SELECT name FROM Channels WHERE id=2") == [(r"Auftr\xe4ge.\u6ce8\u6587",)]
    database.close()


@pytest.mark.parametrize("encoding", ["SQL_ASCII", "LATIN1"])
def test_non_ascii_names_survive_in_a_postgres_database_without_an_encoding(encoding):
    source = created("postgres")
    name = f"encoded_{encoding.lower()}"
    with psycopg.connect(source, autocommit=True) as connection:
        connection.execute(
            f"CREATE DATABASE {name} TEMPLATE template0 ENCODING '{encoding}' LC_COLLATE 'C' LC_CTYPE 'C'"
        )
    source = f"{source.rpartition(' dbname=')[0]} dbname={name} sslmode=disable"
    with psycopg.connect(source, autocommit=True) as connection:
        connection.execute((SCHEMA / "postgres.sql").read_bytes())
    with opened(Tables("postgres", source)) as (store, _):
        store.apply([log_entry(1, [*SETUP, CreateChannel(2, "Aufträge.注文", UNLIMITED)])])
        expected = digest(store)
    with opened(Tables("postgres", source)) as (store, _):
        assert digest(store) == expected


@pytest.mark.spec("O562")
def test_sequence_gaps_left_by_the_original_are_skipped(tables, caplog):
    """The original server leaves gaps in the sequences when a database write fails."""

    def without(*seqs):
        with database.transaction() as connection:
            connection.execute(f"DELETE FROM Messages WHERE id=1 AND seq IN ({','.join(map(str, seqs))})")

    database = tables.connect()
    without(4, 5, 7)
    with database.transaction() as connection:
        connection.execute("UPDATE Channels SET maxmsgs=3 WHERE id=1")
    for _ in range(2):
        with opened(tables) as (store, _):
            foo = store.state.channels["foo"]
            for seq, found in ((3, (3, [message(3)])), (4, (6, [message(6)])), (7, (8, [message(8)]))):
                assert store.reads.read_messages(foo, seq, 99, 9999) == found
            store.apply([no_op(store.last_applied()[0] + 1)])
    assert [line for line in caplog.messages if "are not in the database" in line] == [
        f'messages {first} to {last} of channel "foo" are not in the database: subscriptions skip them'
        for first, last in ((4, 5), (7, 7))
    ]
    assert caplog.messages[2].startswith(
        'channel "foo" counts 6 messages including the missing ones, above its max_msgs of 3: '
    )
    database.close()


@pytest.mark.spec("O562")
def test_only_names_that_are_not_utf8_are_skipped(tables, caplog):
    caplog.set_level("INFO")
    long = b"d" * 900
    subscriptions = [
        (1, 11, sub(11, b"me", durable=b"f\xff", is_durable=1)),
        (1, 12, sub(12, b"me", group=b"g\xff")),
        (1, 13, sub(13, b"me", durable=long, is_durable=1)),
        (4, 14, sub(14, b"me", group=long + b":" + long, is_durable=1)),
    ]
    database = tables.connect()
    with database.transaction() as connection:
        connection.insert("Channels", ("id", "name"), [(4, "c" * 1000)])
        connection.insert("Subscriptions", ("id", "subid", "proto"), subscriptions)
        connection.insert("Clients", ("id", "hbinbox", "proto"), [("odd", "hb", record(f1=b"odd", f3=b"c", f2=b"hb"))])
    database.close()
    for _ in range(2):
        with opened(tables) as (store, _):
            state = store.state
            assert set(state.channels) == {"foo", "bar", "c" * 1000}
            durables = {
                subscription.durable_name
                for subscription in state.subscriptions.values()
                if subscription.durable_name and not subscription.group_id
            }
            assert durables == {"dur", long.decode()}
            assert {group.name for group in state.groups.values()} == {"g", "y", "plain", long.decode()}
            store.apply([no_op(store.last_applied()[0] + 1)])
    assert [line.partition(", client")[2] for line in caplog.messages if "not valid UTF-8" in line] == [
        r' "me", durable "f\xff": dropped: its name is not valid UTF-8, which this server requires',
        r' "me", queue group "g\xff": dropped: its name is not valid UTF-8, which this server requires',
    ]


@pytest.mark.spec("O561")
def test_invalid_channel_name_in_a_binary_database_is_skipped(caplog):
    source = created("mysql", has_tables=False)
    tables = Tables("mysql", source)
    database = tables.connect()
    with database.transaction() as connection:
        connection.execute(f"ALTER DATABASE {source.rpartition('/')[2]} CHARACTER SET binary")
        script = re.sub(r"(DEFAULT )?CHARACTER SET \w+ COLLATE \w+", "", (SCHEMA / "mysql.sql").read_text())
        for statement in filter(str.strip, script.split(";\n")):
            connection.execute(statement)
    fill_as_original(database)
    with database.transaction() as connection:
        connection.insert("Channels", ("id", "name"), [(4, b"f\xff"), (5, "ü".encode())])
        connection.insert("Messages", ("id", "seq", "timestamp", "size", "data"), [(4, 1, 1, 1, b"x")])
    for _ in range(2):
        with opened(tables) as (store, _):
            assert set(store.state.channels) == {"foo", "bar", "ü"}
            assert set(store.state.clients) == {"me", "old"}
            store.apply([no_op(store.last_applied()[0] + 1)])
    assert r'channel "f\xff" was skipped: its name is not valid UTF-8, which this server requires' in caplog.messages
    with database.transaction() as connection:
        assert connection.rows("SELECT data FROM Messages WHERE id=4") == [(b"x",)]
    database.close()
