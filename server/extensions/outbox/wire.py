"""The subjects and limits on which the sender of an outbox and the owner of its target agree. Pure."""

from typing import Final

from server.cluster.subjects import PREFIX

VERSION: Final = 1
"""The version of the protocol. An owner refuses a batch of any other version."""

ENVELOPE_BYTES: Final = 64
"""An upper bound on the bytes that a batch with one message needs in addition to that message."""

MARK_KEY: Final = "outbox"
"""The key in an outbox's extension state of its `Mark`, which each leader replaces before it appends.

The mark also puts the feature level into the log, so that a release which would apply limits to the outbox, and never
forward it, refuses the data.
"""


def subject_prefix(cluster_id: str) -> str:
    """Return the beginning of a batch's subject. The sending cluster group, a dot and the target channel follow it."""
    return f"{PREFIX}.{cluster_id}.outbox."
