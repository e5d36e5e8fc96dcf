"""The table of edits with which test_start_check.py compares `-t` and a reload with a real start.

If you add a refusal to the start, add an edit that provokes it.
"""

import shutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Flag, auto
from pathlib import Path
from typing import Final

import trustme
from cryptography.x509.oid import ExtendedKeyUsageOID

from server.storage.damage.repair_option import MARKER_FILE
from server.storage.new_directory import RESTORE_SUFFIX
from server.storage.streams.layout import KEY_DIRECTORY, META_FILE, VERSION_FILE
from store.encryption.ciphers import Cipher
from store.encryption.key_file import open_key_file
from store.encryption.operator_key import OperatorKey
from tests.support.original.store import OriginalStore
from tests.support.servers.installation import Installation
from tests.unit.server.storage.migrate.starting import start as take_over


class Base(Flag):
    """The configurations with which a server runs before the edit."""

    PLAIN = auto()
    SECURE = auto()
    """Encryption at rest, mutual TLS and a list of users."""
    CLUSTER = auto()
    """The only member of a cluster."""
    STANDBY = auto()
    """The standby of an FT group, with an external NATS server."""


PLAIN, SECURE, CLUSTER, STANDBY = Base
ALL: Final = PLAIN | SECURE | CLUSTER | STANDBY
EMBEDDED: Final = ALL & ~STANDBY
UNCLUSTERED: Final = ALL & ~CLUSTER


@dataclass(frozen=True)
class Edit:
    """A change of the settings and files. An empty text removes a key. `error` is part of what `-t` then prints."""

    name: str
    bases: Base
    error: str = ""
    streaming: Mapping[str, str] = field(default_factory=dict)
    nats: Mapping[str, str] = field(default_factory=dict)
    files: Callable[[Installation], object] = lambda _installation: None
    flags: tuple[str, ...] = ()
    """Options for the next start's command line, which a reload cannot see."""
    routine: Base = Base(0)  # noqa: RUF009  immutable
    """The bases on which the routine run tries this edit."""
    needs_stop: bool = False
    """Whether the edit changes files that a running server uses, so that there is no reload."""
    needs_key: bool = False
    """Whether only the encryption key, which a running server has erased, shows that a start would fail."""


def users(own: str = "", others: str = "", password: str = "secret") -> str:
    """Return the authorization section. `own` extends the server's user, and `others` the section."""
    listed = f"{{ user: stan, password: {password}\n{own} }}, {{ user: app, password: secret }}"
    return f"{{ timeout: 30\n{others}\nusers: [{listed}] }}"


def cluster(node_id: str = "a", log_path: str = "raft") -> str:
    return f'{{ node_id: {node_id}, bootstrap: true, log_path: "@/{log_path}" }}'


def write(name: str, text: str = "") -> Callable[[Installation], object]:
    def create(installation: Installation) -> None:
        (path := installation.home / name).parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)

    return create


def remove(name: str) -> Callable[[Installation], object]:
    def delete(installation: Installation) -> None:
        path = installation.home / name
        (shutil.rmtree if path.is_dir() else Path.unlink)(path)

    return delete


def move(name: str, target: str) -> Callable[[Installation], object]:
    return lambda installation: (installation.home / name).rename(installation.home / target)


def original(**identity: str) -> Callable[[Installation], OriginalStore]:
    def create(installation: Installation) -> OriginalStore:
        store = OriginalStore(installation.home / "original", **identity)
        store.channel("orders").slice(1, seqs=range(1, 4))
        return store

    return create


def original_without_room(installation: Installation) -> None:
    with (original()(installation).directory / "orders/msgs.1.dat").open("ab") as sparse:
        sparse.truncate(shutil.disk_usage(installation.home).total)


def taken_over(installation: Installation) -> OriginalStore:
    store = original()(installation)
    take_over(store.directory)
    return store


def original_with_an_earlier_journal(installation: Installation) -> None:
    original(node_id="a")(installation)
    write("other/test-cluster/stan..data/identity")(installation)


def stream(installation: Installation) -> None:
    write(f"streams/jetstream/$G/streams/orders/{META_FILE}", "{}")(installation)


def stream_of_a_newer_nats(installation: Installation) -> None:
    stream(installation)
    write(f"streams/{VERSION_FILE}", "99.0.0")(installation)


def stream_with_an_unknown_key(installation: Installation) -> None:
    stream(installation)
    write("streams/jetstream/$G/streams/orders/meta.key", "x" * 72)(installation)


def streams_of_another_key(installation: Installation) -> None:
    (directory := installation.home / "streams" / KEY_DIRECTORY).mkdir(parents=True)
    open_key_file(directory, OperatorKey(b"another", cipher=Cipher.AES, must_encrypt=True))


ORIGINAL: Final = {"dir": '"@/original"'}
STREAMS: Final = {"jetstream": '{ store_dir: "@/streams" }'}
REPAIR: Final = ("--file_truncate_bad_eof",)
NOT_WRITABLE: Final = "cannot be written"
NOT_READABLE: Final = "cannot be read"
NO_LOGIN: Final = "would refuse this server's connection"
NO_SUBJECT: Final = "would deny this server a subject"

_HARMLESS: Final = (
    Edit("nothing", ALL, routine=STANDBY),
    Edit("limit", ALL, streaming={"store_limits": "{ max_msgs: 5 }"}, routine=CLUSTER),
    Edit("heartbeats", ALL, streaming={"hb_interval": '"7s"'}),
    Edit("compression", ALL, streaming={"file": "{ compress: true }"}),
    Edit("new_pid_file", ALL, nats={"pid_file": '"@/stan.pid"'}),
    Edit("new_nested_directory", UNCLUSTERED, streaming={"dir": '"@/new/data"'}),
    Edit("memory_store", PLAIN | SECURE, streaming={"store": "memory", "dir": ""}),
    Edit("encryption_on", ALL & ~SECURE, streaming={"encryption_key": "new"}),
    Edit("encryption_off_with_the_key", SECURE, streaming={"encrypt": "false"}),
    Edit("max_payload", EMBEDDED, nats={"max_payload": "8MB"}),
    Edit("jetstream_on", EMBEDDED, nats=STREAMS),
    Edit("renewed_certificate", SECURE, files=Installation.issue, routine=SECURE),
    Edit("changed_password", SECURE, streaming={"password": "new"}, nats={"authorization": users(password="new")}),
    Edit("own_permissions", SECURE, nats={"authorization": users('permissions { publish { deny: "secret.>" } }')}),
    Edit("client_certificate_of_nats", SECURE, streaming={"tls": '{ client_ca: "@/ca.crt" }'}),
    Edit("other_node_id", CLUSTER, streaming={"cluster": cluster(node_id="b")}),
    Edit("only_member_leaves_its_cluster", CLUSTER, streaming={"cluster": ""}),
    Edit("moved_log", CLUSTER, "", {"cluster": cluster(log_path="new")}, files=move("raft", "new"), needs_stop=True),
    Edit("lost_cluster_record", CLUSTER, files=remove("data/cluster.json"), needs_stop=True),
    Edit("repair", UNCLUSTERED, flags=REPAIR, needs_stop=True),
    Edit("takeover", UNCLUSTERED, streaming=ORIGINAL, files=original()),
    Edit("earlier_takeover", PLAIN, streaming=ORIGINAL, files=taken_over),
)

_FILES: Final = (
    Edit("log_in_a_missing_directory", ALL, NOT_WRITABLE, nats={"log_file": '"@/missing/stan.log"'}, routine=PLAIN),
    Edit("log_is_a_directory", PLAIN, NOT_WRITABLE, nats={"log_file": '"@"'}),
    Edit("pid_file_in_a_missing_directory", ALL, NOT_WRITABLE, nats={"pid_file": '"@/missing/stan.pid"'}),
    Edit(
        "missing_https_certificate",
        STANDBY,
        "missing",
        nats={"https_port": "-1", "tls": '{ cert_file: "@/missing", key_file: "@/missing" }'},
    ),
    Edit("missing_credentials", PLAIN | STANDBY, NOT_READABLE, {"credentials": '"@/missing"'}),
    Edit("missing_nkey_seed", PLAIN | CLUSTER, NOT_READABLE, {"nkey_seed_file": '"@/missing"'}),
    Edit("missing_client_ca", ALL, NOT_READABLE, {"tls": '{ client_ca: "@/missing" }'}),
    Edit(
        "unknown_database_service",
        PLAIN,
        "missing",
        {
            "store": "sql",
            "sql": '{ driver: postgres, source: "service=missing host=@" }',
        },
    ),
)

_DATA: Final = (
    Edit("directory_below_a_file", ALL & ~STANDBY, NOT_WRITABLE, {"dir": '"@/stan.conf/data"'}),
    Edit("other_cluster_id", ALL, 'cluster ID "other" does not match', {"id": "other"}),
    Edit("clustering_on", PLAIN | SECURE, "not previously clustered", {"cluster": cluster()}, routine=PLAIN),
    Edit("lost_journal", UNCLUSTERED, "without its journal", files=remove("data/journal"), needs_stop=True),
    Edit("other_log_path", CLUSTER, "is empty", {"cluster": cluster(log_path="other")}, routine=CLUSTER),
    Edit("lost_log", CLUSTER, "is empty", files=remove("raft"), needs_stop=True),
    Edit("damaged_cluster_record", PLAIN, "is damaged", files=write("data/cluster.json", "{")),
    Edit(
        "unfinished_restore", ALL, "has not finished", {"dir": '"@/new"'}, files=write(f"new/{RESTORE_SUFFIX}/store/x")
    ),
    Edit(
        "second_repair", UNCLUSTERED, "consecutively", files=write(f"data/{MARKER_FILE}"), flags=REPAIR, needs_stop=True
    ),
    Edit(
        "repair_of_a_cluster_node",
        CLUSTER,
        "belongs to a clustered node",
        {"cluster": ""},
        flags=REPAIR,
        needs_stop=True,
        routine=CLUSTER,
    ),
    Edit("wrong_key", SECURE, "encryption key", {"encryption_key": "wrong"}, routine=SECURE, needs_key=True),
    Edit("no_key", SECURE, "key required", {"encryption_key": ""}, needs_key=True),
)

_TAKEOVERS: Final = (
    Edit("original_of_another_cluster", UNCLUSTERED, "does not match", ORIGINAL, files=original(cluster_id="other")),
    Edit("original_was_clustered", UNCLUSTERED, "was previously clustered", ORIGINAL, files=original(node_id="a")),
    Edit("original_was_standalone", CLUSTER, "not previously clustered", ORIGINAL, files=original()),
    Edit("original_without_room", UNCLUSTERED, "MiB are missing", ORIGINAL, files=original_without_room, routine=PLAIN),
    Edit(
        "original_has_written_since",
        PLAIN | STANDBY,
        "has written to",
        ORIGINAL,
        files=lambda installation: taken_over(installation).client("late"),
        routine=PLAIN,
    ),
    Edit(
        "journal_of_an_earlier_takeover",
        CLUSTER,
        "Raft log of an earlier takeover",
        ORIGINAL | {"cluster": cluster(log_path="other")},
        files=original_with_an_earlier_journal,
    ),
)

_STREAMS: Final = (
    Edit(
        "streams_below_a_file", EMBEDDED, "Not a directory", nats={"jetstream": '{ store_dir: "@/stan.conf/streams" }'}
    ),
    Edit("streams_lose_their_account", PLAIN, "of the account", nats=STREAMS | {"accounts": "{ A {} }"}, files=stream),
    Edit(
        "streams_of_another_key",
        EMBEDDED,
        "JetStream directory",
        nats=STREAMS,
        files=streams_of_another_key,
        needs_key=True,
        routine=PLAIN,
    ),
    Edit(
        "stream_with_an_unknown_key",
        SECURE,
        "unknown key",
        nats=STREAMS,
        files=stream_with_an_unknown_key,
        needs_key=True,
    ),
    Edit(
        "stream_of_a_newer_nats",
        SECURE,
        "newest known file format",
        nats=STREAMS,
        files=stream_of_a_newer_nats,
        needs_key=True,
    ),
    Edit(
        "mirror_without_a_directory",
        PLAIN,
        "temporary directory",
        {"store": "memory", "dir": "", "jetstream": "{ mirror: [a] }"},
    ),
)

_NATS: Final = (
    Edit("missing_system_account", EMBEDDED, "system account", nats={"system_account": "SYS"}),
    Edit(
        "jetstream_without_routes",
        PLAIN,
        "routes",
        nats=STREAMS | {"server_name": "a", "cluster": '{ name: a, listen: "127.0.0.1:-1" }'},
    ),
    Edit("users_without_the_server", PLAIN | CLUSTER, NO_LOGIN, nats={"authorization": users()}),
    Edit("wrong_own_password", SECURE, NO_LOGIN, {"password": "wrong"}),
    Edit("empty_key_file", SECURE, "tls.key", files=write("tls.key")),
    Edit("certificate_of_another_ca", SECURE, NO_LOGIN, files=lambda one: one.issue(authority=trustme.CA())),
    Edit(
        "certificate_without_client_auth",
        SECURE,
        NO_LOGIN,
        files=lambda installation: installation.issue(ExtendedKeyUsageOID.SERVER_AUTH),
        routine=SECURE,
    ),
    Edit(
        "default_permissions",
        SECURE,
        NO_SUBJECT,
        nats={"authorization": users(others='default_permissions { subscribe: ["_STAN.acks.>", "_INBOX.>"] }')},
        routine=SECURE,
    ),
    Edit(
        "prefix_and_its_permissions",
        SECURE,
        "",
        {"discover_prefix": "shop"},
        {"authorization": users('permissions { subscribe { deny: "_STAN.discover.>" } }')},
    ),
)

EDITS: Final = (*_HARMLESS, *_FILES, *_DATA, *_TAKEOVERS, *_STREAMS, *_NATS)
