"""Builds the parser of client input on its own, for tests that need no broker."""

from collections.abc import Callable
from types import SimpleNamespace

from server.broker.ingest.parser import IngestObserver, IngestParser
from server.broker.ingest.tally import Tally


def bare_parser(
    admit: Callable[..., object],
    handle: Callable[..., object],
    max_payload: int,
    tally_of: Callable[..., Tally] = lambda _message: Tally(),
) -> IngestParser:
    """Return a parser that passes publishes to `admit`, and requests to `handle`."""
    parser = IngestParser(max_payload)
    parser.begin_leadership(SimpleNamespace(admit=admit), SimpleNamespace(handle=handle), IngestObserver(), tally_of)
    return parser
