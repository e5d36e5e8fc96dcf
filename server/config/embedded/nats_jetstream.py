"""Reads what the operator's NATS settings say about the embedded NATS server's JetStream. Pure."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final, Self

from server.config.models.model import Options
from server.config.syntax.nats_tree import JETSTREAM_KEY_NAMES, JETSTREAM_OLD_KEY_NAMES, lower_keys

DIRECTORY_NAMES: Final = ("store", "store_dir", "storedir")

_EXTERNAL_TEXT: Final = (
    "Option --encrypt does not cover the streams of an external JetStream: they are stored in plain text unless that"
    " NATS server has a key in its jetstream section"
)

SYNC_ALWAYS: Final = "always"

SYNC_COST: Final = (
    "the embedded JetStream fsyncs each write, which slows its publishers:"
    " see `stan-admin manual jetstream/storage fsync`"
)


@dataclass(frozen=True, slots=True)
class NatsJetStream:
    """The settings that decide where the embedded JetStream keeps its streams, and with which key."""

    is_enabled: bool = False
    """Whether the embedded NATS server runs JetStream, for mirrors and sources or because its settings say so."""
    store_dir: str = ""
    """The directory that the operator has configured for the streams, or an empty string."""
    key: str = field(default="", repr=False)
    """The encryption key in the operator's `jetstream` section, or an empty string."""
    previous_key: str = field(default="", repr=False)
    has_tpm: bool = False
    """Whether nats-server takes its key from a Trusted Platform Module."""
    domain: str = ""
    sync_interval: str = ""
    """The interval between fsyncs in the operator's `jetstream` section, or an empty string."""

    @property
    def has_own_key(self) -> bool:
        return bool(self.key) or self.has_tpm

    @classmethod
    def of(cls, options: Options) -> Self:
        if options.nats_urls:
            return cls()
        settings = options.nats_settings
        value = settings.get("jetstream", options.jetstream.is_used and not options.jetstream.url)
        section = lower_keys(value)
        switch = section.get("enabled", section.get("enable", value))
        return cls(
            is_enabled=isinstance(switch, Mapping) or switch is True or str(switch).lower() in ("enable", "enabled"),
            store_dir=_value(section, DIRECTORY_NAMES) or _value(settings, DIRECTORY_NAMES),
            key=_value(section, JETSTREAM_KEY_NAMES),
            previous_key=_value(section, JETSTREAM_OLD_KEY_NAMES),
            has_tpm="tpm" in section,
            domain=_value(section, ("domain",)),
            sync_interval=next((str(section[name]) for name in ("sync", "sync_interval") if name in section), ""),
        )


def mirrors_to_embedded(options: Options) -> bool:
    """Return whether the mirrors' streams are in the embedded JetStream."""
    ours, nats = options.jetstream, NatsJetStream.of(options)
    return nats.is_enabled and not ours.url and ours.domain in ("", nats.domain)


def has_embedded_streams(options: Options) -> bool:
    """Return whether there is a mirror or source, and its stream is in the embedded JetStream."""
    return options.jetstream.is_used and mirrors_to_embedded(options)


def has_default_sync(options: Options) -> bool:
    """Return whether this server sets `sync_interval: always`, so that streams are as durable as channels (O1600)."""
    if options.cluster is not None:
        is_durable = options.cluster.sync
    else:
        is_durable = options.store == "SQL" or (options.store == "FILE" and options.file.sync)
    return is_durable and has_embedded_streams(options) and not NatsJetStream.of(options).sync_interval


def fsyncs_each_write(options: Options) -> bool:
    """Return whether the streams are in an embedded JetStream with `sync_interval: always`, whoever has set that."""
    is_configured = NatsJetStream.of(options).sync_interval.lower() == SYNC_ALWAYS
    return has_default_sync(options) or (is_configured and has_embedded_streams(options))


@dataclass(frozen=True, slots=True)
class Identity:
    """The embedded NATS server's server name and cluster name. Both are empty if it is not in a NATS cluster."""

    server_name: str = ""
    cluster_name: str = ""

    @classmethod
    def of(cls, options: Options) -> Self | None:
        """Return the server and cluster names, or None for a leaf node that may join its hub's JetStream cluster."""
        settings = lower_keys(options.nats_settings)
        cluster, gateway = lower_keys(settings.get("cluster")), lower_keys(settings.get("gateway"))
        if not any(_value(section, ("listen", "port")) for section in (cluster, gateway)):
            hint = _value(lower_keys(settings.get("jetstream")), ("extension_hint",))
            return None if hint.lower() == "will_extend" else cls()
        return cls(
            _value(settings, ("server_name",)) or default_server_name(options),
            _value(cluster, ("name",)) or _value(gateway, ("name",)) or options.cluster_id,
        )


def default_server_name(options: Options) -> str:
    """Return the default NATS `server_name`: the node ID if a cluster uses the embedded JetStream, otherwise ""."""
    is_needed = options.jetstream.is_used and not options.jetstream.url
    return options.cluster.node_id if is_needed and options.cluster is not None else ""


def warnings(options: Options) -> tuple[str, ...]:
    """Return a warning if messages are encrypted at rest, but are copied to a JetStream on another server."""
    ours = options.jetstream
    is_external = options.nats_urls or ours.url or ours.domain not in ("", NatsJetStream.of(options).domain)
    if not (options.encryption.is_on and ours.is_used and is_external):
        return ()
    return (_EXTERNAL_TEXT,)


def _value(section: Mapping[str, object], names: tuple[str, ...]) -> str:
    return next((str(section[name]) for name in names if section.get(name)), "")
