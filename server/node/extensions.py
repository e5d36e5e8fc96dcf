"""Chooses the extensions that a leader runs, according to the options."""

from server.extensions.jetstream.mirrors import Mirrors
from server.extensions.moves.context import MoveContext
from server.extensions.moves.service import Moves
from server.extensions.port import BrokerPort, Extension
from server.node.leader.components import Components


def build_extensions(port: BrokerPort, parts: Components, mirrors: Mirrors | None = None) -> list[Extension]:
    """Return the extensions for one leadership. The data API comes last, because it has requests for the others."""
    options, ports = port.options, parts.ports
    extensions: list[Extension] = []
    if mirrors is not None:
        mirrors.attach(port, ports.core, parts.batches, parts.gate.storable)
        extensions.append(mirrors)
    if parts.partition is not None and options.cluster_group:
        moving = MoveContext(
            options.cluster_id, options.cluster_group, port.store, ports.core, parts.channels, parts.batches,
            parts.engine, parts.partition, parts.subscriptions, parts.clients, parts.departures, parts.prober,
            parts.requests, parts.shell.outbox, ports.loop, ports.monotonic_ns, parts.finish_iteration, parts.listener,
            ports.connection.barrier, parts.applied.note_messages,
        )  # fmt: skip
        extensions.append(Moves(moving))
    if options.allow_data_requests:
        from server.extensions.data_api.service import DataApi  # noqa: PLC0415  its models would slow every start

        extensions.append(DataApi(port, extensions))
    return extensions
