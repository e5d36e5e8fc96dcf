"""Adapts a production configuration file to a test's server, which must share nothing with other servers. Pure.

`stan.testing.Server` cannot do this with options: it has no parser for the file, and many keys have no option.
"""

from collections.abc import Mapping
from typing import Final

from .files import FileSettings
from .nats_jetstream import DIRECTORY_NAMES
from .nats_section import without
from .option_table import CLUSTERED_TARGET
from .streaming_section import Settings

DIRECTORY_VARIABLE: Final = "NATS_STREAMING_TEST_DIRECTORY"

_PROCESS: Final = (
    "log_size_limit", "log_files_max", "syslog", "remote_syslog", "pid_file", "ports_file_dir",
    "http_host", "https_port",
)  # fmt: skip
_NATS_NETWORK: Final = ("cluster", "gateway", "leaf", "leafnodes", "client_advertise", "prof_port")
_EXTERNAL_NATS: Final = ("nats_urls", "credentials", "nkey_seed_file", "client_tls.")
_OTHER_NODES: Final = ("cluster.peers", "cluster.secret_file")


def isolate(files: FileSettings, flags: Mapping[str, object], directory: str) -> None:
    """Remove the settings that reach other servers or shared files, and move all data into `directory`.

    `flags` are the command line's settings, by target. They are the test's own choice, and still take precedence.
    """
    streaming = files.streaming
    _remove(files.nats.own, _PROCESS)
    _remove(streaming, _OTHER_NODES)
    files.nats.child = without(files.nats.child, _NATS_NETWORK)
    if streaming.values.get("nats_urls") and "nats_urls" not in flags:
        _remove(streaming, _EXTERNAL_NATS)
    if not streaming.values.get("jetstream.url"):
        _remove(streaming, ("jetstream.replicas", "jetstream.domain"))
    is_clustered = flags.get(CLUSTERED_TARGET, streaming.values.get(CLUSTERED_TARGET))
    if is_clustered and "cluster.peers" not in flags:
        streaming.values["cluster.bootstrap"] = True
    if not str(flags.get("dir")).startswith(directory):
        return  # the test keeps a store of its own, which needs its journal and its streams
    if is_clustered:
        streaming.values["cluster.log_path"] = f"{directory}/raft"
    for section in (files.nats.child, files.nats.child.get("jetstream")):
        if isinstance(section, dict):
            section.update({key: f"{directory}/streams" for key in section if key.lower() in DIRECTORY_NAMES})


def _remove(settings: Settings, prefixes: tuple[str, ...]) -> None:
    for target in list(settings.values):
        if target.startswith(prefixes):
            settings.remove(target)
