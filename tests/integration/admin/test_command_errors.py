"""Checks every error message for the command line and configuration files by running the real command."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.network.ports import HOST
from tests.support.servers import warm_python

ROOT = Path(__file__).parents[3]
CLUSTERED = "-st FILE -dir d --clustered "
FILE = "-st FILE -dir d "

Row = tuple[str, str]
"""A command line, and the line that it prints on stderr."""

SYNTAX: list[Row] = [
    ("-xxx", "flag provided but not defined: -xxx"),
    ("--cluster", "flag needs an argument: -cluster"),
    ("-p", "flag needs an argument: -p"),
    ("---p", "bad flag syntax: ---p"),
    ("-=x", "bad flag syntax: -=x"),
    ("-p abc", 'invalid value "abc" for flag -p: parse error: expected an integer such as 10000'),
    ("-p 99999999999999999999", 'invalid value "99999999999999999999" for flag -p: value out of range'),
    ("-D=maybe", 'invalid boolean value "maybe" for -D: parse error: expected true or false'),
    ("-hbi 10", 'invalid value "10" for flag -hbi: parse error: expected a duration such as 30s, 1h30m or 7d'),
    ("-ns ,", 'invalid value "," for flag -ns: parse error'),
    (
        "-file_auto_sync x",
        'invalid value "x" for flag -file_auto_sync: parse error: expected a duration such as 30s, 1h30m or 7d',
    ),
]
STREAMING: list[Row] = [
    ("start", 'unrecognized command: "start"'),
    ("--clustered true", 'unrecognized command: "true": write --clustered=true'),
    ("-s name", 'unrecognized command: "name"'),
    ("-mb 12abc", "mb should be a size, got '12abc': expected a size such as 500, 10k or 10MB"),
    (
        "--file_buffer_size 1.5k",
        "file_buffer_size should be a size, got '1.5k': expected a size such as 500, 10k or 10MB",
    ),
    ("-st MONGO", "unsupported store type: MONGO"),
    ("-st FILE", "for FILE stores, root directory must be specified"),
    ("-mc -1", "max channels limit cannot be negative (-1)"),
    ("-msu -2", "max subscriptions limit cannot be negative (-2)"),
    ("-mm -3", "max messages limit cannot be negative (-3)"),
    ("-mb -4", "max bytes limit cannot be negative (-4)"),
    ("-ma -5s", "max age limit cannot be negative (-5s)"),
    ("-mi -1m", "max inactivity limit cannot be negative (-1m0s)"),
    (
        "-cid a..b",
        'invalid cluster ID "a..b": it must be a name without spaces, wildcards or empty tokens between dots',
    ),
    ("-ns localhost:4222", "malformed url: localhost:4222"),
    ("-ns nats://localhost", "address localhost: missing port in address"),
    ("-c /nowhere/x.conf", "error opening config file: open /nowhere/x.conf: no such file or directory"),
    ("-sc /nowhere/x.conf", "error opening config file: open /nowhere/x.conf: no such file or directory"),
    ("-c .", "error opening config file: open .: is a directory"),
    ("-sl foo", 'unknown signal "foo"'),
    ("-sl quit=abc", "invalid pid: abc"),
    ("-sl quit=1=2", "invalid signal parameters: [2]"),
]
FILE_STORE: list[Row] = [
    (FILE + "--file_compact_frag 0", "compact fragmentation value must at least be 1"),
    (FILE + "--file_compact_interval 0", "compact interval value must at least be 1 seconds"),
    (FILE + "--file_compact_min_size -1", "compact minimum file size value must be a positive number"),
    (FILE + "--file_buffer_size -1", "buffer size value must be a positive number"),
    (FILE + "--file_crc_poly 0", "crc polynomial should be between 1 and 4294967295"),
    (FILE + "--file_crc_poly 4294967296", "crc polynomial should be between 1 and 4294967295"),
    (FILE + "--file_slice_max_msgs -1", "slice max values must be positive numbers"),
    (FILE + "--file_slice_max_bytes -1", "slice max values must be positive numbers"),
    (FILE + "--file_slice_max_age -1s", "slice max values must be positive numbers"),
    (FILE + "--file_fds_limit -1", "file descriptor limit must be a positive number"),
    (FILE + "--file_parallel_recovery 0", "parallel recovery value must be at least 1"),
    (FILE + "--file_read_buffer_size -1", "read buffer size value must be a positive number"),
]
ENCRYPTION: list[Row] = [
    ("--encryption_cipher CHAHA --encryption_key k", "encryption cipher not supported"),
    ("--encrypt", "encryption key required"),
]
DATABASES_AND_GROUPS: list[Row] = [
    ("-st SQL", 'sql: unknown driver "" (forgotten import?)'),
    ("-st sql --sql_driver Oracle", 'sql: unknown driver "Oracle" (forgotten import?)'),
    ("-st sql --sql_driver mysql", "for SQL stores, a data source must be specified"),
    ("-st sql --sql_driver mysql --sql_source x", "invalid DSN: missing the slash separating the database name"),
    ("--ft_group g", "ft: only FILE or SQL stores supported in FT mode"),
    (
        FILE + "--ft_group a..b",
        (
            'invalid fault tolerance group "a..b": '
            "it must be a name without spaces, wildcards or empty tokens between dots"
        ),
    ),
]
CLUSTER: list[Row] = [
    ("--clustered", "stan: clustering mode not supported with MEMORY store type"),
    (CLUSTERED + "--cluster_log_snapshots 0", "option --cluster_log_snapshots must be 1 or more, got 0"),
    (CLUSTERED + "--cluster_node_id join", 'invalid node ID "join": the name is reserved'),
    (
        CLUSTERED + "--cluster_secret_file /nowhere/s",
        'cluster secret file "/nowhere/s" cannot be read: no such file or directory',
    ),
]
NATS: list[Row] = [
    ("-p 70000", "option --port must be -1 (random) to 65535, got 70000"),
    ("-m 1 -ms 2", "Can't start monitoring: can't specify both HTTP (1) and HTTPs (2) ports"),
    ("-ms 2", "Can't start monitoring: TLS cert and key required for HTTPS"),
    ("--tls", "TLS Server certificate must be present and valid"),
    ("--tlsverify", "TLS Server certificate must be present and valid"),
    ("--tlskey k", "TLS Server certificate must be present and valid"),
    ("--tlscert c", "TLS Server private key must be present and valid"),
    ("-ns nats://h:1 --tlscacert c", "TLS Server certificate must be present and valid"),
    ("--routes nats://h:1", "solicited routes require cluster capabilities, e.g. --cluster"),
    ("--cluster nats://u@h:1", "expected cluster password to be set"),
    (
        "--tls_client_cert c",
        "option --tls_client_cert cannot be used without --tls_client_key: a client certificate needs its key",
    ),
    ("-l /nowhere/log", "error opening file: open /nowhere/log: no such file or directory"),
    ("-r http://h:1", 'error invalid network type: "http"'),
    ("-r tcp://127.0.0.1:1", "error connecting to syslog: 127.0.0.1:1: Connection refused"),
    ("--log_json -s", "option --log_json cannot be combined with syslog"),
]
IN_FILE: list[Row] = [
    (
        "foo bar baz",
        (
            "1:9: Parse error on line 1: "
            "'Expected a top-level value to end with a new line, comment or EOF, but got 'b' instead.'"
        ),
    ),
    ("streaming {\n id: x\n", "Unexpected EOF processing map."),
    ("port: $NOTHING", "1:7: Parse error on line 1: 'variable reference for 'NOTHING' on line 1 can not be found'"),
    ("day: 2016-05-04", "Parse error on line 1: "),
    ("port: 99999999999999999999", "is out of the range"),
    ('port: "x"', '1:7: parameter "port" value is expected to be int64, got string'),
    ("listen: localhost", '1:9: could not parse address string "localhost"'),
    ('http: "localhost:abc"', '1:7: could not parse port "abc"'),
    ("streaming: 5", "1:12: expected streaming section to be a map/struct, got int64"),
    ("streaming { id: 5 }", '1:17: parameter "id" value is expected to be string, got int64'),
    ("streaming { secure: 1.5 }", '1:21: parameter "secure" value is expected to be bool, got float64'),
    ("streaming { hbf: true }", '1:18: parameter "hbf" value is expected to be int64, got bool'),
    ("streaming { hbi: 1m }", '1:18: parameter "hbi" value is expected to be string, got int64'),
    ('streaming { hbi: "foo" }', '1:18: time: invalid duration "foo"'),
    ('streaming { hbi: "10" }', '1:18: time: missing unit in duration "10"'),
    ('streaming { hbi: "1L0m" }', '1:18: time: unknown unit "L" in duration "1L0m"'),
    ("streaming { limits: [] }", '1:21: parameter "limits" value is expected to be map, got slice'),
    ("streaming { cluster { peers: x } }", '1:30: parameter "peers" value is expected to be slice, got string'),
    ("streaming { cluster { peers: [a, 5] } }", '1:34: parameter "peers" value is expected to be string, got int64'),
    ("streaming { store: mongo }", "1:20: unknown store type: mongo"),
    ("streaming { limits { max_msgs: -7 } }", "1:32: max messages limit cannot be negative (-7)"),
    ('streaming { limits { channels { "foo..bar": {} } } }', '1:31: invalid channel name "foo..bar"'),
    (
        "streaming { limits { mc: 2, channels { a: {}, b: {}, c: {}, d.*: {} } } }",
        "1:38: too many channels defined (3). The max channels limit is set to 2",
    ),
    ("streaming { partitioning: true }", "1:27: stan: no configured channel"),
    (
        "streaming { store: file, dir: d, partitioning: true, cluster {} }",
        "stan: channels partitioning in clustering mode is not supported",
    ),
    (
        "streaming { store: file, dir: d, cluster { group: eu } }",
        "1:51: option --cluster_group requires partitioning, which assigns channels to cluster groups",
    ),
    ("include nothing.conf", "nothing.conf"),
]
"""Text of a file, and the end of the line on stderr."""


def run(words: list[str], **environ: str) -> subprocess.CompletedProcess[str]:
    """Run the command in an empty directory."""
    return warm_python.run("server", words, environment={**os.environ, **environ})


def check(rows: list[Row]) -> None:
    """Check for exactly this one line on stderr, nothing on stdout, and status 1."""
    for words, text in rows:
        done = run(words.split())
        assert (words, done.stderr, done.stdout, done.returncode) == (words, f"{text}\n", "", 1)


@pytest.mark.spec("O1-O4", "O9")
def test_syntax_errors_print_a_message_and_the_usage_text() -> None:
    shown = run(["-h"])
    usage = shown.stdout
    assert shown.returncode == 0
    assert usage.startswith("\nUsage: nats-streaming-server [options]\n")
    for words, text in SYNTAX:
        done = run(words.split())
        is_repeated = done.stdout == f"{usage}\n{text}\n"
        assert (words, done.stderr, is_repeated, done.returncode) == (words, f"{text}\n", True, 1)


@pytest.mark.spec("O5", "O8", "O10", "O17", "O20-O33", "O90", "O229-O230", "O240")
def test_invalid_streaming_options_print_one_line_before_any_logging() -> None:
    check(STREAMING)


@pytest.mark.spec("O52-O55", "O57", "O59-O61", "O63", "O64", "O66")
def test_invalid_file_store_options_print_the_errors_of_the_original() -> None:
    check(FILE_STORE)


@pytest.mark.spec("O51-O67")
def test_file_store_options_cause_one_warning_with_another_store() -> None:
    words = " ".join(words.removeprefix(FILE) for words, _ in FILE_STORE)
    done = run([*words.split(), "-t"])
    warning, last = done.stderr.splitlines()
    assert "Options without effect with --store MEMORY, which loses all data on exit: --file_" in warning
    assert (last, done.returncode) == ("nats-streaming-server: configuration is valid", 0)


@pytest.mark.spec("O36-O38", "O571")
def test_invalid_encryption_options_print_the_errors_of_the_original() -> None:
    check(ENCRYPTION)


@pytest.mark.spec("O34", "O68", "O69", "O400")
def test_invalid_sql_and_ft_options_print_one_line() -> None:
    check(DATABASES_AND_GROUPS)


@pytest.mark.spec("O37", "O69-O72", "O571", "O578")
def test_sql_and_encryption_options_only_cause_warnings_if_the_feature_is_off() -> None:
    """The configuration check (`-t`) still passes.

    The test gives SQL options with the memory store, and encryption options with `--encrypt=false`.
    """
    words = (
        "--sql_driver x --sql_source y --sql_no_caching --sql_max_open_conns 1 --sql_bulk_insert_limit 2"
        " --encryption_cipher nonsense --encryption_key k --encrypt=false -t"
    )
    done = run(words.split(), NATS_STREAMING_ENCRYPTION_KEY="k")
    assert done.returncode == 0
    sql, encryption, _ = done.stderr.splitlines()
    assert "Options without effect with --store MEMORY, which loses all data on exit: --sql_driver --sql_source" in sql
    assert encryption.endswith(
        "warning: Encryption is disabled by --encrypt=false: the key only decrypts existing encrypted data"
    )
    assert run(["-t"], NATS_STREAMING_ENCRYPTION_KEY="k").returncode == 0
    assert run(["--encrypt", "-t"], NATS_STREAMING_ENCRYPTION_KEY="k").returncode == 0


@pytest.mark.spec("O40-O50", "O65")
def test_invalid_cluster_options_print_a_one_line_error() -> None:
    check(CLUSTER)


@pytest.mark.spec("O73-O76", "O83", "O86", "O88", "O91", "O94-O103", "O194", "O195")
def test_invalid_nats_options_print_a_one_line_error() -> None:
    check(NATS)


@pytest.mark.spec(
    "O130-O132", "O134", "O139", "O141", "O142", "O144", "O145", "O150", "O153", "O156", "O173", "O176", "O471", "O472"
)
def test_configuration_file_errors_print_one_line_that_starts_with_the_path(tmp_path: Path) -> None:
    path = tmp_path / "stan.conf"
    for text, expected in IN_FILE:
        path.write_text(text)
        done = run(["-c", str(path)])
        assert done.stderr.startswith(f"{path}:"), (text, done.stderr)
        assert expected in done.stderr, (text, done.stderr)
        assert (text, done.stderr.count("\n"), done.stdout, done.returncode) == (text, 1, "", 1)


@pytest.mark.spec("O144")
def test_empty_configuration_file_is_fatal_only_without_the_c_option(tmp_path: Path) -> None:
    """An empty `-sc` file is an error, as in the original.

    With `-c`, either file may be empty, with a warning.
    """
    (tmp_path / "nats.conf").write_text("port: -1")
    for name, text in (("a", ""), ("b", "# port: 4222\n"), ("c", 'include "a"\ninclude "b"'), ("d", "{}")):
        path = tmp_path / name
        path.write_text(text)
        said = f"{path}: config has no values or is empty"
        for words in (["-sc", path], ["-sc", path, "-t"]):
            done = run(list(map(str, words)))
            assert (text, done.stderr, done.stdout, done.returncode) == (text, f"{said}\n", "", 1)
        for words in (["-c", path], ["-c", tmp_path / "nats.conf", "-sc", path]):
            done = run([*map(str, words), "-t"])
            assert (text, said in done.stderr + done.stdout, done.returncode) == (text, True, 0)


def test_errors_never_show_the_value_of_a_secret_key(tmp_path: Path) -> None:
    path = tmp_path / "c"
    for text in (
        "authorization { token: 5hidden5 5 }",
        "streaming { password: 123454321 }",
        "streaming { token: [hidden] }",
    ):
        path.write_text(text)
        done = run(["-c", str(path), "-t"])
        assert done.returncode == 1
        assert "hidden" not in done.stderr.replace("[hidden]", "")
        assert "123454321" not in done.stderr


@pytest.mark.spec("O116")
@pytest.mark.parametrize(
    "text",
    [
        'cluster { port: -1, routes: ["nats://u:5hidden5@h:x"] }',
        'leafnodes { remotes: [ { url: "nats://u:5hid/den5@h:x" } ] }',
        'gateway { name: A, port: -1, gateways: [ { name: B, urls: ["nats://u:5hid den5@h"] } ] }',
    ],
)
def test_nats_configuration_errors_do_not_reveal_credentials(tmp_path: Path, text: str) -> None:
    """The embedded NATS server quotes whole URLs in its errors, so this server redacts them."""
    path = tmp_path / "c"
    path.write_text(f'listen: "{HOST}:-1"\n{text}')
    for words in (["-t"], []):
        done = run(["-c", str(path), *words])
        assert done.returncode == 1
        assert "nats://[REDACTED]@h" in done.stderr
        assert "5hid" not in done.stderr


NO_EFFECT = {
    "file_buffer_size": "=1MB",
    "file_crc": "=false",
    "file_crc_poly": "=5",
    "file_slice_max_msgs": "=5",
    "file_slice_max_bytes": "=5",
    "file_slice_max_age": "=5s",
    "file_fds_limit": "=5",
    "file_parallel_recovery": "=5",
}


@pytest.mark.spec("O544", "O546", "O547", "O550", "O554", "O555")
def test_options_without_effect_are_warned_about_once(tmp_path: Path) -> None:
    """Each ignored file store option that is set causes one warning."""
    given = [f"--{name}{value}" for name, value in NO_EFFECT.items()]
    done = run([*FILE.split(), *given, "-t"])
    lines = done.stderr.splitlines()
    assert done.returncode == 0
    for name in NO_EFFECT:
        assert sum(f"warning: Option --{name} has no effect: " in line for line in lines) == 1, name
    assert len(lines) == len(NO_EFFECT) + 1
    path = tmp_path / "c"
    path.write_text("streaming { store: file, dir: d, file { buffer_size: 1MB, sync: false } }")
    first, second, last = run(["-sc", str(path), "-t"]).stderr.splitlines()
    assert "Option --file_buffer_size has no effect" in first
    assert second.endswith("Option --file_sync=false: a power failure may lose acknowledged messages")
    assert last == "nats-streaming-server: configuration is valid"


@pytest.mark.spec("O418", "O548")
@pytest.mark.parametrize(
    ("options", "warnings"),
    [
        ("", []),
        ("--file_sync=false", ["--file_sync has no effect: a cluster uses --cluster_sync instead"]),
        ("--cluster_sync=false", ["--cluster_sync=false: a power failure may lose acknowledged messages"]),
    ],
)
def test_sync_warning_in_a_cluster_names_the_option_that_takes_effect(options: str, warnings: list[str]) -> None:
    *found, _ = run([*FILE.split(), "--clustered", "--cluster_bootstrap", *options.split(), "-t"]).stderr.splitlines()
    assert found == [f"nats-streaming-server: warning: Option {text}" for text in warnings]


@pytest.mark.spec("O80", "O108", "O152", "O168", "O237", "O439", "O440")
def test_other_options_without_effect_are_accepted_with_one_warning(tmp_path: Path) -> None:
    path = tmp_path / "c"
    path.write_text(
        "streaming { foo: 1, syslog_name: x, store: file, dir: d,\n"
        "cluster { bolt_free_list_sync: true, bolt_free_list_map: true, nodes_connections: true } }"
    )
    done = run(["-sc", str(path), "--syslog_name", "x", "--io_batch_size", "5", "--io_sleep_time", "5", "-t"])
    assert done.returncode == 0
    assert done.stderr.splitlines() == [
        f'nats-streaming-server: warning: {path}:1:13: unknown key "foo" in streaming is ignored',
        (
            "nats-streaming-server: warning: Options without effect: --syslog_name --io_batch_size --io_sleep_time "
            "syslog_name bolt_free_list_sync bolt_free_list_map nodes_connections"
        ),
        "nats-streaming-server: configuration is valid",
    ]


@pytest.mark.spec("O15", "O16")
def test_command_line_overrides_configuration_files(tmp_path: Path) -> None:
    path = tmp_path / "c"
    path.write_text("streaming { store: memory, limits { mm: -1 }, encryption_key: k, cluster { peers: [join] } }")
    done = run(["-c", str(path), *FILE.split(), "-mm", "5", "--encrypt=false", "--cluster_peers", "a,b", "-t"])
    assert (done.returncode, done.stderr.splitlines()[-1]) == (0, "nats-streaming-server: configuration is valid")
    done = run(["-c", str(path), *FILE.split(), "-mm", "5", "--encrypt=false", "-t"])
    assert 'invalid node ID "join": the name is reserved' in done.stderr
    assert (
        run(["-c", str(path), "-mm", "5", "--encrypt=false", "--clustered=false", "-st", "MEMORY", "-t"]).returncode
        == 0
    )


@pytest.mark.spec("O17")
def test_one_configuration_file_configures_both_servers_and_two_files_configure_one_each(tmp_path: Path) -> None:
    """A file given with only `-c` or only `-sc` configures both NATS and the streaming server.

    If both options are given, NATS reads only the `-c` file, and the streaming server reads only the `-sc` file.
    """
    nats, stan = tmp_path / "nats.conf", tmp_path / "stan.conf"
    nats.write_text('listen: "127.0.0.1:4222"\nstreaming { store: wrong }')
    stan.write_text("port: wrong\nstreaming { store: MEMORY }")
    assert run(["-c", str(nats), "-sc", str(stan), "-t"]).returncode == 0
    for words in (["-c", str(nats)], ["-sc", str(nats)]):
        assert "unknown store type: wrong" in run([*words, "-t"]).stderr
    for words in (["-c", str(stan)], ["-sc", str(stan)]):
        assert 'parameter "port" value is expected to be int64, got string' in run([*words, "-t"]).stderr


@pytest.mark.spec("O11-O14", "O104-O106")
def test_version_and_tls_help_are_printed_despite_other_errors() -> None:
    """`--version` prints the version even if other options are invalid.

    Both `--version` and `--help_tls` print their output even if the nats-server executable is missing.
    """
    for words in (["--version"], ["-v", "-mc", "-1"], ["version"], ["VERSION", "-xxx"]):
        done = run(words)
        assert (done.stdout.startswith("nats-streaming-server version "), done.stderr, done.returncode) == (True, "", 0)
    assert run(["--version"], NATS_SERVER_BINARY="/nowhere/nats-server").stdout.endswith(", nats-server: none\n")
    done = run(["--help_tls"])
    assert (done.returncode, done.stderr) == (0, "")
    assert "client_cert" in done.stdout
    assert "TLS_ECDHE_" in done.stdout
    assert (
        "no usable nats-server executable was found"
        in run(["--help_tls"], NATS_SERVER_BINARY="/nowhere/nats-server").stdout
    )


@pytest.mark.spec("O116")
def test_nats_configuration_error_names_the_offending_key(tmp_path: Path) -> None:
    """A value that the embedded NATS server rejects is reported both by `-t` and at startup."""
    path = tmp_path / "c"
    path.write_text(f'listen: "{HOST}:-1"\nmax_payload: "abc"\n')
    done = run(["-c", str(path), "-t"])
    assert done.returncode == 1
    assert 'configuration, key "max_payload": ' in done.stderr
    done = run(["-c", str(path)])
    assert done.returncode == 1
    assert 'configuration, key "max_payload": ' in done.stderr
    assert done.stderr.splitlines()[-1].endswith(
        f"[FTL] STREAM: Failed to start: unable to start a NATS Server on {HOST}:-1"
    )


@pytest.mark.spec("O84")
def test_unwritable_pid_file_is_a_fatal_error(tmp_path: Path) -> None:
    done = run(["-P", str(tmp_path / "no" / "pid")])
    assert done.returncode == 1
    assert done.stderr.endswith(f"Could not write pidfile: open {tmp_path}/no/pid: no such file or directory\n")


def test_server_refuses_to_run_with_assertions_disabled() -> None:
    done = subprocess.run(
        [sys.executable, "-O", "-m", "server"], cwd=ROOT, capture_output=True, text=True, check=False, timeout=60
    )
    assert (done.stderr, done.returncode) == (
        "refusing to run under python -O: the server relies on its assertions\n",
        1,
    )


@pytest.mark.spec("O107", "O109")
@pytest.mark.parametrize("option", ["-D -V -VV -DVV", "-n x --client_advertise h:1 --no_advertise --connect_retries 3"])
def test_embedded_nats_options_cause_one_warning_with_an_external_server(option: str) -> None:
    done = run(["-ns", "nats://h:1", *option.split(), "-t"])
    assert done.returncode == 0
    line = done.stderr.splitlines()[0]
    assert "Options without effect together with --nats_server: " in line
    for word in option.split():
        assert not word.startswith("-") or word in line


@pytest.mark.spec("O107")
def test_nats_server_accepts_the_configuration_generated_from_the_options() -> None:
    words = (
        "-n x --client_advertise h:1 --cluster nats://0.0.0.0:6222 --cluster_name c"
        " --cluster_advertise h:2 --no_advertise --routes nats://127.0.0.1:6223"
        " --connect_retries 3 --max_traced_msg_len 5 --profile 7777 -js -sd js --log_size_limit 5 -VV -t"
    )
    done = run(words.split())
    assert (done.returncode, done.stderr) == (0, "nats-streaming-server: configuration is valid\n")
