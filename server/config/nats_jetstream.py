"""Reads what the operator's NATS settings say about the embedded NATS server's JetStream. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Self

from .model import Options
from .nats_keys import JETSTREAM_KEY_NAMES

_OLD_KEY_NAMES: Final = ("prev_key", "prev_ek", "prev_encryption_key")
_DIRECTORY_NAMES: Final = ("store", "store_dir", "storedir")

_EXTERNAL_TEXT: Final = (
    "Option --encrypt does not cover the streams of an external JetStream: they are stored in plain text unless that"
    " NATS server has a key in its jetstream section"
)


@dataclass(frozen=True, slots=True)
class NatsJetStream:
    """The settings that decide where the embedded JetStream keeps its streams, and with which key."""

    is_enabled: bool = False
    """Whether the embedded NATS server runs JetStream, for mirrors and sources or because its settings say so."""
    store_dir: str = ""
    """The directory that the operator has chosen, or an empty string."""
    key: str = field(default="", repr=False)
    """The operator's own key for JetStream, or an empty string."""
    previous_key: str = field(default="", repr=False)
    has_tpm: bool = False
    """Whether nats-server takes its key from a Trusted Platform Module."""

    @property
    def has_own_key(self) -> bool:
        return bool(self.key) or self.has_tpm

    @classmethod
    def of(cls, options: Options) -> Self:
        if options.nats_urls:
            return cls()
        settings = options.nats_settings
        value = settings.get("jetstream", options.jetstream.is_used and not options.jetstream.url)
        section = {name.lower(): one for name, one in value.items()} if isinstance(value, Mapping) else {}
        switch = section.get("enabled", section.get("enable", value))
        return cls(
            is_enabled=isinstance(switch, Mapping) or switch is True or str(switch).lower() in ("enable", "enabled"),
            store_dir=_value(section, _DIRECTORY_NAMES) or _value(settings, _DIRECTORY_NAMES),
            key=_value(section, JETSTREAM_KEY_NAMES),
            previous_key=_value(section, _OLD_KEY_NAMES),
            has_tpm="tpm" in section,
        )


def warnings(options: Options) -> tuple[str, ...]:
    """Return a warning if messages are encrypted at rest, but are copied to a JetStream on another server."""
    ours, section = options.jetstream, options.nats_settings.get("jetstream")
    domains = [one for name, one in section.items() if name.lower() == "domain"] if isinstance(section, Mapping) else []
    is_external = options.nats_urls or ours.url or ours.domain not in ("", *domains)
    if not (options.encryption.is_on and ours.is_used and is_external):
        return ()
    return (_EXTERNAL_TEXT,)


def _value(section: Mapping[str, object], names: tuple[str, ...]) -> str:
    return next((str(section[name]) for name in names if section.get(name)), "")
