"""The options for copying channels to JetStream streams (mirrors) and streams to channels (sources)."""

from typing import Self

from pydantic import Field, field_validator, model_validator

from server.config.models.channel_limits import PATTERN_ALLOWED, is_literal, is_pattern
from server.config.models.checks import Frozen, check_subject
from server.config.nats_urls import complete
from server.config.table.option_table import default
from server.config.units import quote
from server.errors import OptionError
from server.protocol.names import JETSTREAM_NAME_ALLOWED, is_channel, is_inbox, is_jetstream_name, length_note
from server.protocol.sublist import Sublist

REPLICAS_MAX = 5
"""Maximum number of replicas of a stream, a limit of NATS."""


class JetStreamOptions(Frozen):
    """The options of the `streaming.jetstream` section. Construction raises OptionError if a value is invalid."""

    mirror: tuple[str, ...] = default("jetstream.mirror")
    """Names or patterns of the channels to mirror. Patterns do not match channels that have a source."""
    streams: tuple[str, ...] = default("jetstream.streams")
    """The names that the user has chosen for the streams of mirrored channels, each written as `channel=STREAM`.

    This is a separate option because in the list of channels to mirror, `channel=STREAM` would be a channel name.
    """
    source: tuple[str, ...] = default("jetstream.source")
    """The streams to copy into channels, each written as `channel=STREAM` or `channel=STREAM/subject`.

    Neither a channel nor a stream can have a slash in its name.
    """
    refuse_publishes: bool = default("jetstream.refuse_publishes")
    """Whether clients' publishes to a channel that has a source are refused, since they would not reach the stream."""
    url: tuple[str, ...] = Field(default=(), repr=False)
    """URLs of the NATS servers with JetStream, including any credentials. Empty means this server's NATS server."""
    credentials: str = default("jetstream.credentials")
    """Path of the NATS credentials file for JetStream, or empty to use this server's credentials."""
    prefix: str = default("jetstream.prefix")
    """Prefix that is added to a channel name to form the subject of its mirror stream."""
    replicas: int | None = None
    """Number of replicas of each mirror stream, or None to let the server choose."""
    domain: str = default("jetstream.domain")
    """The JetStream domain, or empty for the account's default domain."""

    @field_validator("url", mode="after")
    @classmethod
    def _complete_urls(cls, urls: tuple[str, ...]) -> tuple[str, ...]:
        try:
            return complete(urls)
        except OptionError as error:
            raise OptionError(str(error), option="jetstream.url") from None

    @property
    def is_used(self) -> bool:
        return bool(self.mirror or self.source)

    @property
    def has_prefix(self) -> bool:
        """Whether the configuration sets `prefix`, even to the empty string."""
        return "prefix" in self.model_fields_set

    def sources(self) -> dict[str, str]:
        """Return the name of each source's stream, by channel."""
        return dict(entry.split("=", 1) for entry in self.source_without_subjects())

    def source_without_subjects(self) -> tuple[str, ...]:
        return tuple(entry.partition("/")[0] for entry in self.source)

    def source_subjects(self) -> dict[str, str]:
        """Return the subject of each source that selects one, by channel."""
        return {entry.partition("=")[0]: entry.partition("/")[2] for entry in self.source if "/" in entry}

    def stream_names(self) -> dict[str, str]:
        return dict(entry.rsplit("=", 1) for entry in self.streams)

    def warnings(self) -> tuple[str, ...]:
        """Return a warning for each setting that is valid but probably does not do what the user intends."""
        texts = [
            f"Entry {quote(name)} of mirror is read as the name of one channel: to name a stream, use the key streams"
            for name in self.mirror
            if "=" in name
        ]
        used = {f"{channel}={stream}" for channel, stream in self.sources().items()}
        texts += (
            f"Entry {quote(entry)} of source is ignored, because a later entry names the same channel: remove one"
            for entry in self.source_without_subjects()
            if entry not in used
        )
        if "refuse_publishes" in self.model_fields_set and not self.source:
            texts.append("Option refuse_publishes has no effect, because no channel has a source")
        return tuple(texts)

    def _check_subjects(self) -> None:
        entries: dict[str, str] = {}
        for entry in self.source:
            channel = entry.partition("=")[0]
            _, slash, subject = entry.partition("/")
            if slash and not _is_subject_filter(subject):
                raise OptionError(
                    f"invalid subject {quote(subject)} in source {quote(entry)}, allowed: one NATS subject without "
                    "spaces or empty tokens; wildcards only as whole tokens, and > only as the last token",
                    option="jetstream.source",
                )
            if (other := entries.setdefault(channel, entry)) != entry and (slash or "/" in other):
                raise OptionError(
                    f"channel {quote(channel)} has the sources {quote(other)} and {quote(entry)}, allowed: one. "
                    "To select several subjects, use a wildcard",
                    option="jetstream.source",
                )

    def _check_streams(self) -> None:
        mirrored = Sublist(self.mirror)
        sources = self.sources()
        channels: set[str] = set()
        owners: dict[str, str] = {}
        for entry in self.streams:
            channel, _, stream = entry.rpartition("=")
            if note := length_note(channel):
                reason = f"the channel name is too long{note}"
            elif not is_channel(channel):
                reason = 'expected a channel without wildcards and a stream, such as "orders=ORDERS"'
            elif not _is_stream(stream):
                reason = f"the name of a stream must be {JETSTREAM_NAME_ALLOWED}"
            elif channel in channels:
                reason = f"channel {quote(channel)} is listed twice"
            elif stream in owners:
                reason = f"channel {quote(owners[stream])} has the same stream, and channels cannot share one"
            elif not (mirrored.entry_of(channel) or channel in sources):
                reason = f"channel {quote(channel)} is not mirrored: add it to mirror"
            else:
                channels.add(channel)
                owners[stream] = channel
                continue
            raise OptionError(f"invalid entry {quote(entry)} in streams: {reason}", option="jetstream.streams")

    @model_validator(mode="after")
    def _validate(self) -> Self:
        for name in self.mirror:
            if not is_pattern(name):
                raise OptionError(
                    f"invalid channel to mirror {quote(name)}, allowed: {PATTERN_ALLOWED}", option="jetstream.mirror"
                )
        for entry in self.source:
            channel, _, stream = entry.partition("/")[0].partition("=")
            if note := length_note(channel, "the channel name") or length_note(stream, "the stream name"):
                raise OptionError(f"invalid source {quote(entry)}{note}", option="jetstream.source")
            if not (is_pattern(channel) and is_literal(channel) and _is_stream(stream)):
                raise OptionError(
                    f'invalid source {quote(entry)}: expected a channel and a stream, such as "orders=ORDERS", '
                    'or with a subject, "orders.new=ORDERS/orders.new"',
                    option="jetstream.source",
                )
            if channel in self.mirror:
                raise OptionError(
                    f"channel {quote(channel)} cannot be mirrored and have a source: "
                    "messages would be copied to and from JetStream in a loop",
                    option="jetstream.source",
                )
        self._check_subjects()
        self._check_streams()
        if self.replicas is not None and not 1 <= self.replicas <= REPLICAS_MAX:
            raise OptionError(
                f"replicas of a stream must be 1 to {REPLICAS_MAX}, got {self.replicas}", option="jetstream.replicas"
            )
        if self.prefix:
            check_subject(self.prefix.removesuffix("."), "mirror prefix", "jetstream.prefix")
        if self.domain:
            check_subject(self.domain, "JetStream domain", "jetstream.domain")
        return self


def _is_subject_filter(subject: str) -> bool:
    tokens = subject.split(".")
    literal = ".".join("x" if token in ("*", ">") else token for token in tokens)
    return subject.isprintable() and ">" not in tokens[:-1] and is_inbox(literal)


def _is_stream(name: str) -> bool:
    return name.isprintable() and is_jetstream_name(name)
