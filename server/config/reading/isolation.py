"""Adapts a production configuration file to a test's server, which must share nothing with other servers.

`stan.testing.Server` cannot do this with options: it has no parser for the file, and many keys have no option.
A file may also have been written for the test, so its local connections and its own PID and ports files are kept.
"""

import os
import re
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Final

from server.config.embedded.nats_jetstream import DIRECTORY_NAMES
from server.config.reading.files import FileSettings
from server.config.reading.streaming_section import Settings
from server.config.syntax.nats_tree import without
from server.config.targets import CLUSTERED_TARGET
from server.config.units import quote
from server.errors import OptionError
from stan_common.file_checks import exists

DIRECTORY_VARIABLE: Final = "NATS_STREAMING_TEST_DIRECTORY"

_PROCESS: Final = ("log_size_limit", "log_files_max", "syslog", "remote_syslog", "http_host", "https_port")
_NATS_NETWORK: Final = ("cluster", "gateway", "leaf", "leafnodes")
_EXTERNAL_NATS: Final = ("nats_urls", "credentials", "nkey_seed_file", "client_tls.")
_EXTERNAL_JETSTREAM: Final = ("jetstream.url", "jetstream.credentials", "jetstream.replicas", "jetstream.domain")
_ARCHIVE_SCRIPT: Final = "file.slice_archive_script"
_RESOLVER_NAMES: Final = ("resolver", "account_resolver", "accounts_resolver")
_RESOLVER_URL: Final = re.compile(r"""url\s*\(?\s*["']?(?P<server>https?://[^/"')]*)""", re.IGNORECASE)
_OTHER_NODES: Final = ("cluster.peers", "cluster.secret_file")

_ADDRESS_KEYS: Final = ("listen", "host", "net", "routes", "url", "urls", "advertise", "cluster_advertise")
_LOCAL_ADDRESS: Final = re.compile(r"(.*://)?(.*@)?(localhost|127\.0\.0\.1|0\.0\.0\.0|\[?::1?\]?)?(:-?\d+)?/?")


def isolate(files: FileSettings, flags: Mapping[str, object], directory: str) -> None:
    """Remove the settings that reach other servers or shared files, and move all data into `directory`.

    `flags` are the command line's settings, by target. They are the test's own choice, and still take precedence.
    """
    streaming = files.streaming
    _remove(files.nats.own, _PROCESS)
    _remove(streaming, _OTHER_NODES)
    _remove_shared_paths(files.nats.own, directory)
    files.nats.child = without(files.nats.child, ("client_advertise", "prof_port"))
    if not all(_is_local(key, value) for key, value in files.nats.child.items() if key.lower() in _NATS_NETWORK):
        files.nats.child = without(files.nats.child, _NATS_NETWORK)
        _note_ignored(files, "routes, gateways and leaf nodes")
    if streaming.values.get("nats_urls") and "nats_urls" not in flags:
        _remove(streaming, _EXTERNAL_NATS)
        _note_ignored(files, "external NATS server")

    # Even an address on this host is production's if the test runs there, or if a tunnel leads there.
    if streaming.values.get("jetstream.url"):
        _note_ignored(files, "external JetStream (jetstream.url)")
    _remove(streaming, _EXTERNAL_JETSTREAM)
    if streaming.values.get(_ARCHIVE_SCRIPT):
        streaming.remove(_ARCHIVE_SCRIPT)
        _note_ignored(files, "archive script")
    _isolate_resolver(files, directory)
    _redirect(files.nats.child.get("ocsp_cache"), "local_store", f"{directory}/ocsp")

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


def _note_ignored(files: FileSettings, what: str) -> None:
    files.warnings.append(f"An isolated test server ignores the file's {what}: to prevent that, pass isolated=False")


def _isolate_resolver(files: FileSettings, directory: str) -> None:
    """Ignore an account server on another host, and copy a resolver's directory, to which nats-server writes."""
    child = files.nats.child
    for name in child.keys() & _RESOLVER_NAMES:
        resolver = child[name]
        url = _RESOLVER_URL.match(resolver) if isinstance(resolver, str) else None
        if url and not _is_local("url", url["server"]):
            child[name] = "MEMORY"
            _note_ignored(files, "account server (resolver)")

        copy = Path(directory, "accounts")
        shared = _redirect(resolver, "dir", str(copy))
        if shared and os.path.isdir(shared) and not exists(copy):  # noqa: PTH112  ignores all errors
            try:
                shutil.copytree(shared, copy)
            except OSError as error:
                raise OptionError(
                    f"cannot copy the resolver's directory {quote(shared)}: {error}", option=name
                ) from error


def _redirect(section: object, name: str, path: str) -> str:
    """Replace the path in the key `name` if a NATS section has it. Return the former path, or an empty string."""
    former = ""
    if isinstance(section, dict):
        for key, value in section.items():
            if key.lower() == name:
                former = str(value)
                section[key] = path
    return former


def _is_local(key: str, value: object) -> bool:
    """Return whether a NATS setting names no host other than localhost."""
    if isinstance(value, Mapping):
        return all(_is_local(name, inner) for name, inner in value.items())
    if isinstance(value, list | tuple):
        return all(_is_local(key, inner) for inner in value)
    if isinstance(value, str) and key.lower() in _ADDRESS_KEYS:
        return _LOCAL_ADDRESS.fullmatch(value.lower()) is not None
    return True


def _remove_shared_paths(settings: Settings, directory: str) -> None:
    """Remove the PID and ports files, unless they can be written below the working or the temporary directory."""
    roots = (Path.cwd(), Path(directory).resolve().parent)
    for target in ("pid_file", "ports_file_dir"):
        if target not in settings.values:
            continue
        path = Path(str(settings.values[target])).resolve()
        parent = path.parent if target == "pid_file" else path
        if not (os.access(parent, os.W_OK) and any(parent.is_relative_to(root) for root in roots)):
            settings.remove(target)


def _remove(settings: Settings, prefixes: tuple[str, ...]) -> None:
    for target in list(settings.values):
        if target.startswith(prefixes):
            settings.remove(target)
