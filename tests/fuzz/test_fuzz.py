"""The server responds as specified to any input and keeps serving (B25, B84, B120).

`python -m tests.fuzz.long` draws more inputs.
"""

import pytest

from server.config.models.model import StoreLimits
from server.protocol import stan_pb2 as pb
from tests.fuzz import requests
from tests.fuzz.targets import run
from tests.fuzz.world import world
from tests.support.effort import counts


@pytest.mark.spec("B25-B32", "B40-B75", "B80-B105", "B110", "B111", "B120")
@counts(quick=12, slow=50)
def test_random_client_requests_get_the_specified_response(count: int) -> None:
    """A refused request leaves no state behind (B25 to B32, B40 to B75, B80 to B105, B110, B111, B120)."""
    run("requests", examples=count)


class _NeverShrinks(set[str]):
    def discard(self, _element: object) -> None:
        pass

    remove = discard


def test_request_fuzzer_detects_state_that_a_refused_connect_leaves_behind() -> None:
    setting = requests.Setting(StoreLimits(), 1024 * 1024, replaces_durables=False, is_on_disk=False)
    payload = pb.ConnectRequest(clientID="me", heartbeatInbox="other").SerializeToString()
    duplicate = requests.Case("connect", payload, ".", b"", repeats=1, place="", number=0, how="answered", pause_s=0)
    with world(setting.limits) as served:
        checked = requests._Run(served, setting)
        checked.send(duplicate)
        served.leader.leadership.components.unapplied.contested = _NeverShrinks()
        with pytest.raises(AssertionError, match="the leader has changed"):
            checked.send(duplicate)


@counts(quick=6, slow=25)
def test_socket_read_boundaries_do_not_change_the_result(count: int) -> None:
    run("splits", examples=count)


@counts(quick=10, slow=40)
def test_corrupt_input_from_nats_at_worst_closes_the_nats_connection(count: int) -> None:
    """The parser may raise ProtocolError, and the server must serve again after it reconnects."""
    run("damage", examples=count)


@pytest.mark.spec("O581")
@counts(quick=10, slow=40)
def test_arbitrary_operator_requests_get_exactly_one_response(count: int) -> None:
    run("operators", examples=count)


@pytest.mark.spec("O621")
@counts(quick=40, slow=250)
def test_no_configuration_ends_in_a_traceback(count: int) -> None:
    """Reading a configuration raises only ConfigError, whatever its variable names and value types are."""
    run("config-errors", examples=count)


@pytest.mark.spec("O621")
@counts(quick=10, slow=80)
def test_generated_nats_configuration_is_valid_if_and_only_if_the_users_file_is(count: int) -> None:
    """The server generates its embedded NATS server's configuration from the user's configuration file.

    `nats-server -t` must give both the same verdict, except for settings that this server refuses on purpose.
    """
    run("config-verdicts", examples=count)
