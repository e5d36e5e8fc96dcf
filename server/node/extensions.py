"""Chooses the extensions that a leader runs, according to the options."""

from collections.abc import Collection
from functools import partial

from server.extensions.jetstream.mirrors import JetStreamConnection, Mirrors
from server.extensions.moves.protocol import record_of
from server.extensions.moves.service import Moves
from server.extensions.outbox.service import Outboxes
from server.extensions.owners.lost_subscriptions import StandaloneRestore
from server.extensions.owners.service import Owners
from server.extensions.port import BrokerPort, Extension
from server.runtime.loop_timing import IDLE, LoadMeter


def build_extensions(
    port: BrokerPort,
    jetstream: JetStreamConnection | None = None,
    heard_groups: Collection[str] = (),
    meter: LoadMeter = IDLE,
) -> list[Extension]:
    """Return the extensions for one leadership. The data API comes last, because it has requests for the others."""
    extensions: list[Extension] = []
    if jetstream is not None:
        extensions.append(Mirrors(port, jetstream))
    if port.transfer is not None and port.options.cluster_group:
        owners = Owners(port, port.transfer, heard_groups, partial(_epoch_of_move, port))
        extensions += Moves(port, port.transfer), Outboxes(port), owners
    elif port.options.partitioning:
        extensions.append(StandaloneRestore(port))
    if port.options.allow_data_requests:
        from server.node.data_api import build_data_api  # noqa: PLC0415  its models would slow every start

        extensions.append(build_data_api(port, extensions, heard_groups, meter))
    return extensions


def _epoch_of_move(port: BrokerPort, name: str) -> int:
    move = record_of(port.store.state, name, port.options.cluster_group).move
    return 0 if move is None else move.epoch
