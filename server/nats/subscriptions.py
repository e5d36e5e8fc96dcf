"""Records the subscriptions of one NATS connection, so that they can be repeated after a reconnect. Pure."""

from .lines import sub_line
from .queue_groups import QueueGroups


class NatsSubscriptions:
    """The subscriptions of one connection, and the SUB lines that request them."""

    def __init__(self, queue_groups: QueueGroups) -> None:
        self._queue_groups = queue_groups
        self.subjects: dict[int, str] = {}
        """The subject of each subscription, by ID."""
        self._only_new: set[int] = set()
        """The subscriptions that exclude messages published before them. All of them are in `subjects`."""
        self._last_sid = 0
        """The highest ID so far. An ID is never used twice, because messages for it may still be in flight."""

    def add(self, subject: str, *, only_new: bool) -> tuple[int, bytes]:
        """Record a subscription, and return its ID and its SUB line. Raises SubjectError, and then records nothing."""
        sid = self._last_sid + 1
        line = sub_line(subject, sid, only_new=only_new and self._queue_groups.are_used)
        self._last_sid = sid
        self.subjects[sid] = subject
        if only_new:
            self._only_new.add(sid)
        return sid, line

    def remove(self, sid: int) -> str:
        """Forget a subscription, and return its subject. Raises KeyError for an unknown ID."""
        self._only_new.discard(sid)
        return self.subjects.pop(sid)

    def line(self, sid: int) -> bytes:
        """Return the SUB line that requests an existing subscription again."""
        return sub_line(self.subjects[sid], sid, only_new=sid in self._only_new and self._queue_groups.are_used)
