"""The counters to which the parser adds a client's publishes. Pure."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from store.compiled import IS_COMPILED

__all__ = ["Tally"]

if IS_COMPILED and not TYPE_CHECKING:
    from server.broker.ingest._scan import Tally  # the C loop adds to its fields without creating Python integers
else:

    @dataclass(slots=True, eq=False)
    class Tally:
        """A number of publishes, and the total size of their PubMsgs in bytes."""

        count: int = 0
        size: int = 0
