"""Describes when the certificates and NATS credentials that a node uses expire (O1102, O1103). Pure."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC
from typing import Final

from server.config.units import SECOND_NS
from server.nats.validity import Validity

from .json_text import rfc3339

CERTIFICATE: Final = "certificate"
CA: Final = "CA certificate"
JWT: Final = "user JWT"

ROUTES: Final = "routes"
"""The use of the files in the `cluster` section of the NATS settings."""

REPORTED_MAX: Final = 3
"""The maximum number of files of each list in a node's report, which must fit into one NATS message."""


@dataclass(frozen=True)
class FileInUse:
    """A file that a listener has loaded, or that the next outgoing connection will read."""

    use: str
    """The listener or connection, such as `clients` or `sql`."""
    kind: str
    """`CERTIFICATE`, `CA` or `JWT`."""
    path: str
    periods: Sequence[Validity] = ()
    """The validity of each item in the file. It is empty if none could be read."""
    lacks_client_auth: bool = False
    """Whether a listener's certificate cannot authenticate a TLS client."""

    def decisive_period(self, now_s: float) -> Validity:
        """Return the period whose end makes the file useless. The file must have one."""
        if self.kind == CA:  # a bundle keeps expired CAs beside their successors
            return max(self.periods, key=lambda period: period.end_s)

        # A short-lived certificate must not hide the end of its intermediate CA.
        ending = [period for period in self.periods if period.is_ending(now_s)]
        return min(ending or self.periods, key=lambda period: period.end_s)


@dataclass(frozen=True)
class Expiring:
    """A file that is about to expire, or has. Nodes exchange it as part of `NodeFacts`."""

    kind: str
    path: str
    uses: str
    date: str
    has_expired: bool


def expiring(files: Sequence[FileInUse], now_s: float) -> tuple[Expiring, ...]:
    """Return the most urgent files. One that several listeners share appears once."""
    uses: dict[tuple[int, str, str], list[str]] = {}
    for file in files:
        if file.periods and (period := file.decisive_period(now_s)).is_ending(now_s):
            uses.setdefault((period.end_s, file.kind, file.path), []).append(file.use)
    return tuple(
        Expiring(kind, path, ", ".join(names), _date(end_s), has_expired=end_s < now_s)
        for (end_s, kind, path), names in sorted(uses.items())[:REPORTED_MAX]
    )


def undated(files: Sequence[FileInUse]) -> tuple[str, ...]:
    """Return the paths of the files whose expiry is unknown."""
    return tuple(sorted({file.path for file in files if not file.periods})[:REPORTED_MAX])


def premature(files: Sequence[FileInUse], now_s: float) -> tuple[str, ...]:
    """Return the paths of the certificates that are not valid yet."""
    chains = (file for file in files if file.kind == CERTIFICATE and file.periods)
    return tuple(sorted({file.path for file in chains if now_s < file.periods[0].start_s})[:REPORTED_MAX])


def unfit_for_routes(files: Sequence[FileInUse]) -> tuple[str, ...]:
    """Return the paths of the route certificates that other NATS servers reject when this one connects to them."""
    chains = (file for file in files if file.kind == CERTIFICATE and file.use == ROUTES)
    return tuple(sorted({file.path for file in chains if file.lacks_client_auth})[:REPORTED_MAX])


def why_invalid(period: Validity, now_s: float) -> str:
    """Return why peers would reject a certificate with this period now, or "" if they would not."""
    if period.start_s <= now_s <= period.end_s:
        return ""
    start, end = map(_date, period)
    if now_s < period.start_s:
        return f"is not valid before {start}, and expires at {end}"
    return f"expired at {end}, and was valid from {start}"


def _date(seconds: int) -> str:
    return rfc3339(max(seconds, 0) * SECOND_NS, UTC)
