"""Handles the request of `stan-admin jetstream progress` on a server without JetStream (O1350).

If the JetStream extension runs, it replaces this handler with one that checks the consumers.
"""

from collections.abc import Iterator

from server.broker.channels import CONSUMER_UNCHECKED
from server.extensions.migration_listing import Item, reply, select, set_problem
from server.extensions.port import BrokerPort, Handlers, Respond
from server.protocol.migration_requests import MigratingDurable, MigrationPage, ReadMigration


def handlers(port: BrokerPort) -> Handlers:
    def steps(request: ReadMigration, done: Respond[MigrationPage]) -> Iterator[None]:
        items: list[Item] = []
        yield from select(port, request, items)
        for item in items:
            if isinstance(item, MigratingDurable) and item.is_moved:
                set_problem(item, port.bridge.consumer_problem(item.id) or CONSUMER_UNCHECKED)
        yield from reply(port, items, done)

    return {ReadMigration: lambda request, done: port.shell.schedule_in_slices(steps(request, done))}
