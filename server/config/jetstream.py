"""The options for copying channels to JetStream streams (mirrors) and streams to channels (sources)."""

from typing import Self

from pydantic import Field, field_validator, model_validator

from .channel_limits import PATTERN_ALLOWED, is_literal, is_pattern
from .checks import Frozen, check_subject
from .nats_urls import complete
from .option_error import OptionError
from .option_table import default
from .units import quote

REPLICAS_MAX = 5
"""Maximum number of replicas of a stream, a limit of NATS."""


_INVALID_STREAM_CHARACTERS = set(" .*>/\\")


class JetStreamOptions(Frozen):
    """The options of the `streaming.jetstream` section. Construction raises OptionError if a value is invalid."""

    mirror: tuple[str, ...] = default("jetstream.mirror")
    """Names or patterns of the channels to copy to JetStream streams.

    Patterns do not match channels that are themselves filled from a stream.
    """
    source: tuple[str, ...] = default("jetstream.source")
    """The streams to copy into channels, each written as `channel=STREAM`."""
    url: str = Field(default="", repr=False)
    """URL of the NATS server with JetStream, including any credentials. Empty means this server's NATS server."""
    credentials: str = default("jetstream.credentials")
    """Path of the NATS credentials file for JetStream, or empty to use this server's credentials."""
    prefix: str = default("jetstream.prefix")
    """Prefix that is added to a channel name to form the subject of its mirror stream."""
    replicas: int = default("jetstream.replicas")
    domain: str = default("jetstream.domain")
    """The JetStream domain, or empty for the account's default domain."""

    @field_validator("url", mode="after")
    @classmethod
    def _complete_url(cls, url: str) -> str:
        return complete((url,))[0] if url else ""

    @property
    def is_used(self) -> bool:
        """Whether any channel is configured to be copied to or from a JetStream stream."""
        return bool(self.mirror or self.source)

    def sources(self) -> dict[str, str]:
        """Return a mapping from each channel that is filled from a JetStream stream to the name of that stream."""
        return dict(entry.split("=", 1) for entry in self.source)

    @model_validator(mode="after")
    def _validate(self) -> Self:
        for name in self.mirror:
            if not is_pattern(name):
                raise OptionError(
                    f"invalid channel to mirror {quote(name)}, allowed: {PATTERN_ALLOWED}", option="jetstream.mirror"
                )
        for entry in self.source:
            channel, _, stream = entry.partition("=")
            if (
                not (is_pattern(channel) and is_literal(channel) and stream)
                or not stream.isprintable()
                or set(stream) & _INVALID_STREAM_CHARACTERS
            ):
                raise OptionError(
                    f'invalid source {quote(entry)}: expected a channel and a stream, such as "orders=ORDERS"',
                    option="jetstream.source",
                )
            if channel in self.mirror:
                raise OptionError(
                    f"channel {quote(channel)} cannot be mirrored and have a source: "
                    "messages would be copied to and from JetStream in a loop",
                    option="jetstream.source",
                )
        if not 1 <= self.replicas <= REPLICAS_MAX:
            raise OptionError(
                f"replicas of a stream must be 1 to {REPLICAS_MAX}, got {self.replicas}", option="jetstream.replicas"
            )
        if self.prefix:
            check_subject(self.prefix.removesuffix("."), "mirror prefix", "jetstream.prefix")
        if self.domain:
            check_subject(self.domain, "JetStream domain", "jetstream.domain")
        return self
