"""Finds the streams of the embedded JetStream that fill a node's volume (O614).

It measures files, because JetStream's API covers only one account and may not respond on a full disk.
"""

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from server.config.units import friendly_bytes, quote
from stan_common.file_checks import is_dir
from store.files.volume import read_volume

from .layout import streams

NAMED_MAX: Final = 3

SHARE_MIN: Final = 0.1
"""The fraction of a volume's used space that all streams together must occupy to be reported."""


class StreamSize(NamedTuple):
    """The size of a stream's message files. Outside the default account, `name` is `ACCOUNT/STREAM`."""

    name: str
    size_bytes: int


def measure_streams(directory: Path, volumes: Iterable[Path]) -> list[StreamSize]:
    """Return the sizes of the streams in `directory`, largest first. Blocks. Raises OSError.

    The list is empty unless they are on one of `volumes`, and together take at least SHARE_MIN of its used space.
    """
    if not is_dir(directory) or directory.stat().st_dev not in {path.stat().st_dev for path in volumes}:
        return []
    volume = read_volume(directory)
    sizes = sorted(map(_measure, streams(directory)), key=lambda stream: -stream.size_bytes)
    is_notable = sum(stream.size_bytes for stream in sizes) >= SHARE_MIN * (volume.total_bytes - volume.free_bytes)
    return sizes if is_notable else []


def _measure(stream: Path) -> StreamSize:
    size = 0
    with suppress(FileNotFoundError), os.scandir(stream / "msgs") as files:  # nats-server deletes files meanwhile
        for file in files:
            with suppress(FileNotFoundError):
                size += file.stat().st_size
    return StreamSize(f"{stream.parents[1].name}/{stream.name}".removeprefix("$G/"), size)


def describe_streams(sizes: Sequence[StreamSize]) -> str:
    """Return a message for operators that names the largest streams and how to shrink them, or "" if there are none."""
    if not sizes:
        return ""
    named = ", ".join(f"{quote(name)} ({friendly_bytes(size)})" for name, size in sizes[:NAMED_MAX])
    if rest := sizes[NAMED_MAX:]:
        named += f" and {len(rest)} more ({friendly_bytes(sum(stream.size_bytes for stream in rest))})"
    return (
        f"JetStream streams occupy the volume: {named}. Purging or deleting a channel does not shrink its stream: lower"
        " a mirrored channel's limits and reload, or use `nats stream purge` on a stream that is not a mirror or has"
        " been a source. Never purge a work queue's stream, which blocks the queue"
    )
