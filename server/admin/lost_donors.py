"""Describes the channel moves whose donor may be lost, for `stan-admin status` and `stan-admin groups`. Pure."""

from collections.abc import Container, Iterator, Mapping

from server.config.units import quote


def lost_donor_warnings(recipient: str, donors: Mapping[str, str], responding: Container[str]) -> Iterator[str]:
    """Yield a warning for each channel that is moving to `recipient` from a cluster group that is not `responding`.

    `donors` holds the donor of each such channel. The caller may not have queried that cluster group at all.
    """
    for channel, donor in donors.items():
        if donor not in responding:
            yield (
                f"channel {quote(channel)} is moving to {quote(recipient)} from {quote(donor)}, whose leader was not"
                " found. While that cluster group is down, the channel is not served. If it is permanently down, see"
                " `stan-admin channels assign`"
            )
