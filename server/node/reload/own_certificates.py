"""Finds the listeners' own certificates, and those that peers reject because of their dates or usage (O1102)."""

from collections.abc import Mapping
from typing import Final

from server import clock
from server.config.models.model import Options
from server.config.units import SECOND_NS, quote
from server.errors import ConfigError
from server.nats.pem_files import PemFile, named_files, read_all
lazy from server.monitoring.certificates import why_invalid
lazy from server.nats.validity import Validity

CLOCK_SKEW_S: Final = 300
"""How long before its validity begins a reload accepts a certificate, because its issuer's clock may be ahead.

A renewal hook reloads only once, so after a refusal the old certificate would stay in use until it has expired.
"""


def chain_paths(options: Options) -> list[str]:
    """Return the paths of the files that hold a listener's own certificate, as opposed to a key or CAs."""
    return [path for _section, path in _chains(options)]


def _chains(options: Options) -> list[tuple[str, str]]:
    """Return the section and the path of each listener's own certificate."""
    of_nats = [] if options.nats_urls else named_files(options.nats_settings)
    chains = [(file.section, file.path) for file in of_nats if file.key == "cert_file"]
    if options.https_port:
        chains.append(("tls", options.https_cert))
    return chains


def check_replacements(old: Options, loaded: Mapping[str, PemFile], new: Options) -> None:
    """Raise ConfigError if `new` gives a listener a certificate that is not valid now. Reads the files.

    A listener whose `loaded` certificate is invalid too has nothing to lose, and must not prevent revoking a user.
    """
    invalid = _invalid_dates(new, read_all(chain_paths(new)), skew_s=CLOCK_SKEW_S)
    already_invalid = _invalid_dates(old, loaded)
    exempt = {section for section, path in _chains(old) if path in already_invalid}
    for section, path in _chains(new):
        if path in invalid and section not in exempt:
            raise ConfigError(f"the certificate in {quote(path)} {invalid[path]}: replace it with a valid one")


def describe_invalid(options: Options, files: Mapping[str, PemFile]) -> list[str]:
    """Return a message for each reason why peers will reject a certificate in `files`."""
    return [*describe_dates(options, files), *describe_usages(options, files)]


def is_any_expiring(options: Options, files: Mapping[str, PemFile]) -> bool:
    """Return whether a listener's own certificate in `files` has expired, or is about to."""
    now_s = clock.now_ns() / SECOND_NS
    return any(period.is_ending(now_s) for period in _own_periods(options, files).values())


def describe_usages(options: Options, files: Mapping[str, PemFile]) -> list[str]:
    """Return a message for each route certificate without `clientAuth`. NATS always verifies both ends of a route."""
    of_nats = [] if options.nats_urls else named_files(options.nats_settings)
    of_routes = {file.path for file in of_nats if file.section == "cluster" and file.key == "cert_file"}
    return [
        f"The certificate in {quote(path)} will be rejected when this server opens a route: "
        "it lacks the extended key usage clientAuth. Issue one with both serverAuth and clientAuth"
        for path, file in files.items()
        if path in of_routes and file.lacks_client_auth
    ]


def describe_dates(options: Options, files: Mapping[str, PemFile]) -> list[str]:
    """Return a message for each of `files` whose listener presents a certificate that is not valid now."""
    invalid = _invalid_dates(options, files)
    return [f"The certificate in {quote(path)} will be rejected: it {reason}" for path, reason in invalid.items()]


def _invalid_dates(options: Options, files: Mapping[str, PemFile], *, skew_s: int = 0) -> dict[str, str]:
    """Return why each listener's own certificate in `files` is not valid now, by path.

    Valid ones are omitted, and so are those that become valid within `skew_s`.
    """
    now_s = clock.now_ns() / SECOND_NS
    invalid = {}
    for path, period in _own_periods(options, files).items():
        begins_soon = now_s < period.start_s <= now_s + skew_s
        if not begins_soon and (reason := why_invalid(period, now_s)):
            invalid[path] = reason
    return invalid


def _own_periods(options: Options, files: Mapping[str, PemFile]) -> dict[str, Validity]:
    # Only a chain's first certificate decides, because clients may have other intermediate CAs.
    chains = chain_paths(options)
    return {path: file.periods[0] for path, file in files.items() if path in chains and file.periods}
