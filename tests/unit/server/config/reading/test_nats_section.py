"""The NATS server's settings in a configuration file."""

import re
from pathlib import Path

import pytest

from server.config.reading.nats_section import NatsSettings, read
from server.config.syntax.grammar import parse_file
from server.config.table.file_keys import ADDRESS_KEYS, CHILD_KEYS, OWN_KEYS, KeyType
from server.errors import OptionError

KNOWN = (
    "\n"
    "    listen client_advertise port server_name host net debug "
    "trace trace_verbose trace_headers logtime logtime_utc mappings maps\n"
    "    disable_sublist_cache no_sublist_cache accounts default_sentinel "
    "authorization http https http_port monitor_port https_port\n"
    "    http_base_path cluster gateway leaf leafnodes store_dir "
    "storedir jetstream logfile log_file logfile_size_limit\n"
    "    log_size_limit logfile_max_num log_max_num syslog remote_syslog "
    "pidfile pid_file ports_file_dir prof_port prof_block_rate\n"
    "    max_control_line max_payload max_pending proxy_protocol "
    "max_connections max_conn max_traced_msg_len max_subscriptions\n"
    "    max_subs max_sub_tokens max_subscription_tokens ping_interval "
    "ping_max tls ocsp ocsp_cache allow_non_tls write_deadline\n"
    "    write_timeout lame_duck_duration lame_duck_grace_period "
    "operator operators root roots root_operator root_operators resolver\n"
    "    account_resolver accounts_resolver resolver_tls resolver_preload "
    "resolver_pinned_accounts no_auth_user system_account system\n"
    "    no_system_account no_system no_sys_acc no_header_support "
    "trusted trusted_keys connect_error_reports reconnect_error_reports\n"
    "    websocket ws mqtt server_tags server_metadata feature_flags "
    "default_js_domain no_fast_producer_stall max_closed_clients\n"
    "    proxies\n"
)
"""O113."""


def settings(text: str) -> NatsSettings:
    """Return the NATS settings of a file with this text."""
    return read(parse_file("nats.conf", {}, lambda _path: text).root)


def refusal(text: str) -> str:
    """Return the error message for a file with this text."""
    with pytest.raises(OptionError) as caught:
        settings(text)
    return str(caught.value)


@pytest.mark.spec("O113", "O114")
def test_every_nats_key_is_either_used_here_or_passed_to_nats_server() -> None:
    ours = [name for key in OWN_KEYS for name in key.names]
    assert sorted([*ours, *ADDRESS_KEYS, *CHILD_KEYS]) == sorted(KNOWN.split())


@pytest.mark.spec("O114", "O180")
@pytest.mark.parametrize(("name", "key"), [(name, key) for key in OWN_KEYS for name in key.names], ids=str)
def test_own_keys_ignore_case_are_type_checked_and_are_not_passed_on(name: str, key: object) -> None:
    text, value, wrong = {
        KeyType.STRING: ('"x"', "x", "1"),
        KeyType.BOOL: ("on", True, '"maybe"'),
        KeyType.INTEGER: ("5", 5, '"x"'),
    }[key.type]
    found = settings(f"{name.upper()}: {text}")
    assert (found.own.values, found.child) == ({key.target: value}, {})
    assert f'parameter "{name}" value is expected to be {key.type}, got ' in refusal(f"{name}: {wrong}")


@pytest.mark.spec("O145")
@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("http: 8222", {"http_port": 8222}),
        ("http: -1", {"http_port": -1}),
        ('http: "8222"', {"http_port": 8222}),
        ('port: "4333"', {"port": 4333}),
        ('http: "localhost:8222"', {"http_host": "localhost", "http_port": 8222}),
        ("http: 127.0.0.1:8222", {"http_host": "127.0.0.1", "http_port": 8222}),
        ('https: "[::1]:8223"', {"http_host": "::1", "https_port": 8223}),
        ('listen: ":4333"', {"host": "", "port": 4333}),
        ("listen: 4333\nport: 4444", {"port": 4444}),
        ('port: 4444\nhost: h\nlisten: "x:1"', {"port": 4444, "host": "h"}),
    ],
)
def test_address_may_be_a_port_or_host_and_port_and_separate_keys_override_it(
    text: str, values: dict[str, object]
) -> None:
    assert settings(text).own.values == values


@pytest.mark.spec("O145")
@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("listen: localhost", 'could not parse address string "localhost"'),
        ('http: "localhost:abc"', 'could not parse port "abc"'),
        ('http: "localhost:"', 'could not parse port ""'),
        ("http: true", 'parameter "http" value is expected to be int64 or string, got bool'),
        ("listen: []", 'parameter "listen" value is expected to be int64 or string, got slice'),
    ],
)
def test_invalid_address_is_refused_with_its_position(text: str, expected: str) -> None:
    assert re.fullmatch(rf"nats\.conf:1:\d+: {re.escape(expected)}", refusal(text))


@pytest.mark.spec("O112")
def test_other_keys_are_resolved_and_passed_to_nats_server_except_unknown_ones() -> None:
    found = settings(
        "size = 2MB\nmax_payload: $size\nstreaming { id: x }\nfoo { a: 1 }\n"
        "leafnodes { remotes [ { url: nats://h:1 } ] }"
    )
    assert found.child == {"max_payload": 2097152, "leafnodes": {"remotes": [{"url": "nats://h:1"}]}}
    assert found.own.warnings == ['nats.conf:4:1: unknown key "foo" is ignored']


@pytest.mark.spec("O150", "O151")
def test_streaming_keys_of_a_flat_file_are_not_passed_to_nats_server() -> None:
    found = settings(
        "id: x\nstore: file\nport: 1\ncluster { port: 6222, node_id: a }\ntls { client_ca: y }\n"
        "limits { mc: 1 }\nwhat: 1"
    )
    assert found.child == {"cluster": {"port": 6222}}
    assert found.own.warnings == ['nats.conf:7:1: unknown key "what" is ignored']


@pytest.mark.spec("O142", "O151")
def test_streaming_section_of_a_flat_file_is_not_passed_on_because_of_a_variable_in_it() -> None:
    assert settings("cluster { n = a\n node_id: $n }\ntls { x = y\n client_ca: $x }").child == {}


@pytest.mark.spec("O115")
@pytest.mark.parametrize(
    ("text", "values", "has_users"),
    [
        ("authorization { user: u, password: p, timeout: 2 }", {"user": "u", "password": "p"}, False),
        ("authorization { username: u, pass: p }", {"user": "u", "password": "p"}, False),
        ("authorization { token: t }", {"token": "t"}, False),
        ("authorization { users = [ { user: a, password: b } ] }", {}, True),
        ("accounts { A { users = [] } }", {}, True),
        ("operator: jwt", {}, True),
        ("port: 1", None, False),
    ],
)
def test_single_user_of_the_file_is_also_the_login_of_this_server(
    text: str, values: dict[str, str] | None, has_users: bool
) -> None:
    found = settings(text)
    login = {name: value for name, value in found.own.values.items() if name.startswith("nats_login.")}
    assert login == {f"nats_login.{name}": value for name, value in (values or {}).items()}
    assert found.has_users is has_users


@pytest.mark.spec("O115")
def test_password_without_a_user_causes_a_warning() -> None:
    """NATS then requires no authentication. An empty environment variable can cause this."""
    found = settings('authorization { user: "", password: x }')
    assert found.child == {"authorization": {"user": "", "password": "x"}}
    assert "nats_login.password" not in found.own.values
    assert found.own.warnings == [
        "nats.conf:1:15: a password without a user is ignored: the NATS server accepts any client"
    ]


@pytest.mark.spec("O621")
def test_variable_named_like_the_password_key_is_not_taken_for_the_password() -> None:
    found = settings("authorization {\n PASS: hush\n users = [{user: ann, password: $PASS}]\n}")
    assert (found.own.values, found.own.positions, found.own.warnings) == ({}, {}, [])


@pytest.mark.spec("O276")
def test_example_with_variables_and_nested_sections_is_passed_to_nats_server(tmp_path: Path) -> None:
    path = tmp_path / "stan.conf"
    path.write_text(
        "http: 8222\ncluster {\n port: 6222\n routes [ nats://a:6222\n nats://b:6222 ]\n"
        " cluster_advertise: $ADVERTISE\n"
        " connect_retries: 10\n}\nstreaming { id: orders }\n"
    )
    found = read(parse_file(str(path), {"ADVERTISE": "pod.svc"}, lambda name: Path(name).read_text()).root)
    assert found.child == {
        "cluster": {
            "port": 6222,
            "routes": ["nats://a:6222", "nats://b:6222"],
            "cluster_advertise": "pod.svc",
            "connect_retries": 10,
        }
    }
