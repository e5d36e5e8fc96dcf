"""Tracks the subjects that the server can work without, if NATS denies it the permission to publish there (O247)."""

import logging

logger = logging.getLogger(__name__)


class OptionalSubjects:
    """The optional subjects of one NATS connection."""

    def __init__(self) -> None:
        self._losses: dict[str, str] = {}
        self._warned: set[str] = set()
        self.denied: set[str] = set()
        """The subjects to avoid for now, because NATS logs every violation. The connection clears it periodically."""

    def add(self, subject: str, loss: str) -> None:
        """Declare `subject` optional. `loss` tells the operator what does not work without it."""
        self._losses[subject] = loss

    def note_denial(self, subject: str) -> bool:
        """Return whether the denied `subject` is optional. Its first denial is logged."""
        if subject not in self._losses:
            return False
        self.denied.add(subject)
        if subject not in self._warned:
            self._warned.add(subject)
            logger.warning('NATS does not permit this server to publish to "%s": %s', subject, self._losses[subject])
        return True
