"""Which command lines open the ports before their options are validated (O610)."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.cli.evaluate import evaluate
from server.cli.flag_table import BY_NAME, FLAGS
from server.cli.flags import FlagValue, parse
from server.cli.start_plan import COMMON_FLAGS, plan, plan_for
from server.config.flag_kind import FlagKind
from server.node.component_options import child_config
from server.runtime import systemd

VALUES: dict[FlagKind, list[FlagValue]] = {
    FlagKind.BOOL: [True, False],
    FlagKind.INTEGER: [-2, -1, 0, 1, 65535, 65536],
    FlagKind.DURATION: [-1, 0, 1, 10**9],
    FlagKind.STRING: [
        "",
        "name",
        "a b",
        "a.b",
        "nats://localhost:1",
        "nats://localhost:0",
        "127.0.0.1",
        "::1",
        "file",
        "MEMORY",
        "sql",
        "\u00a0",
        "\udcff",
        "$HOME/x",
    ],
    FlagKind.DURATIONS: [(0,), (1, 10**9)],
    FlagKind.SIZE: ["1MB", "x"],
    FlagKind.LIST: [
        ("a",),
        (),
        ("nats://localhost:1",),
        ("nats://localhost:0",),
        ("nats://localhost:65536",),
        ("nats://u:p@localhost:1",),
    ],
}

SIMPLE = [(name, value) for name, flag in BY_NAME.items() for value in VALUES[flag.kind] if plan({name: value}, {})]


def assert_as_validated(flags: dict[str, FlagValue]) -> None:
    """Assert that, if the ports would be opened early, validation accepts the flags and selects the same ports."""
    if found := plan(flags, {}):
        options = evaluate(flags, {}).options
        assert (found.child, found.http_port) == (child_config(options), options.http_port)
        assert found.cluster_id == options.cluster_id
        assert options.cluster is None
        assert options.nats_urls == (("nats://{}:{}".format(*found.external),) if found.external else ())
        assert not any((options.ft_group, options.http_host, options.https_port))


def test_settings_for_opening_ports_early_agree_with_full_validation_for_each_flag() -> None:
    """To start faster, the server opens its ports before it has validated a simple command line.

    The quick parser that it uses for this must derive the same settings as the full validation.
    """
    assert len(SIMPLE) > 50
    for name, value in SIMPLE:
        assert_as_validated({name: value})


@given(st.lists(st.sampled_from([*SIMPLE, ("st", "file")]), max_size=6))
def test_early_start_agrees_with_full_validation_for_combinations_of_flags(pairs: list[tuple[str, FlagValue]]) -> None:
    assert_as_validated(dict(pairs))


@pytest.mark.parametrize(
    "words",
    [
        "",
        "-p 1423 -SDV -log stan.log",
        "-p 4222 -cid c -m 8222 -DV",
        "--store FILE --dir absent -hbi 1s",
        "-cid c --cluster nats://localhost:2 --routes nats://localhost:3",
        "-p 1 -ns nats://localhost:2",
    ],
)
def test_usual_command_lines_open_the_ports_before_full_validation(words: str) -> None:
    assert plan_for(words.split(), {}) is not None
    assert_as_validated(dict(parse(words.split(), FLAGS).given))


@pytest.mark.parametrize(
    "words", ["-t", "-c a.conf", "--user u --pass p", "--auth t", "--tls", "-P pid", "-ns nats://u:p@localhost:1"]
)
def test_unusual_command_lines_are_fully_validated_before_any_port_opens(words: str) -> None:
    """In particular, no port may open without the authentication or TLS that was requested."""
    assert plan_for(words.split(), {}) is None


@pytest.mark.parametrize("words", ["-v", "-p 1 -h", "-p 1 version", "import", "-sl stop", "-p", "-p x", "-p 1 -xxx"])
def test_command_lines_that_run_no_server_open_no_port(words: str) -> None:
    assert plan_for(words.split(), {}) is None


def test_common_flags_agree_with_the_option_table() -> None:
    for flag in COMMON_FLAGS:
        declared = BY_NAME[flag.names[0]]
        assert (flag.names, flag.kind, flag.target) == (declared.names, declared.kind, declared.target)


def test_printing_the_nats_configuration_opens_no_port() -> None:
    assert plan(parse(["-p", "4333", "--print_nats_config"], FLAGS).given, {}) is None


@pytest.mark.spec("O572")
@pytest.mark.parametrize(
    "name", ["NATS_STREAMING_ENCRYPTION_KEY", "NATS_STREAMING_ENCRYPTION_OLD_KEYS", *systemd.VARIABLES]
)
def test_nats_server_is_not_started_early_if_the_environment_has_keys_or_a_systemd_socket(name: str) -> None:
    """Those variables must be removed before the NATS server starts, or it would inherit them."""
    assert plan({}, {name: "x"}) is None
