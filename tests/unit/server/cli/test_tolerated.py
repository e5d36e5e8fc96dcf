"""Settings with which the original starts, so that this server must start too."""

import shlex
from pathlib import Path

import pytest

from server.cli.evaluate import evaluate
from server.cli.flag_table import FLAGS
from server.cli.flags import parse
from server.cli.nats_check import without_unknown_keys
from server.config.models.model import Evaluation
from server.node.component_options import child_config

CLUSTERED = "-st file -dir d -clustered"
ROUTED = "-cluster nats://h:1"


@pytest.fixture(autouse=True)
def _own_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def evaluated(line: str, file: str = "") -> Evaluation:
    if file:
        Path("c").write_text(file, "latin-1")
        line += " -c c"
    return evaluate(parse(shlex.split(line), FLAGS).given, {})


@pytest.mark.spec("O6", "O65", "O74", "O102", "O103", "O112", "O240", "O400", "O820")
@pytest.mark.parametrize(
    ("line", "meaning", "warning"),
    [
        ("-hbi 0", "", "got 0s: using the default, 30s"),
        ("-hbt 0", "", "got 0s: using the default, 10s"),
        ("-hbf -1", "", "got -1: using the default, 10"),
        ("-log_size_limit -1", "", "got -1: using the default, 0"),
        (f"{CLUSTERED} -cluster_trailing_logs -1", CLUSTERED, "got -1: using the default, 10240"),
        (f"{CLUSTERED} -ft_group g", CLUSTERED, "--ft_group has no effect"),
        (f"{CLUSTERED} -file_truncate_bad_eof", CLUSTERED, "--file_truncate_bad_eof has no effect"),
        ("-tls_client_key k", "", "--tls_client_key has no effect"),
        ("-name 'a b'", "-name a_b", "NATS does not allow spaces"),
        ("-cluster_name 'a b'", "-cluster_name a_b", "NATS does not allow spaces"),
        ("-cluster tls://h:1", ROUTED, "Routes are not encrypted"),
        ("-cluster nats://:@h:1", ROUTED, ""),
        ("-cluster nats://h:0", "", ""),
        (f"{ROUTED} -routes nats-routes://a:1,nats://b", f"{ROUTED} -routes nats://a:1", "URL 2 of --routes"),
        (f"{ROUTED} -routes nats://:2", f"{ROUTED} -routes nats://localhost:2", ""),
        (f"{ROUTED} -routes ,", f"{ROUTED} -routes=", ""),
        ("-ns nats://:1", "-ns nats://localhost:1", ""),
    ],
)
def test_unusual_options_are_accepted(line: str, meaning: str, warning: str) -> None:
    found = evaluated(line)
    assert found.options == evaluated(meaning).options
    assert [warning in text for text in found.warnings] == ([True] if warning else [])


@pytest.mark.spec("O95", "O96")
def test_ineffective_credentials_cause_a_warning() -> None:
    (warning,) = evaluated("-pass p").warnings
    assert warning.startswith("Option --pass has no effect without --user")
    (warning,) = evaluated("-user u -pass p -auth t").warnings
    assert warning.endswith("clients must present the token")


@pytest.mark.spec("O821")
@pytest.mark.parametrize(
    ("line", "file", "required_user"),
    [
        ("-pass p", "authorization { user: u, password: other }", "u"),
        ("-pass p", "streaming { user: u }", ""),
        ("-user u", "authorization { users: [{ user: u, password: p }] }\nstreaming { password: p }", ""),
        ("-user= -pass=", "streaming { user: u, password: p }", ""),
    ],
)
def test_file_completes_credentials(line: str, file: str, required_user: str) -> None:
    options = evaluated(line, file).options
    assert (options.user, options.password.get_secret_value()) == ("u", "p")
    assert child_config(options).user == required_user


@pytest.mark.spec("O822")
def test_comments_may_have_any_encoding() -> None:
    assert evaluated("", '# l\'été\nstreaming { id: "a#b" } // café\n').options.cluster_id == "a#b"


@pytest.mark.spec("O823")
@pytest.mark.parametrize(
    ("line", "name"), [("", ""), ("-js", "c"), (CLUSTERED, "c"), ("-st file -dir d -ft_group g", "c")]
)
def test_default_name_of_the_nats_cluster(line: str, name: str) -> None:
    assert child_config(evaluated(f"-cid c {ROUTED} {line}").options).cluster_name == name


@pytest.mark.spec("O824")
def test_unknown_keys_in_nats_sections_are_ignored() -> None:
    """`cluster.timeout` is unknown and removed, while the valid `cluster.authorization.timeout` is kept."""
    file = """
        cluster { port: 1, timeout: 3, what { is: this }, authorization { timeout: 2 }, more: [{ a: b }] }
        authorization { users: [{ user: u, password: p, note: x }] }
    """
    found = without_unknown_keys(evaluated("", file))
    assert found.options.nats_settings == {
        "cluster": {"port": 1, "authorization": {"timeout": 2}},
        "authorization": {"users": [{"user": "u", "password": "p"}]},
    }
    paths = ("authorization.users.note", "cluster.more", "cluster.timeout", "cluster.what")
    assert found.warnings == tuple(f'unknown key "{path}" is ignored' for path in paths)


@pytest.mark.spec("O825")
def test_jetstream_options_override_the_file() -> None:
    file = "jetstream { store_dir: a, domain: d }"
    assert evaluated("-sd b", file).options.nats_settings == {"jetstream": {"domain": "d"}, "store_dir": "b"}
    for enabled in ("", ", enabled: false"):
        evaluation = evaluated("-js", file.replace(" }", f"{enabled} }}"))
        assert evaluation.options.nats_settings == {"jetstream": {"store_dir": "a", "domain": "d"}}
        assert not evaluation.warnings
