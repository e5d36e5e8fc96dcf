"""Builds the data API, with the requests of the extensions that a leader runs."""

from collections.abc import Collection, Iterable

from server.extensions.data_api.service import DataApi
from server.extensions.jetstream import commands as jetstream
from server.extensions.jetstream.mirrors import Mirrors
from server.extensions.moves import commands as moves
from server.extensions.moves.service import Moves
from server.extensions.owners import commands as owners
from server.extensions.owners.service import Owners
from server.extensions.port import BrokerPort, Extension, Handlers
from server.runtime.loop_timing import LoadMeter


def build_data_api(port: BrokerPort, others: Iterable[Extension], groups: Collection[str], meter: LoadMeter) -> DataApi:
    handlers: Handlers = {}
    for extension in others:
        match extension:
            case Mirrors():
                handlers |= jetstream.handlers(extension)
            case Moves():
                handlers |= moves.handlers(extension)
            case Owners():
                handlers |= owners.handlers(extension)
    return DataApi(port, handlers, groups, meter)
