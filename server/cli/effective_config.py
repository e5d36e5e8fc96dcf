"""Formats the effective configuration for `-t`, as JSON or as tables. The output never contains secrets."""

from collections import Counter
from collections.abc import Iterator, Mapping
from io import StringIO
from pathlib import Path
from typing import Any, Final

from rich.console import Console

from server.admin.terminal.columns import Column, Columns
from server.config.flag_kind import FlagKind
from server.config.models.channel_limits import EffectiveLimits, is_literal
from server.config.models.jetstream import JetStreamOptions
from server.config.models.model import Options
from server.config.ports import ANY_HOST, PORT_RANDOM
from server.config.syntax.nats_tree import lower_keys
from server.config.table.channel_settings import CHANNEL_SETTINGS, ORIGINAL_SETTINGS, ChannelSetting
from server.config.units import format_duration
from server.extensions.jetstream.client.names import candidates
from server.nats import address
from server.nats.embedded.command import join

Document = dict[str, Any]

_SECTIONS: Final = {
    "cluster": "routes",
    "gateway": "gateways",
    "leafnodes": "leafnodes",
    "leaf": "leafnodes",
    "websocket": "websockets",
    "ws": "websockets",
    "mqtt": "mqtt",
}
"""Maps each section of the NATS configuration that opens a port to the label under which its address is shown."""

_LINE_MAX: Final = 10_000
"""Output width in characters. It is large so that names are never wrapped and can be searched for and copied."""


def document(options: Options) -> Document:
    """Return the effective configuration as a JSON object.

    Limits are keyed as in the `store_limits` section of a configuration file, with inherited values filled in.
    """
    cluster, rules = options.cluster, options.limits.rules()
    return {
        "cluster_id": options.cluster_id,
        "store": options.store,
        "dir": str(Path(options.dir).absolute()) if options.dir and options.store != "MEMORY" else None,
        "database": options.sql.data_source().place if options.store == "SQL" else None,
        "cluster": cluster
        and {
            "group": cluster.group or None,
            "node_id": cluster.node_id or None,
            "peers": cluster.peers_of(cluster.node_id),
            "log_path": str(cluster.log_path_of(options.cluster_id, cluster.node_id).absolute()),
        },
        "ft_group": options.ft_group or None,
        "partitioning": options.partitioning,
        "jetstream": {
            **options.jetstream.model_dump(include={"mirror", "streams", "source", "refuse_publishes"}),
            "mirror_targets": list(_mirror_targets(options.jetstream)),
        },
        "nats_servers": [address.parse(url).url for url in options.nats_urls],
        "listens": dict(_listen_addresses(options)),
        "store_limits": {
            "max_channels": options.limits.max_channels,
            **_limits(rules.global_limits),
            "channels": {name: _limits(rules.limits_of_entry(name)) for name in rules.entries()},
        },
    }


def text(config: Document) -> str:
    cluster = config["cluster"] or {}
    limits = config["store_limits"]
    publishes = "refused" if config["jetstream"]["refuse_publishes"] else "accepted, but not copied to the stream"
    rows = {
        "cluster ID": config["cluster_id"],
        "store": config["store"],
        "directory": config["dir"],
        "database": config["database"],
        "cluster group": cluster.get("group"),
        "node ID": cluster and (cluster["node_id"] or "the stored ID, or a random one if none is stored"),
        "peers": ", ".join(cluster.get("peers", ())),
        "cluster log": cluster.get("log_path"),
        "fault tolerance group": config["ft_group"],
        "channels mirrored in JetStream": ", ".join(config["jetstream"]["mirror"]),
        "channels with a stream as source": ", ".join(config["jetstream"]["source"]),
        "publishes to channels with a source": publishes if config["jetstream"]["source"] else "",
        "NATS server": ", ".join(config["nats_servers"]) or "embedded",
        **{f"address for {purpose}": _format_address(url) for purpose, url in config["listens"].items()},
        "max_channels": str(limits["max_channels"] or "unlimited"),
    }
    others_label = "all others" if limits["channels"] else "all"
    others = {} if config["partitioning"] else {others_label: limits}
    channels = others | limits["channels"]
    shown = [
        setting
        for setting in CHANNEL_SETTINGS
        if setting in ORIGINAL_SETTINGS or any(_is_used(setting.key, entry) for entry in channels.values())
    ]
    tables = (
        Columns((Column("setting"), Column("value")), [(name, value) for name, value in rows.items() if value]),
        *_mirror_table(config["jetstream"]["mirror_targets"]),
        Columns(
            (Column("channels"), *(Column(setting.key, is_number=True) for setting in shown)),
            [(channel, *(_cell(setting, entry) for setting in shown)) for channel, entry in channels.items()],
        ),
    )
    output = StringIO()
    for table in tables:
        Console(file=output, width=_LINE_MAX).print(table)
        output.write("\n")
    return output.getvalue()


def _mirror_targets(jetstream: JetStreamOptions) -> Iterator[Document]:
    """Yield the subject and preferred stream name of each mirrored channel or pattern. A pattern has no one stream.

    If channels prefer the same name, the first to be mirrored gets it, so each also has its `stream_if_taken`.
    """
    chosen = jetstream.stream_names()
    sources = jetstream.sources()
    channels = [channel for channel in dict.fromkeys((*jetstream.mirror, *chosen)) if channel not in sources]
    streams = {channel: chosen.get(channel, candidates(channel)[0]) for channel in filter(is_literal, channels)}
    claims = Counter(streams.values())
    for channel in channels:
        stream = streams.get(channel)
        target = {"channel": channel, "subject": jetstream.prefix + channel, "stream": stream}
        if stream and claims[stream] > 1 and channel not in chosen:
            target["stream_if_taken"] = candidates(channel)[-1]
        yield target


def _stream_cell(target: Document) -> str:
    if "stream_if_taken" in target:
        return f"{target['stream']}, or {target['stream_if_taken']} if that is taken"
    return str(target["stream"] or "(named after each channel)")


def _mirror_table(targets: list[Document]) -> Iterator[Columns]:
    """Yield the table of the mirrors, if there are any."""
    if targets:
        rows = [(one["channel"], one["subject"], _stream_cell(one)) for one in targets]
        yield Columns((Column("mirrored channels"), Column("subject"), Column("stream")), rows)


def _limits(limits: EffectiveLimits) -> Document:
    return {setting.key: _as_in_file(setting.kind, getattr(limits, setting.field)) for setting in CHANNEL_SETTINGS}


def _as_in_file(kind: FlagKind, value: Any) -> object:
    match kind:
        case FlagKind.DURATION:
            return format_duration(value)
        case FlagKind.DURATIONS:
            return [format_duration(wait_ns) for wait_ns in value]
        case FlagKind.LIST:
            return list(value)
        case _:
            return value


def _is_used(name: str, limits: Document) -> bool:
    return (bool(limits[name]) and limits[name] != "0s") or _is_dropping(name, limits)


def _is_dropping(name: str, limits: Document) -> bool:
    """Return whether the table column `name` is `dead_letters`, and `limits` sets `max_deliveries` without it."""
    return name == "dead_letters" and bool(limits["max_deliveries"]) and not limits[name]


def _format_address(url: str) -> str:
    host = url.removesuffix(f":{PORT_RANDOM}")
    return url if host == url else f"{host}, any free port"


def _cell(setting: ChannelSetting, limits: Document) -> str:
    if _is_dropping(setting.key, limits):
        return "(dropped)"

    value = limits[setting.key]
    if isinstance(value, list):
        return " ".join(value) or "-"
    if setting.kind is FlagKind.DURATION and value == "0s":
        return "unlimited" if setting.is_maximum else "-"
    if isinstance(value, str):
        return value or "-"
    return setting.text(value)


def _listen_addresses(options: Options) -> Iterator[tuple[str, str]]:
    """Yield the purpose and address of each listening port, including those of NATS. Port -1 means any free port."""
    settings = options.nats_settings
    if not options.nats_urls:
        yield "clients", f"{'tls' if settings.get('tls') else 'nats'}://{join(options.host, options.port)}"
    port = options.https_port or options.http_port
    if port:
        scheme = "https" if options.https_port else "http"
        yield "monitoring", f"{scheme}://{join(options.http_host or options.host, port)}"
    if options.nats_urls:
        return
    for name, section in settings.items():
        where = _address(section) if name in _SECTIONS and isinstance(section, Mapping) else ""
        if where:
            yield _SECTIONS[name], where
    profiler_port = settings.get("prof_port")
    if isinstance(profiler_port, int) and profiler_port:
        yield "profiles", f"http://{join(options.host, profiler_port)}"


def _address(section: Mapping[str, object]) -> str:
    """Return the listen address in a section of the NATS configuration, or an empty string if it has none."""
    settings = lower_keys(section)
    listen, port = settings.get("listen"), settings.get("port")
    if isinstance(listen, str):
        return f"{ANY_HOST}{listen}" if listen.startswith(":") else listen
    number = port if listen is None else listen
    return join(str(settings.get("host") or settings.get("net") or ANY_HOST), number) if isinstance(number, int) else ""
