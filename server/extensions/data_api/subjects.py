"""Defines the NATS subjects of the data API, through which administration tools read and change data. Pure."""

from typing import Final

PREFIX: Final = "_STAN.data"


def subject(cluster_id: str, verb: str) -> str:
    """Return the NATS subject on which the leader or a standalone server receives requests of the type `verb`.

    An example of a verb is `change.channels.purge`. Read-only verbs begin with `read`, so that NATS permissions can
    grant read-only access.
    """
    return f"{PREFIX}.{cluster_id}.{verb}"
