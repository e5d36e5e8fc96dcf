"""Warns about options that do not apply to the selected store type or to a standalone server. Pure.

The original Go server ignores such options silently (O40, O67). This server warns, because forgetting `--store FILE` or
`--clustered` can lose messages.
"""

from collections.abc import Collection

from server.config.model import Options
from server.config.nats_jetstream import NatsJetStream

from .flag_table import FLAGS


def warnings(targets: Collection[str], options: Options) -> tuple[str, ...]:
    """Return one warning for each reason why some of the given options have no effect.

    `targets` names the settings that were given on the command line or in a configuration file.
    """
    is_clustered = options.cluster is not None
    unused: list[str] = []
    if options.store != "FILE":
        unused.append("file.")
    if options.store != "SQL":
        unused.append("sql.")
    nats = NatsJetStream.of(options)
    holds_streams = options.jetstream.is_used and nats.is_enabled and not nats.store_dir
    if (options.store == "MEMORY" or (options.store == "SQL" and not is_clustered)) and not holds_streams:
        unused.append("dir")
    store = "MEMORY, which loses all data on exit" if options.store == "MEMORY" else options.store
    reasons = (
        (f"with --store {store}", tuple(unused)),
        ("unless --clustered is given", () if is_clustered else ("cluster.",)),
    )
    found = ((reason, _names(targets, prefixes)) for reason, prefixes in reasons)
    return tuple(f"Options without effect {reason}: {' '.join(names)}" for reason, names in found if names)


def _names(targets: Collection[str], prefixes: tuple[str, ...]) -> list[str]:
    """Return the long flag names of the settings in `targets` that begin with one of `prefixes`, in help order."""
    return [f"--{flag.names[-1]}" for flag in FLAGS if flag.target in targets and flag.target.startswith(prefixes)]
