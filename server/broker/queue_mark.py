"""What a work queue remembers beyond its durables, and its encoding in the channel's extension state (B473). Pure.

The *mark* separates history from jobs. While no service is awaited it follows from the durables' ack floors, so it is
stored only when durables or `keep_for` change. A mark that is too low is safe, and one that is too high loses jobs.
"""

import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from hashlib import blake2b
from itertools import islice
from typing import Final, Self

MARK_KEY: Final = "queue.mark"
"""A JSON array of `seq`, `unchecked_to`, `checked_id`, `epoch` and `sent_by_name`. Later releases may append."""

UNSUBSCRIBED_KEY: Final = "queue.unsubscribed"
"""The digests in `unsubscribed`, separated by spaces."""

LAST_JOBS_KEY: Final = "queue.last_jobs"
"""A JSON object with at most NAMES_MAX entries of `last_jobs`."""

POSITION_KEY: Final = "queue.position"
"""`seq` and `sent_to` in decimal, for releases up to 0.8.0. They write the ack floor of any durable that they delete
here, which is a valid mark only if no durable remains and no name is listed."""

# These limits keep each value within the 1024 bytes that the store allows.
NAMES_MAX: Final = 20
UNSUBSCRIBED_MAX: Final = 75

_ANY_NAME: Final = ""


@lru_cache(maxsize=2048)
def digest(text: str) -> str:
    return blake2b(text.encode(), digest_size=6).hexdigest()


@dataclass(slots=True)
class QueueMark:
    """The mark of one work queue. Only `WorkQueues` changes it."""

    seq: int = 0
    """Messages up to this sequence are history, and later ones are jobs."""
    sent_to: int = 0
    """The last sequence that was sent to any deleted durable of a service."""
    sent_by_name: dict[str, int] = field(default_factory=dict)
    """The last sequence that was sent to a deleted durable, by the digest of its name."""
    unsubscribed: list[str] = field(default_factory=list)
    """The digests of the ack inboxes of the durables that any client may resume. A resume replaces the ack inbox."""
    last_jobs: dict[str, int] = field(default_factory=dict)
    """The last sequence at which each unlisted durable's name was a service, or 0, by the digest of the name.

    Losing an entry is safe, because a new leader then assumes that the name was a service until now.
    """
    unchecked_to: int = 0
    """Up to this sequence, a durable that an earlier release created may have skipped jobs of another with its name."""
    checked_id: int = 0
    """`unchecked_to` accounts for the durables up to this subscription ID."""
    epoch: int = 0
    """The channel's ownership epoch in which `checked_id` is valid."""
    keep_for: tuple[str, ...] = ()
    """The setting under which the mark has been moving. Not persisted."""
    keeps_for_all: bool = False
    """Whether the durables that `keep_for` omits have been services too (B478). Not persisted."""
    proposed: dict[str, bytes] = field(default_factory=dict)
    """The encoded values that the log has or will have. Not persisted."""
    is_unsaved: bool = False
    """Whether a change waits for the feature level that extension state requires. Not persisted."""

    @classmethod
    def decode(cls, values: Mapping[str, bytes], *, trusts_position: bool) -> Self:
        mark = cls()
        if MARK_KEY in values:
            mark.seq, mark.unchecked_to, mark.checked_id, mark.epoch, mark.sent_by_name, *_ = json.loads(
                values[MARK_KEY]
            )
        position, mark.sent_to = map(int, values.get(POSITION_KEY, b"0 0").split())
        if trusts_position:
            mark.seq = max(mark.seq, position)
        mark.unsubscribed = values.get(UNSUBSCRIBED_KEY, b"").decode().split()
        mark.last_jobs = json.loads(values.get(LAST_JOBS_KEY, b"{}"))
        mark.proposed = {key: values.get(key, default) for key, default in cls().encode().items()}
        return mark

    def encode(self) -> dict[str, bytes]:
        return {
            MARK_KEY: json.dumps(
                [self.seq, self.unchecked_to, self.checked_id, self.epoch, self.sent_by_name]
            ).encode(),
            UNSUBSCRIBED_KEY: " ".join(self.unsubscribed[-UNSUBSCRIBED_MAX:]).encode(),
            LAST_JOBS_KEY: json.dumps(dict(islice(self.last_jobs.items(), NAMES_MAX))).encode(),
            POSITION_KEY: b"%d %d" % (self.seq, self.sent_to),
        }

    def is_unsubscribed(self, ack_inbox: str) -> bool:
        return bool(self.unsubscribed) and digest(ack_inbox) in self.unsubscribed

    def note_sent(self, name: str, last_sent: int) -> None:
        """Remember how far a deleted durable had received. Beyond NAMES_MAX, the oldest entries count for all names."""
        key = digest(name)
        self.sent_by_name[key] = max(last_sent, self.sent_by_name.get(key, 0))
        sent = {key: seq for key, seq in self.sent_by_name.items() if seq > self.seq}
        while len(sent) > NAMES_MAX:
            oldest = next(key for key in sent if key != _ANY_NAME)
            sent[_ANY_NAME] = max(sent.pop(oldest), sent.get(_ANY_NAME, 0))
        self.sent_by_name = sent

    def last_job_sent(self, name: str, *, to_any_service: bool) -> int:
        """Return the last job that a deleted durable with this name has received, or 0."""
        sent = max(self.sent_by_name.get(digest(name), 0), self.sent_by_name.get(_ANY_NAME, 0))
        if to_any_service:
            sent = max(sent, self.sent_to)
        return sent if sent > self.seq else 0
