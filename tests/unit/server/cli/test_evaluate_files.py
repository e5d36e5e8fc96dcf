"""From a command line with files to options."""

import traceback
from pathlib import Path

import pytest

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from server.config.models.model import Evaluation
from server.errors import OptionError
from tests.support.servers.server_process import REPOSITORY


@pytest.fixture
def evaluated(tmp_path: Path):
    """Evaluates a file's text together with a command line."""

    def run(text: str, words: str = "", **environ: str) -> Evaluation:
        path = tmp_path / "stan.conf"
        path.write_text(text)
        return evaluate(parse(["-c", str(path), *words.split()], FLAGS).given, environ)

    return run


@pytest.mark.spec("O115", "O161", "O245")
@pytest.mark.parametrize(
    ("words", "login", "demands"),
    [
        ("", ("s", "x", ""), False),
        ("--user u --pass p", ("u", "p", ""), True),
        ("--auth t", ("", "", "t"), True),
    ],
)
def test_credentials_come_from_options_then_streaming_section_then_authorization(
    evaluated, words: str, login: tuple[str, str, str], demands: bool
) -> None:
    """The server logs in to NATS with the first credentials that it finds in this order.

    If they come from the command line, the embedded NATS server is also set to require them from all clients.
    """
    text = "authorization { user: n, password: y }\nstreaming { username: s, password: x }"
    options = evaluated(text, words).options
    assert (options.user, options.password.get_secret_value(), options.token.get_secret_value()) == login
    assert options.demands_login is demands
    alone = evaluated("authorization { user: n, password: y }").options
    assert (alone.user, alone.password.get_secret_value(), alone.demands_login) == ("n", "y", False)


@pytest.mark.spec("O115")
def test_credential_options_do_not_change_the_user_list_of_the_file(evaluated) -> None:
    options = evaluated("authorization { users: [] }", "--user u --pass p").options
    assert (options.user, options.demands_login) == ("u", False)
    assert options.nats_settings == {"authorization": {"users": []}}


@pytest.mark.spec("O97-O101", "O107", "O112")
def test_nats_options_are_merged_into_nested_settings_of_the_file(evaluated) -> None:
    text = (
        "server_name: f\ncluster { name: f, port: 1, no_advertise: false }\n"
        "tls { cert_file: c, key_file: k, timeout: 3 }"
    )
    settings = evaluated(
        text, "-n line --cluster_name line --no_advertise --tlsverify -js --profile 7"
    ).options.nats_settings
    assert settings == {
        "server_name": "line",
        "cluster": {"name": "line", "port": 1, "no_advertise": True},
        "tls": {"cert_file": "c", "key_file": "k", "timeout": 3, "verify": True},
        "jetstream": True,
        "prof_port": 7,
    }
    assert "tls" not in evaluated(text, "--tls=false").options.nats_settings
    line = evaluated(text, "--tls=false --tlscert line --tlskey line").options.nats_settings
    assert line["tls"] == {"cert_file": "line", "key_file": "line"}
    https = evaluated(text, "-ms 8443").options
    assert (https.https_port, https.https_cert, https.https_key) == (8443, "c", "k")


ROUTED = """cluster {
  name: f, Host: 127.0.0.1, port: 1, routes: ["nats://f:1"]
  authorization { user: f, Pass: f, timeout: 2 }
}"""


@pytest.mark.spec("O15", "O102", "O103")
@pytest.mark.parametrize(
    ("words", "changed"),
    [
        ("--routes nats-route://r:1", {"routes": ["nats://r:1"]}),
        ("--routes=", {"routes": []}),
        ("--cluster nats://h:2", {"listen": "h:2"}),
        (
            "--cluster nats://u:p@:2",
            {"listen": ":2", "authorization": {"timeout": 2, "user": "u", "password": "p"}},
        ),
    ],
)
def test_route_options_override_the_cluster_section_of_the_file(
    evaluated, words: str, changed: dict[str, object]
) -> None:
    """`--cluster` replaces the listen address, and also the credentials if it includes any."""
    file = evaluated(ROUTED).options.nats_settings["cluster"]
    if "listen" in changed:
        file = {key: value for key, value in file.items() if key not in ("Host", "port")}
    assert evaluated(ROUTED, words).options.nats_settings["cluster"] == {**file, **changed}


@pytest.mark.spec("O103", "O102")
def test_empty_cluster_url_disables_the_cluster_section_of_the_file(evaluated) -> None:
    assert evaluated(ROUTED, "--cluster=").options.nats_settings == {}
    with pytest.raises(OptionError, match=r"solicited routes require cluster capabilities, e\.g\. --cluster"):
        evaluated(ROUTED, "--cluster= --routes nats://r:1")


@pytest.mark.spec("O172")
def test_cluster_section_enables_clustering_and_merges_with_the_options(evaluated) -> None:
    text = "streaming { store: file, dir: d, cluster { node_id: f, trailing_logs: 5 } }"
    cluster = evaluated(text, "--cluster_node_id line").options.cluster
    assert cluster is not None
    assert (cluster.node_id, cluster.trailing_logs) == ("line", 5)
    assert evaluated(text, "--clustered=false").options.cluster is None


@pytest.mark.spec("O79", "O93")
def test_combined_debug_options_override_the_file(evaluated) -> None:
    options = evaluated("debug: true\nstreaming { sd: true, sv: true }", "-SDV=false -DVV=false").options
    assert not any(
        (options.stan_debug, options.stan_trace, options.nats_debug, options.nats_trace, options.nats_trace_verbose)
    )
    assert evaluated("", "-VV").options.nats_settings == {"trace_verbose": True}


@pytest.mark.spec("O159", "O240")
def test_nats_urls_in_the_file_are_split_at_commas(evaluated) -> None:
    assert evaluated('streaming { ns: "nats://a:1, nats://b:2" }').options.nats_urls == ("nats://a:1", "nats://b:2")


@pytest.mark.parametrize(
    ("text", "words", "has_place"),
    [
        ("streaming { limits { mm: -1 } }", "", True),
        ("streaming { limits { mm: 5 } }", "-mm -1", False),
        ("streaming { limits { mm: -1 } }", "-mm -2", False),
    ],
)
def test_error_has_a_file_position_only_if_the_value_came_from_the_file(
    evaluated, tmp_path: Path, text: str, words: str, has_place: bool
) -> None:
    with pytest.raises(OptionError) as caught:
        evaluated(text, words)
    assert str(caught.value).startswith(f"{tmp_path}/stan.conf:1:26: ") is has_place


@pytest.mark.spec("O142", "O146")
def test_environment_variables_are_parsed_like_values_in_the_file(evaluated) -> None:
    options = evaluated("max_payload: $SIZE\nstreaming { cluster_id: $ID }", SIZE="8KB", ID='"0123"').options
    assert (options.nats_settings, options.cluster_id) == ({"max_payload": 8192}, "0123")


@pytest.mark.spec("O130")
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"])
def test_files_with_byte_order_mark_and_crlf_are_read(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / "stan.conf"
    path.write_bytes('streaming {\r\n  id: "größe"\r\n}\r\nport: 4333'.encode(encoding))
    options = evaluate(parse(["-c", str(path)], FLAGS).given, {}).options
    assert (options.cluster_id, options.port) == ("größe", 4333)


@pytest.mark.spec("O152")
@pytest.mark.parametrize(
    "page",
    [
        "operate/configure.md",
        "operate/partitioning.md",
        "operate/groups/README.md",
        "reference/configuration.md",
    ],
)
def test_configuration_examples_of_the_manual_cause_no_warnings(evaluated, page: str) -> None:
    text = (REPOSITORY / "docs" / page).read_text()
    blocks = [block for block in text.split("```")[1::2] if "\nstreaming {" in block]
    assert blocks
    for block in blocks:
        words = (
            "" if "id: orders" in block else "-cid orders -st FILE -dir data"
        )  # the manual uses it with these options
        found = evaluated(block, words)
        assert (found.options.cluster_id, found.warnings) == ("orders", ())


@pytest.mark.spec("O130")
def test_typographic_quotes_and_spaces_from_a_web_page_are_accepted(evaluated) -> None:
    text = (
        "port:\xa04333\n\ufeffstreaming\xa0{\n\xa0\xa0id: \u201corders\u201d\xa0\n"
        "\xa0\xa0hb_interval:\xa0\u201c30s\u201d\n}"
    )
    found = evaluated(text)
    options = found.options
    assert (options.cluster_id, options.port, options.hb_interval_ns) == ("orders", 4333, 30 * 10**9)
    (warning,) = found.warnings
    assert warning.endswith('stan.conf:3:7: U+201C LEFT DOUBLE QUOTATION MARK is read as "')


@pytest.mark.spec("O17")
def test_file_that_is_not_utf8_is_refused_without_showing_the_line(tmp_path: Path) -> None:
    path = tmp_path / "stan.conf"
    path.write_bytes("port: 4333\nauthorization { token: geheimgröße }".encode("latin-1"))
    with pytest.raises(OptionError) as caught:
        evaluate(parse(["-c", str(path)], FLAGS).given, {})
    assert str(caught.value).endswith("stan.conf: line 2 is not valid UTF-8: save the file as UTF-8")
    assert "geheim" not in "".join(traceback.format_exception(caught.value))


@pytest.mark.spec("O890")
def test_work_queue_settings_are_inherited_and_overridden(evaluated) -> None:
    """An option overrides the file's global key, and a channel entry overrides both."""
    text = """limits { remove_acked: true, min_age: "1s", channels {
        "a.>" { refuse_when_full: true, min_age: "0s" }
        a.b { remove_acked: false, single_active: "false" }
    } }"""
    found = evaluated(text, "--min_age 1m --single_active")
    limits = map(found.options.limits.rules().limits_of, ("other", "a.a", "a.b"))
    assert [(one.remove_acked, one.min_age_ns, one.refuse_when_full, one.single_active) for one in limits] == [
        (True, 60 * 10**9, False, True),
        (True, 0, True, True),
        (False, 0, True, False),
    ]
    assert found.warnings == ()


@pytest.mark.spec("O684")
def test_dead_letter_options_override_the_global_keys_of_the_file_but_not_per_channel_settings(evaluated) -> None:
    text = (
        'limits { max_deliveries: 2, dead_letters: d, redelivery_backoff: ["1s"], '
        "channels { a { max_deliveries: 9 } } }"
    )
    found = evaluated(text, "-max_deliveries 5 --dead_letters=dead.{channel} --redelivery_backoff 1m,1d")
    rules = found.options.limits.rules()
    for name, deliveries in (("a", 9), ("b", 5)):
        limits = rules.limits_of(name)
        assert (limits.max_deliveries, limits.dead_letter_channel(name)) == (deliveries, f"dead.{name}")
        assert limits.redelivery_backoff_ns == (60 * 10**9, 86400 * 10**9)
    assert found.warnings == ()


@pytest.mark.spec("O684")
@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("--dead_letters=", 'needs a channel name such as "dead.{channel}", got ""'),
        ("--dead_letters --pass=secret", 'needs a channel name such as "dead.{channel}", got "--pass"'),
        ("--dead_letters dead.", 'invalid dead-letter channel "dead."'),
        ("--max_deliveries -1", "max deliveries limit cannot be negative (-1)"),
        ("--redelivery_backoff 1m,0s", "redelivery backoff must be positive, got 0s"),
    ],
)
def test_invalid_dead_letter_options_are_refused(evaluated, words: str, expected: str) -> None:
    """An empty value, as from an unset shell variable, is invalid too, or it would clear the file's setting."""
    with pytest.raises(OptionError) as error:
        evaluated("limits { max_deliveries: 2, dead_letters: d }", words)
    assert expected in str(error.value)
    assert "stan.conf" not in str(error.value)


@pytest.mark.spec("O684")
def test_quotes_around_the_dead_letter_channel_cause_a_warning(evaluated) -> None:
    """Docker Compose passes the items of a `command:` list without a shell, so the quotes stay."""
    (warning,) = evaluated("port: 1", '--max_deliveries=5 --dead_letters="dead.{channel}"').warnings
    assert warning.endswith("the quotes are part of the value")
