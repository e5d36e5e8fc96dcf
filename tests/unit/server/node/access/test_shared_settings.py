"""The checksums by which the members of a cluster compare their users, permissions and mirrors."""

import shlex
from pathlib import Path

import pytest

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from server.config.models.model import Options
from server.node.access.shared_settings import settings_digests
from server.node.reload.reloader import plan

pytestmark = pytest.mark.spec("O1695")


@pytest.fixture(autouse=True)
def _own_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def options_of(setup: str, **environ: str) -> Options:
    """Evaluate a configuration file, which may be followed by ` | ` and flags."""
    text, _, flags = setup.partition(" | ")
    Path("stan.conf").write_text(text)
    return evaluate(parse(["-c", "stan.conf", *shlex.split(flags)], FLAGS).given, environ).options


def differing(first: str, second: str) -> set[str]:
    ours = settings_digests(options_of(first))
    theirs = settings_digests(options_of(second))
    return {topic for topic in ours if ours[topic] != theirs[topic]}


def users(*entries: str, more: str = "") -> str:
    listed = ", ".join(f"{{ {entry} }}" for entry in entries)
    return f"authorization {{ {more}\n users: [{listed}] }}\n"


def permitted(permissions: str) -> str:
    return users(f"user: a, permissions: {{ {permissions} }}")


def copied(settings: str) -> str:
    return f"streaming {{ jetstream {{ {settings} }} }}"


@pytest.mark.parametrize(
    "setup",
    [
        "authorization { user: a, password: SECRET }",
        "Authorization { Username: a, PASS: SECRET }",
        "authorization { token: SECRET }",
        'authorization { token: "$2a$11$SECRET" }',
        "authorization { user: a, password: SECRET }\nstreaming { reload_certificates: true }",
        " | -user a -pass SECRET",
        " | -auth SECRET",
        "authorization { user: a, password: b } | -pass SECRET",
        users("user: a, password: SECRET"),
        users('user: a, pass: "$2a$11$SECRET"'),
        users("user: a") + " | -user a -pass SECRET",
        users("user: a") + "streaming { username: a, password: SECRET }",
        users("user: a", more="auth_callout { issuer: A, auth_users: [a], xkey: SECRET }"),
        users("user: a, password: SECRET", more="auth_callout { issuer: A, users: [a] }"),
        "authorization { user: a, password: SECRET, auth_callout { issuer: A, auth_users: [a] } }",
        "accounts { A { users: [{ user: a, password: SECRET }] } }",
        "accounts { users { users: [{ user: a, password: SECRET }] }, permissions { users: [] } }",
        "accounts { A { users: [{ user: a }], imports: [{ token: SECRET }] } }",
        # A variable can be defined in any block, and under a name that is a key elsewhere.
        "P: SECRET\n" + users("user: a, password: $P"),
        users("user: a, password: $P", more="P: SECRET"),
        users("user: a, password: $nkey", more="nkey: SECRET"),
        users("P: SECRET, user: a, password: $P"),
        users("user: a, permissions { P: SECRET, Q: $P, publish { R: SECRET, S: $R, allow: x } }"),
        "accounts { user: SECRET, A { users: [{ user: a, password: $user }] } }",
        "accounts { users: SECRET, A { users: [{ user: a, password: $users }] } }",
        "accounts { A { P: SECRET, users: [{ user: a, password: $P }] } }",
        users("user: a, password: $FROM_ENVIRONMENT"),
        'authorization { include "included.conf" }',
        # NATS rejects these shapes.
        "authorization { users: SECRET }",
        "authorization { users: [SECRET] }",
        "accounts: SECRET",
        users("user: a, permissions: SECRET"),
        users("user: { password: SECRET }"),
        # Other listeners, and connections to other servers.
        "websocket { port: 1, no_tls: true, authorization { token: SECRET } }",
        "mqtt { port: 1, authorization { user: a, password: SECRET } }",
        "leafnodes { port: 1, authorization { users: [{ user: a, password: SECRET }] } }",
        'cluster { port: 1, authorization { user: a, password: SECRET }, routes: ["nats://a:SECRET@127.0.0.1:2"] }',
        copied('mirror: [a], url: "nats://a:SECRET@127.0.0.1:1"'),
        " | -ns nats://a:SECRET@127.0.0.1:1",
    ],
)
def test_no_secret_affects_a_checksum(setup: str) -> None:
    options = []
    for secret in ("first", "another"):
        Path("included.conf").write_text(f"users: [{{ user: a, password: {secret} }}]")
        options.append(options_of(setup.replace("SECRET", secret), FROM_ENVIRONMENT=secret))

    assert options[0] != options[1]
    assert settings_digests(options[0]) == settings_digests(options[1])


@pytest.mark.parametrize(
    ("first", "second"),
    [
        (users("user: a", "nkey: UB"), users("NKey: UB", "Username: a")),
        (users("user: a", "user: b") + " | -user a", users("user: a", "user: b") + " | -user b"),
        ("authorization { user: a, password: x, timeout: 5 }", " | -user a -pass x"),
        ("authorization { user: b, password: x } | -user a -pass x", users("user: a")),
        ("authorization { token: x }", " | -auth x"),
        (permitted("publish: [x, y], subscribe: z"), permitted("SUB: { Allow: [z] }, pub: [y, x, x]")),
        (permitted("import: x, export: y"), users("user: a, authorization { publish: x, subscribe: y }")),
        (permitted("publish: x"), users("user: a", more="default_permissions { publish: x }")),
        (permitted("allow_responses: true"), permitted('publish_allow_responses { max_msgs: 1, ttl: "2m" }')),
        (permitted("allow_responses: false"), users("user: a")),
        (users("user: a, permissions {}", more="permissions { publish: x }"), users("user: a")),
        (users("user: a, clients: [standard, mqtt]"), users("user: a, allowed_connection_types: [MQTT, STANDARD]")),
        (
            "accounts { A { users: [{ user: a }] }, B { users: [{ user: b }] } }",
            "accounts { V { users: [{ user: b }] }, B: $V, A { Users: [{ user: a }] } }",
        ),
        (copied('mirror: [a, b], source: ["c=C", "d=D"]'), copied('source: ["d=D", "c=C"], mirror: [b, a]')),
        (copied('prefix: "js."'), ""),
        ("server_name: a, port: 1, debug: true", "server_name: b, port: 2"),
    ],
)
def test_settings_with_the_same_effect_have_the_same_checksums(first: str, second: str) -> None:
    assert differing(first, second) == set()


@pytest.mark.parametrize(
    ("topic", "first", "second"),
    [
        ("users", users("user: a"), users("user: a", "user: b")),
        ("users", users("user: a"), users("user: A")),
        ("users", users("nkey: UA"), users("nkey: UB")),
        ("users", " | -user a -pass x", " | -user b -pass x"),
        ("users", " | -auth x", ""),
        ("users", users("user: a"), users("user: a") + "no_auth_user: a"),
        ("users", users("user: a"), users("user: a", more="auth_callout { issuer: A, auth_users: [a] }")),
        ("users", "accounts { A { users: [{ user: a }] } }", "accounts { a { users: [{ user: a }] } }"),
        ("permissions", permitted("publish: x"), permitted("publish: y")),
        ("permissions", permitted("publish: x"), permitted("subscribe: x")),
        ("permissions", permitted("publish: x"), permitted("publish { deny: x }")),
        ("permissions", permitted("allow_responses: true"), permitted("allow_responses { max: 2 }")),
        ("permissions", permitted("allow_responses: true"), permitted('allow_responses { expires: "1s" }')),
        ("permissions", users("user: a"), users("user: a", more="default_permission { publish: x }")),
        ("permissions", users("user: a"), users("user: a, connection_types: [MQTT]")),
        ("mirrors", copied("mirror: [a]"), ""),
        ("mirrors", copied("mirror: [a]"), copied('mirror: [a], prefix: "js."')),
        ("mirrors", copied("mirror: [a]"), copied('mirror: [a], streams: ["a=A"]')),
        ("mirrors", copied('source: ["a=A"]'), copied('source: ["a=A/x"]')),
        ("mirrors", copied('source: ["a=A", "a=B"]'), copied('source: ["a=B", "a=A"]')),  # the last entry counts
    ],
)
def test_difference_changes_only_the_checksum_of_its_topic(topic: str, first: str, second: str) -> None:
    assert differing(first, second) == {topic}


def test_users_of_an_external_nats_server_are_unknown() -> None:
    assert list(settings_digests(options_of(users("user: a") + " | -ns nats://127.0.0.1:1"))) == ["mirrors"]


def test_change_that_waits_for_a_restart_does_not_count() -> None:
    running = options_of(users("user: a"))
    reloaded = plan(running, options_of(users("user: a", "user: b") + copied("mirror: [a]"))).options
    assert settings_digests(reloaded) == settings_digests(options_of(users("user: a", "user: b")))
