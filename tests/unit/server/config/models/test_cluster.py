"""Options of a clustered server and their checks."""

from pathlib import Path

import pytest
from pydantic import ValidationError

from raft.constants import MEMBERS_MAX
from raft.engine import Timing
from server.config.models.cluster import ClusterOptions, check_cluster_id
from server.errors import OptionError

MS = 1_000_000
SECOND = 1_000 * MS


def refusal(**fields: object) -> OptionError:
    """Return the error that these options raise."""
    with pytest.raises(OptionError) as caught:
        ClusterOptions.model_validate(fields)
    return caught.value


def timeouts(heartbeat: int, election: int, lease: int, commit: int) -> dict[str, object]:
    """The four timeouts, given in milliseconds."""
    return {
        "raft_heartbeat_timeout_ns": heartbeat * MS,
        "raft_election_timeout_ns": election * MS,
        "raft_lease_timeout_ns": lease * MS,
        "raft_commit_timeout_ns": commit * MS,
    }


@pytest.mark.spec("O41-O50", "O418")
def test_cluster_options_have_the_documented_defaults() -> None:
    """The defaults are those of nats-streaming-server, except that the Raft log is fsynced (O418)."""
    options = ClusterOptions()
    assert (options.node_id, options.peers, options.log_path) == ("", (), "")
    assert (options.log_cache_size, options.log_snapshots, options.trailing_logs) == (512, 2, 10240)
    assert options.sync
    flags = (options.bootstrap, options.raft_logging, options.allow_add_remove_node, options.proceed_on_restore_failure)
    assert flags == (False, False, False, False)
    assert options.secret.get_secret_value() == ""
    assert options.warnings() == ()


@pytest.mark.parametrize("name", ["a", "node-1.eu", "été", "a,b", "joint", "node", "x" * 255, "é" * 127])
def test_node_id_may_be_any_valid_subject_part_and_directory_name(name: str) -> None:
    assert ClusterOptions(node_id=name, peers=(name, "z")).peers == (name, "z")


@pytest.mark.parametrize(
    "name",
    [
        "a b",
        "a\tb",
        "a\n",
        "a*",
        ">",
        "a..b",
        ".a",
        "a.",
        "..",
        "a\x00",
        "a\x7f",
        "\udcff",
        "a/b",
        "x" * 256,
        "é" * 128,
    ],
)
@pytest.mark.parametrize(("field", "option"), [("node_id", "--cluster_node_id"), ("peers", "--cluster_peers")])
def test_invalid_node_ids_are_refused_with_the_option_name(name: str, field: str, option: str) -> None:
    error = refusal(**{field: ("ok", name) if field == "peers" else name})
    assert str(error).startswith('invalid node ID "')
    assert error.option == option


@pytest.mark.spec("O474")
@pytest.mark.parametrize("name", ["a.b", "a b", "*"])
def test_cluster_group_must_be_one_subject_token(name: str) -> None:
    error = refusal(group=name)
    assert str(error).startswith(f'invalid cluster group "{name}": ')
    assert error.option == "--cluster_group"


@pytest.mark.spec("O403", "O408", "O430")
@pytest.mark.parametrize("name", ["join", "bootstrap", "node.add", "node.remove", "node.peers", "node.transfer"])
def test_reserved_node_ids_are_refused(name: str) -> None:
    """These IDs would collide with the subjects of membership requests."""
    assert str(refusal(node_id=name)) == f'invalid node ID "{name}": the name is reserved'
    assert refusal(peers=("a", name)).option == "--cluster_peers"


def test_empty_peer_is_refused() -> None:
    """An empty peer name identifies no node, whereas an empty node ID means that none was given."""
    assert str(refusal(peers=("a", ""))).startswith('invalid node ID ""')
    assert ClusterOptions(node_id="").node_id == ""


@pytest.mark.spec("O405", "O406")
def test_own_id_and_duplicates_are_removed_from_the_peers() -> None:
    options = ClusterOptions(node_id="a", peers=("c", "a", "b", "c"))
    assert options.peers == ("c", "a", "b")
    assert options.peers_of("a") == ("c", "b")
    assert options.peers_of("b") == ("c", "a")
    assert options.peers_of("x") == ("c", "a", "b")


def test_too_many_peers_are_refused() -> None:
    names = tuple(f"n{number}" for number in range(MEMBERS_MAX))
    assert ClusterOptions(node_id="n0", peers=names).peers == names
    assert (
        str(refusal(peers=names))
        == f"option --cluster_peers must be at most {MEMBERS_MAX - 1} besides this node, got {MEMBERS_MAX}"
    )


@pytest.mark.spec("O407")
def test_peer_with_a_comma_causes_one_warning() -> None:
    options = ClusterOptions(peers=("a,b", "c,d"))
    assert options.warnings() == (
        "Peer name contains ',' make sure you provided an array of peer names, not a string with commas",
    )


@pytest.mark.spec("O46", "O47")
@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"log_snapshots": 0}, "option --cluster_log_snapshots must be 1 or more, got 0"),
        ({"trailing_logs": -1}, "option --cluster_trailing_logs must be 0 or more, got -1"),
    ],
)
def test_counts_out_of_range_are_refused(fields: dict[str, object], text: str) -> None:
    assert str(refusal(**fields)) == text


@pytest.mark.spec("O45", "O46", "O421", "O427", "O438")
@pytest.mark.parametrize(
    ("fields", "start"),
    [
        ({"log_cache_size": -1}, "Option --cluster_log_cache_size has no effect: "),
        ({"log_snapshots": 3}, "Option --cluster_log_snapshots has no effect: "),
        ({"proceed_on_restore_failure": True}, "Option --cluster_proceed_on_restore_failure has no effect: "),
    ],
)
def test_each_option_without_effect_causes_a_warning(fields: dict[str, object], start: str) -> None:
    assert [text.startswith(start) for text in ClusterOptions.model_validate(fields).warnings()] == [True]


def test_secret_is_bounded_and_never_shown() -> None:
    assert "hidden" not in repr(ClusterOptions.model_validate({"secret": "hidden"}))
    assert ClusterOptions.model_validate({"secret": "é" * 512}).secret.get_secret_value() == "é" * 512
    for secret in ("é" * 512 + "x", "x\udcff"):
        error = refusal(secret=secret)
        assert str(error) == "cluster secret must be at most 1024 bytes of UTF-8"
        assert error.option == "--cluster_secret_file"


@pytest.mark.spec("O44", "O416")
def test_log_path_defaults_to_cluster_id_and_node_id_in_the_working_directory() -> None:
    assert ClusterOptions().log_path_of("c", "n") == Path("c/n")
    assert ClusterOptions(log_path="/logs").log_path_of("c", "n") == Path("/logs")


@pytest.mark.spec("O425")
def test_default_timing_is_that_of_the_raft_engine() -> None:
    assert ClusterOptions().timing() == Timing(stretch=2.0)


@pytest.mark.spec("O435-O437")
def test_raft_timing_is_derived_from_the_configured_timeouts() -> None:
    """A follower waits a random time before it starts an election.

    The shortest wait is the lower of the configured heartbeat and election timeouts, and the longest is their sum.
    """
    original = ClusterOptions.model_validate(timeouts(2000, 2000, 1000, 100)).timing()
    assert (original.election_min_s, original.election_max_s) == (2.0, 4.0)
    assert (original.lease_s, original.heartbeat_s) == (1.0, 0.1)
    one = ClusterOptions.model_validate(timeouts(5000, 700, 600, 200)).timing()
    other = ClusterOptions.model_validate(timeouts(700, 5000, 600, 200)).timing()
    assert one == other
    assert (one.election_min_s, one.election_max_s) == (0.7, 5.7)


def test_time_until_a_leader_without_a_quorum_steps_down_grows_with_the_election_timeout() -> None:
    """With long timeouts, a leader must not step down before the other nodes could elect a new one."""
    assert ClusterOptions.model_validate(timeouts(600, 800, 500, 150)).timing().quorum_silence_s == 2.0
    assert ClusterOptions.model_validate(timeouts(9000, 20000, 8000, 150)).timing().quorum_silence_s == 29.0


@pytest.mark.spec("O172")
@pytest.mark.parametrize(
    ("key", "value"),
    [("raft_lease_timeout_ns", 1000), ("raft_commit_timeout_ns", 200), ("raft_heartbeat_timeout_ns", 3000)],
)
def test_setting_one_raft_timeout_selects_the_nats_streaming_server_defaults_for_the_others(
    key: str, value: int
) -> None:
    """A configuration file that sets one timeout was written with the original's other defaults in mind."""
    expected = {"raft_heartbeat_timeout_ns": 2000, "raft_election_timeout_ns": 2000, "raft_lease_timeout_ns": 1000}
    expected |= {"raft_commit_timeout_ns": 100, key: value}
    options = ClusterOptions.model_validate({key: value * MS})
    assert {name: getattr(options, name) // MS for name in expected} == expected
    assert ClusterOptions().raft_lease_timeout_ns == 500 * MS


@pytest.mark.spec("O435-O437")
@pytest.mark.parametrize(
    ("fields", "lease_s", "heartbeat_s", "lowered"),
    [
        (timeouts(0, 0, 0, 0), 1.0, 0.1, []),
        (timeouts(1000, 2000, 1000, 100), 0.8, 0.1, ["raft_lease_timeout"]),
        (timeouts(800, 600, 500, 200), 0.5, 0.125, ["raft_commit_timeout"]),
        (timeouts(1000, 1000, 100, 100), 0.1, 0.025, ["raft_commit_timeout"]),
        (timeouts(5, 5, 5, 100), 0.004, 0.001, ["raft_lease_timeout", "raft_commit_timeout"]),
    ],
)
def test_too_long_lease_and_heartbeat_intervals_are_lowered_with_a_warning(
    fields: dict[str, object], lease_s: float, heartbeat_s: float, lowered: list[str]
) -> None:
    """A leader's lease must be renewed by heartbeats in time, and expire before an election can start."""
    options = ClusterOptions.model_validate(fields)
    assert (options.timing().lease_s, options.timing().heartbeat_s) == (lease_s, heartbeat_s)
    assert [warning.split()[0] for warning in options.warnings()] == lowered


def test_unusable_timeouts_are_refused() -> None:
    assert str(refusal(**timeouts(600, -1, 500, 150))) == "option raft_election_timeout must be positive, got -1ms"
    assert "too short" in str(refusal(raft_lease_timeout_ns=1))


def test_tightest_valid_timeouts_are_accepted_by_the_raft_engine() -> None:
    assert ClusterOptions.model_validate(timeouts(600, 600, 599, 199)).timing().lease_s == 0.599
    assert ClusterOptions.model_validate(timeouts(600, 600, 200, 199)).timing().heartbeat_s == 0.199


@pytest.mark.spec("O416")
def test_cluster_id_must_be_usable_as_a_directory_name() -> None:
    check_cluster_id("é" * 127)
    for name in ("a/b", "é" * 128):
        with pytest.raises(OptionError) as caught:
            check_cluster_id(name)
        assert str(caught.value).startswith(f'invalid cluster ID "{name}": it names a directory')
        assert caught.value.option == "--cluster_id"


def test_options_are_frozen_and_reject_unknown_fields() -> None:
    with pytest.raises(ValidationError):
        setattr(ClusterOptions(), "sync", False)  # noqa: B010  the assignment must reach run time
    with pytest.raises(ValidationError):
        ClusterOptions.model_validate({"no_such": 1})
