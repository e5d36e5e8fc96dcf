"""Selects the messages of a stream that a source copies, by their subject (O745, O746).

The source reads all subjects and skips the others itself. With a filtered consumer, it could not distinguish a message
that the stream has removed from one with another subject, and its position would depend on the filter.
"""

import logging
from functools import lru_cache
from typing import Final

from server.config.models.channel_limits import is_literal
from server.config.units import quote
from server.extensions.jetstream.client.api import JetStream, JetStreamError
from server.extensions.jetstream.client.streams import Info
from server.protocol.sublist import Sublist

logger = logging.getLogger(__name__)

CACHED_SUBJECTS: Final = 256


class SubjectSelection:
    """The subject, possibly with wildcards, that the source of `channel` selects. An empty one selects everything."""

    def __init__(self, channel: str, subject: str) -> None:
        self._channel = channel
        self.subject = subject
        self._pattern = Sublist([subject])
        self.matches = lru_cache(CACHED_SUBJECTS)(self._matches) if subject else None
        self._has_warned = False

    def _matches(self, subject: bytes) -> bool:
        return self._pattern.entry_of(subject.decode(errors="surrogateescape")) is not None

    async def check(self, jetstream: JetStream, info: Info) -> None:
        """Raise JetStreamError if no message of the stream can match, since the source would skip them all for good."""
        config = info["config"]
        subjects = config.get("subjects") or ()
        has_unlisted_subjects = any(config.get(key) for key in ("mirror", "sources", "subject_transform"))
        if not self.subject or has_unlisted_subjects or self._pattern.common_with(Sublist(subjects)):
            return
        stored = await jetstream.request(f"STREAM.INFO.{config['name']}", subjects_filter=self.subject)
        if not stored["state"].get("subjects"):  # a stream keeps the messages of a subject that it no longer lists
            raise JetStreamError(
                f"subject {quote(self.subject)} matches none of the stream's subjects, which are "
                f"{', '.join(map(quote, subjects))}: correct jetstream.source, or add the subject to the stream"
            )

    def warn_of_other_subjects(self, info: Info) -> None:
        """Log a warning, once, if nothing is selected and the stream accepts or stores several subjects."""
        if self.subject or self._has_warned:
            return
        channel = self._channel
        stream = info["config"]["name"]
        subjects = info["config"].get("subjects") or ()
        if max(len(subjects), info["state"].get("num_subjects", 0)) > 1 or not all(map(is_literal, subjects)):
            self._has_warned = True
            entry = f"{channel}={stream}"
            suggested = channel if Sublist(subjects).entry_of(channel) else "SUBJECT"
            logger.warning(
                'Channel "%s" receives the messages of every subject of stream "%s": set its source to "%s/%s" to '
                'select one subject, or to "%s/>" if it needs them all', channel, stream, entry, suggested, entry,
            )  # fmt: skip
