"""Observes two servers that start on the same data, and lists the differences between their views."""

import itertools
import shutil

from tests.support.original.rounds.clients import Clients, Memory
from tests.support.original.rounds.probe import DELIVERIES, Probe, View
from tests.support.original.rounds.site import Site


async def observe(
    site: Site, names: str, memory: Memory, *, is_original: bool, is_after_snapshot: bool = False
) -> tuple[View, Clients]:
    """Start these nodes for the clients in `memory`. Return the view, and the clients for further use."""
    clients = await Clients.attach(site.nats.url, memory)
    try:
        site.start(names, is_original=is_original)
        probe = Probe(await site.leader(), clients, site.setup, is_after_snapshot=is_after_snapshot)
        return await probe.run(), clients
    except BaseException:
        await clients.nats.close()
        raise


async def restart_of_original(reference: Site, names: str, memory: Memory, *, is_corrected: bool = True) -> View:
    """Return the view of the original when it restarts on a copy of its directories.

    A restarting cluster node resolves start positions such as "new only" again, against the messages that its store
    has by then, and so skips messages. The corrected reference has an empty store, which the original refills from its
    log in the right order. It cannot do that after a snapshot, so subscriptions then start at the first message.
    """
    if is_corrected and reference.setup.is_clustered and not reference.has_snapshot:
        for channel in [path for name in names for path in reference.homes[name].glob("store/*") if path.is_dir()]:
            shutil.rmtree(channel)
    with reference:
        view, clients = await observe(
            reference, names, memory, is_original=True, is_after_snapshot=reference.has_snapshot
        )
        await clients.nats.close()
    return view


def differences(reference: View, actual: View, *, marking: View | None = None) -> list[str]:
    """Describe each observation that differs.

    `marking` is the view that belongs to this server, if any. It may mark a delivery as redelivered that the other view
    has as new, because this server marks all that may have been delivered (B366): after a crash or a restore, and after
    the import of a cluster, whose log lacks the last second of deliveries.
    """
    plain = reference if marking is actual else actual

    def agree(name: str) -> bool:
        if marking is not None and DELIVERIES in name and name in plain and name in marking:
            pairs = itertools.zip_longest(plain[name], marking[name])
            return all(marked in (one, f"{one}r") for one, marked in pairs)
        return reference.get(name) == actual.get(name)

    return [
        f"{name}: expected {reference.get(name, 'nothing')}, found {actual.get(name, 'nothing')}"
        for name in reference | actual
        if not agree(name)
    ]
