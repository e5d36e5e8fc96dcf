"""From a parsed command line to options."""

from pathlib import Path

import pytest

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS, is_enabled
from server.cli.flags import FlagError, parse
from server.config.models.cluster import ClusterOptions
from server.config.models.model import Options
from server.config.targets import HELP_TARGET
from server.errors import OptionError

SQL = "--sql_driver postgres --sql_source host=h"


def options(words: str, **environ: str) -> Options:
    return evaluate(parse(words.split(), FLAGS).given, environ).options


def warnings(words: str) -> tuple[str, ...]:
    return evaluate(parse(words.split(), FLAGS).given, {}).warnings


def refusal(words: str) -> str:
    """Return the error message for a command line."""
    with pytest.raises(OptionError) as caught:
        options(words)
    return str(caught.value)


def test_nothing_given_means_defaults() -> None:
    assert options("") == Options()
    assert warnings("") == ()


@pytest.mark.spec("O20-O28", "O31-O33", "O77-O78", "O82-O85", "O88-O89", "O92-O95")
def test_every_option_reaches_its_field() -> None:
    assert options(
        "-cid c -st file --dir d -a 127.0.0.1 -p 1 -m 2 -mc 3 -msu 4 -mm 5 -mb 6 -ma 7s -mi 8s -hbi 9s -hbt 10s -hbf 11"
        " -SD -SV -D -V -l log -T=false -P pid -user u -pass pw --replace_durable --clustered=false"
        " -cluster nats://0.0.0.0:6222 -routes nats://r1:6222,nats://r2:6223"
    ) == Options.model_validate(
        {
            "cluster_id": "c",
            "store": "FILE",
            "dir": "d",
            "host": "127.0.0.1",
            "port": 1,
            "http_port": 2,
            "limits": {
                "max_channels": 3,
                "max_subs": 4,
                "max_msgs": 5,
                "max_bytes": 6,
                "max_age_ns": 7 * 10**9,
                "max_inactivity_ns": 8 * 10**9,
            },
            "hb_interval_ns": 9 * 10**9,
            "hb_timeout_ns": 10 * 10**9,
            "hb_fail_count": 11,
            "stan_debug": True,
            "stan_trace": True,
            "nats_debug": True,
            "nats_trace": True,
            "log_file": "log",
            "logtime": False,
            "pid_file": "pid",
            "user": "u",
            "password": "pw",
            "replace_durable": True,
            "nats_settings": {"cluster": {"listen": "0.0.0.0:6222", "routes": ["nats://r1:6222", "nats://r2:6223"]}},
        }
    )


@pytest.mark.spec("O96")
def test_token_reaches_its_field() -> None:
    assert options("--auth t").token.get_secret_value() == "t"


@pytest.mark.spec("O29")
def test_external_servers_reach_their_field() -> None:
    assert options("-ns nats://n1:1,nats://n2:2").nats_urls == ("nats://n1:1", "nats://n2:2")


@pytest.mark.spec("O7")
@pytest.mark.parametrize(
    ("words", "port"), [("-p 1 --port 2", 2), ("--port 1 -p 2", 2), ("-p 1 --port 2 -p 3", 3), ("-p 1 -p 2", 2)]
)
def test_the_last_alias_wins(words: str, port: int) -> None:
    assert options(words).port == port


@pytest.mark.spec("O7")
@pytest.mark.parametrize("words", ["-mb 1k --max_bytes 2k", "--max_bytes 2k -mb 1k"])
def test_mb_option_wins_over_max_bytes_in_any_order(words: str) -> None:
    assert options(words).limits.max_bytes == 1000


@pytest.mark.spec("O5")
@pytest.mark.parametrize(
    ("words", "reason"),
    [
        ("-mb 12abc", "mb should be a size, got '12abc': expected a size such as 500, 10k or 10MB"),
        ("--max_bytes=1.5k", "max_bytes should be a size, got '1.5k': expected a size such as 500, 10k or 10MB"),
        ("-mb 1 --max_bytes x", "max_bytes should be a size, got 'x': expected a size such as 500, 10k or 10MB"),
    ],
)
def test_invalid_size_names_the_option_as_it_was_typed(words: str, reason: str) -> None:
    assert refusal(words) == reason


@pytest.mark.spec("O79")
@pytest.mark.parametrize(
    ("words", "debug", "trace"),
    [
        ("-SDV", True, True),
        ("-SDV=false -SD -SV", False, False),
        ("-SD -SDV=false", False, False),
        ("-SD=false -SDV", True, True),
        ("-SD", True, False),
        ("-SV", False, True),
    ],
)
def test_sdv_overrides_sd_and_sv_in_any_position(words: str, debug: bool, trace: bool) -> None:
    assert (options(words).stan_debug, options(words).stan_trace) == (debug, trace)


@pytest.mark.spec("O92", "O93")
def test_nats_debug_options_do_not_affect_streaming_debug() -> None:
    given = options("-DV")
    assert (given.nats_debug, given.nats_trace, given.stan_debug, given.stan_trace) == (True, True, False, False)


FILE_STORE = "-st file --dir d "


@pytest.mark.spec("O41-O50", "O108")
def test_every_cluster_option_reaches_its_field(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("hidden\n")
    assert options(
        FILE_STORE + "-clustered -cluster_node_id a --cluster_bootstrap --cluster_peers a,b --cluster_log_path logs"
        " -cluster_log_cache_size -1 --cluster_log_snapshots 3 --cluster_trailing_logs 0 --cluster_sync=false"
        " --cluster_raft_logging --cluster_allow_add_remove_node --cluster_proceed_on_restore_failure"
        f" --cluster_secret_file {secret}"
    ).cluster == ClusterOptions.model_validate(
        {
            "node_id": "a",
            "bootstrap": True,
            "peers": ("a", "b"),
            "log_path": "logs",
            "log_cache_size": -1,
            "log_snapshots": 3,
            "trailing_logs": 0,
            "sync": False,
            "raft_logging": True,
            "allow_add_remove_node": True,
            "proceed_on_restore_failure": True,
            "secret": "hidden",
        }
    )


@pytest.mark.spec("O40")
def test_clustered_alone_means_defaults() -> None:
    assert options(FILE_STORE + "--clustered").cluster == ClusterOptions()
    assert options(FILE_STORE + "--clustered --clustered=false").cluster is None


@pytest.mark.spec("O40")
@pytest.mark.parametrize("words", ["", "--clustered=false "])
def test_cluster_options_are_ignored_with_one_warning_without_clustered(words: str) -> None:
    words += "--cluster_node_id join --cluster_peers > --cluster_log_snapshots 0 --cluster_secret_file /nowhere/secret"
    assert options(words) == Options()
    (text,) = warnings(words)
    assert text.startswith("Options without effect unless --clustered is given: --cluster_node_id --cluster_peers ")


@pytest.mark.spec("O9")
def test_malformed_cluster_options_are_refused_without_clustered() -> None:
    with pytest.raises(FlagError) as caught:
        parse(["--cluster_trailing_logs", "x"], FLAGS)
    assert (
        str(caught.value)
        == 'invalid value "x" for flag -cluster_trailing_logs: parse error: expected an integer such as 10000'
    )


@pytest.mark.spec("O14", "O400")
def test_invalid_cluster_options_are_refused() -> None:
    assert refusal("--clustered") == "stan: clustering mode not supported with MEMORY store type"
    assert refusal(FILE_STORE + "--clustered --cluster_node_id join").startswith('invalid node ID "join"')
    text = 'cluster secret file "/nowhere/secret" cannot be read: no such file or directory'
    assert refusal(FILE_STORE + "--clustered --cluster_secret_file /nowhere/secret") == text


def test_cluster_warnings_are_listed_with_the_other_warnings(tmp_path: Path) -> None:
    secret = tmp_path / "secret"
    secret.write_text("hidden")
    secret.chmod(0o644)
    words = FILE_STORE + f"-cid a.b --clustered --cluster_log_snapshots 1 --cluster_secret_file {secret}"
    dots, snapshots, readable = warnings(words)
    assert dots.startswith('Cluster ID "a.b"')
    assert snapshots.startswith("Option --cluster_log_snapshots has no effect")
    assert readable == f'cluster secret file "{secret}" is readable by other users'


@pytest.mark.spec("O461")
def test_ft_group_with_embedded_nats_and_no_routes_causes_a_warning(tmp_path: Path) -> None:
    words = FILE_STORE + "--ft_group g "
    (text,) = warnings(words)
    assert text.startswith("Fault tolerance group without routes (--cluster, --routes)")
    file = tmp_path / "nats.conf"
    file.write_text("cluster { listen: 127.0.0.1:6222 }")
    for routed in ("-ns nats://h:1", "-cluster nats://h:1", f"-c {file}"):
        assert warnings(words + routed) == ()


@pytest.mark.spec("O14")
def test_invalid_options_are_refused() -> None:
    assert refusal("-mc -1") == "max channels limit cannot be negative (-1)"
    assert refusal("-st FILE") == "for FILE stores, root directory must be specified"


def test_nats_server_binary_variable_selects_the_program() -> None:
    assert options("", NATS_SERVER_BINARY="bin/nats-server").nats_server_binary == "bin/nats-server"
    assert options("", NATS_SERVER_BINARY="").nats_server_binary is None


@pytest.mark.spec("O82", "O99", "O100", "O109")
def test_options_that_monitoring_uses_cause_no_warning_with_external_nats(tmp_path: Path) -> None:
    """`-a` and `--tlscert` configure both the embedded NATS server and the monitoring port."""
    external = "-ns nats://h:1 -a 127.0.0.1 "
    assert warnings(external + "-m 8222") == ()
    assert warnings(external + "-ms 8222 --tlscert c --tlskey k") == ()
    text = "Options without effect together with --nats_server: "
    assert warnings(external + "-m 8222 --tlscert c --tlskey k") == (f"{text}--tlscert --tlskey",)
    path = tmp_path / "c"
    path.write_text('http: "127.0.0.2:8222"')
    assert warnings(external + f"-c {path}") == (f"{text}-a",)


@pytest.mark.spec("B67")
def test_dots_in_the_cluster_id_are_warned_about() -> None:
    """A cluster with the ID `a` would receive the publishes for a cluster with the ID `a.b`."""
    assert [text.startswith('Cluster ID "a.b" contains dots') for text in warnings("-cid a.b")] == [True]


@pytest.mark.spec("O109")
def test_embedded_nats_options_cause_one_warning_with_external_nats() -> None:
    assert warnings("-ns nats://h:1 -p 1 --addr x -DV -D -V") == (
        "Options without effect together with --nats_server: -p --addr -DV -D -V",
    )
    assert warnings("-p 1 -DV") == ()


@pytest.mark.spec("O102", "O103", "O109")
def test_unused_routes_are_still_validated_and_the_warning_omits_credentials() -> None:
    words = "-ns nats://h:1 -cluster_listen nats://u:hidden@h:6222 -routes nats://u:hidden@h:6223"
    assert warnings(words) == ("Options without effect together with --nats_server: --cluster_listen --routes",)
    assert refusal("-ns nats://h:1 -cluster nats://u@h:6222") == "expected cluster password to be set"


@pytest.mark.spec("O102")
@pytest.mark.parametrize("listen", ["", "--cluster= ", "--cluster_name n "])
def test_routes_without_a_cluster_address_are_refused_without_showing_credentials(listen: str) -> None:
    with pytest.raises(OptionError) as caught:
        options(f"{listen}--routes nats://u:hidden@r:1")
    assert str(caught.value) == "solicited routes require cluster capabilities, e.g. --cluster"
    assert "hidden" not in repr(caught.value.__dict__)


@pytest.mark.spec("O7")
@pytest.mark.parametrize(
    ("words", "asked"), [("-h", True), ("--help", True), ("", False), ("-h=false", False), ("-h --help=false", False)]
)
def test_last_occurrence_of_help_decides(words: str, asked: bool) -> None:
    assert is_enabled(parse(words.split(), FLAGS).given, HELP_TARGET) is asked


@pytest.mark.spec("O40", "O67")
@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("--dir d", ["with --store MEMORY, which loses all data on exit: --dir"]),
        (SQL, ["with --store MEMORY, which loses all data on exit: --sql_driver --sql_source"]),
        (f"--store FILE --dir d {SQL}", ["with --store FILE: --sql_driver --sql_source"]),
        (f"--store SQL {SQL} --dir d --file_sync=false", ["with --store SQL: --dir --file_sync"]),
        (f"--store SQL {SQL} --dir d --clustered", []),
        ("--store FILE --dir d --file_read_buffer_size 1k", []),
        (
            f"--store SQL {SQL} --file_sync --cluster_node_id a",
            ["with --store SQL: --file_sync", "unless --clustered is given: --cluster_node_id"],
        ),
        ("", []),
    ],
)
def test_options_of_an_unselected_store_or_mode_cause_a_warning(words: str, expected: list[str]) -> None:
    """The warning reveals a forgotten `--store` or `--clustered`. It omits values, which may be secret."""
    found = evaluate(parse(words.split(), FLAGS).given, {}).warnings
    assert found == tuple(f"Options without effect {text}" for text in expected)
