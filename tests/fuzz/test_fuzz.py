"""The server responds as specified to any input and keeps serving (B25, B84, B120).

`python -m tests.fuzz.long` draws more inputs.
"""

from tests.fuzz.targets import run
from tests.support.effort import counts


@counts(quick=12, slow=50)
def test_every_request_is_answered_as_specified(count: int) -> None:
    """B25 to B32, B40 to B75, B80 to B105, B110, B111, B120: the response and the effect are right.

    A refused request leaves no state behind.
    """
    run("requests", examples=count)


@counts(quick=6, slow=25)
def test_cuts_between_reads_mean_nothing(count: int) -> None:
    """The bytes of NATS are a stream: where a read ends changes no answer, message or window."""
    run("splits", examples=count)


@counts(quick=10, slow=40)
def test_damaged_bytes_end_the_connection_at_most(count: int) -> None:
    """A stream that is not the protocol raises ProtocolError or passes; the server serves on a new connection."""
    run("damage", examples=count)


@counts(quick=10, slow=40)
def test_requests_of_operators_are_answered(count: int) -> None:
    """O581: once each, whatever they hold and in whatever order they come; the server serves on."""
    run("operators", examples=count)


@counts(quick=40, slow=250)
def test_no_configuration_ends_in_a_traceback(count: int) -> None:
    """O621: whatever a variable is called and whatever type a value has, reading fails only with a ConfigError."""
    run("config-errors", examples=count)


@counts(quick=10, slow=80)
def test_configurations_get_the_verdict_of_nats_server(count: int) -> None:
    """O621: `nats-server -t` accepts the generated file exactly if it accepts the operator's."""
    run("config-verdicts", examples=count)
