"""Decides which optional modules a server imports before it is ready, so that it imports none while it runs.

A `lazy import` takes effect when its name is first used. By then the process may have no free file descriptor, or
another release may have been installed, and the import would stall the event loop. So the options decide what is
imported at startup, also for a role that comes later, such as that of a leader or of an FT group's active server.
Afterwards, only an operator's request imports anything. It does so in a thread, and can be repeated if it fails.
"""

import asyncio
from collections.abc import Iterable, Iterator
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from typing import Final

from server.config.models.model import Options
from server.runtime.background import start_in_thread

MONITORING: Final = (
    "server.monitoring.service",
    "server.monitoring.status.watch",
    "server.node.reload.certificate_inventory",
)

_PARTS_OF_LMDB: Final = ("lmdb.verify", "lmdb._envid")
"""Modules that are otherwise imported when a store is verified or opened. Another version of lmdb may lack them."""


def for_startup(options: Options) -> Iterator[str]:
    """Yield the optional modules that a server with these options uses. A reload cannot change these options."""
    yield from filter(find_spec, _PARTS_OF_LMDB)
    if options.http_port or options.https_port:
        yield from MONITORING
    if options.allow_data_requests:
        yield from for_data_requests(options)
    if options.encryption.key:
        yield from ("cryptography.exceptions", "cryptography.hazmat.primitives.ciphers.aead")
    if options.jetstream.is_used:
        yield "server.extensions.jetstream.leadership.bridge"
    if options.partitioning:
        yield from ("server.cluster.partitioning.exchange", "server.extensions.owners.lost_subscriptions")
    if options.cluster_group:
        yield from (f"server.extensions.{name}.service" for name in ("moves", "outbox", "owners"))
    if options.ft_group:
        yield from _for_standby(options)


def _for_standby(options: Options) -> Iterator[str]:
    """Yield the modules that open the store, which a standby does only when it becomes active."""
    if options.store == "SQL":
        yield from ("server.storage.database", f"store.sql.{options.sql.driver}")
    else:
        yield "server.node.startup.takeover"  # the active server may be the original
    if options.file.slice_archive_script:
        yield from ("server.storage.archive.setup", "store.lmdb.writing.archiver")
    if options.file.truncate_bad_eof:
        yield from ("store.lmdb.repair.store_repair", "raft.journal.journal_repair")
        yield "server.storage.damage.stranded_entries"


def for_data_requests(options: Options) -> Iterator[str]:
    """Yield the modules that handle the requests of `stan-admin`."""
    yield "server.extensions.data_api.service"
    if options.jetstream.is_used:
        yield from (
            "server.extensions.jetstream.requests.commands",
            "server.extensions.jetstream.requests.consumer_reports",
        )
    if options.cluster_group:
        yield from ("server.extensions.moves.commands", "server.extensions.owners.commands")


def import_all(modules: Iterable[str]) -> None:
    for name in modules:
        import_module(name)


async def import_in_thread(modules: Iterable[str]) -> None:
    """Import the modules for an operator's request. Raises OSError or ImportError."""
    await asyncio.wrap_future(start_in_thread(partial(import_all, modules)))
