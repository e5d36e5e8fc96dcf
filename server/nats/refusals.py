"""Tracks the required subjects that the NATS server denies to one connection. Pure.

NATS reports a denial, but never a permission. A subject therefore counts as permitted again if the connection has
retried it, and NATS has answered the next PING without denying it.
"""


class Refusals:
    """The denied subjects of one connection."""

    def __init__(self) -> None:
        self._errors: dict[str, str] = {}
        """The NATS server's error for each denied subject. The key is "" if the error names no subscription."""
        self._retried: set[str] = set()
        """The subjects of the latest retry that NATS has not denied again."""

    @property
    def first_error(self) -> str:
        """The error for the subject that has been denied for longest, or "" if none is denied."""
        return next(iter(self._errors.values()), "")

    def add(self, subject: str, error: str) -> bool:
        """Record a denial, and return whether it is new rather than a repeat of a current one."""
        is_known = subject in self._errors or _without_inbox(error) in map(_without_inbox, self._errors.values())
        self._errors[subject] = error
        self._retried.discard(subject)
        return not is_known

    def discard(self, subject: str) -> None:
        self._errors.pop(subject, None)

    def clear(self) -> None:
        self._errors.clear()

    def begin_retry(self, subscriptions: dict[int, str]) -> list[int]:
        """Mark all denied subjects as retried, and return the IDs of the `subscriptions` to request again."""
        self._retried = set(self._errors)
        return [sid for sid, subject in subscriptions.items() if subject in self._errors or "" in self._errors]

    def end_retry(self) -> set[str]:
        """Forget and return the subjects that are now permitted. Call this at the PONG that follows a retry."""
        permitted = self._retried & self._errors.keys()
        for subject in permitted:
            del self._errors[subject]
        return permitted


def _without_inbox(refusal: str) -> str:
    """Cut an error message off at the inbox subject, which differs for each request, so that repeats compare equal."""
    return refusal.partition("_INBOX.")[0]
