"""Chooses the extensions that a leader runs, according to the options."""

from server.extensions.data_api.context import DataContext
from server.extensions.data_api.requests import DataRequests
from server.extensions.data_api.verbs import all_verbs
from server.extensions.jetstream.mirrors import Mirrors
from server.extensions.moves.context import MoveContext
from server.extensions.moves.service import Moves
from server.extensions.port import BrokerPort, Extension
from server.node.leader.components import Components


def build_extensions(port: BrokerPort, parts: Components, mirrors: Mirrors | None = None) -> list[Extension]:
    """Return the extensions for one leadership. The data API comes last, because it has requests for the others."""
    options, ports = port.options, parts.ports
    moves = data_api = None
    if mirrors is not None:
        mirrors.attach(port, ports.core, parts.batches, parts.gate.storable)
    if parts.partition is not None and options.cluster_group:
        moving = MoveContext(
            options.cluster_id, options.cluster_group, port.store, ports.core, parts.channels, parts.batches,
            parts.engine, parts.partition, parts.subscriptions, parts.clients, parts.departures, parts.prober,
            parts.requests, parts.shell.outbox, ports.loop, ports.monotonic_ns, parts.finish_iteration, parts.listener,
            ports.connection.barrier, parts.applied.note_messages,
        )  # fmt: skip
        moves = Moves(moving)

    if options.allow_data_requests:
        context = DataContext(
            port.store, ports.core, parts.channels, parts.batches, parts.engine, parts.unapplied, parts.subscriptions,
            parts.departures, parts.clients, parts.sweeper, parts.gate, ports.wall_ns, ports.monotonic_ns, mirrors,
            moves, options.logtime_utc,
        )  # fmt: skip
        data_api = DataRequests(port, options.cluster_id, parts.shell.outbox, all_verbs(context), context)
    return [one for one in (mirrors, moves, data_api) if one is not None]
