"""Runs the handlers of the data API's requests that inspect mirrors and sources, each request as a task."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Protocol

from server.errors import RequestError
from server.extensions.jetstream.api import JetStream, JetStreamError
from server.extensions.jetstream.mirror import Mirror
from server.extensions.jetstream.reports import Reports
from server.extensions.jetstream.status import MirrorOrSource
from server.extensions.jetstream.verification import Verification
from server.extensions.port import BrokerPort, Handlers, Respond
from server.protocol.data_api import Request
from server.protocol.data_requests import BeginComparison, CompareMessages, ReadCopies, ReadJetStream
from store.errors import CorruptionError
from store.machine.state import Channel, Refusal


class _Mirrors(Protocol):
    async def complete(self) -> None: ...
    def mirrors_and_sources(self) -> Sequence[MirrorOrSource]: ...
    def mirror_of(self, channel: Channel) -> Mirror: ...


def handlers(port: BrokerPort, jetstream: JetStream, mirrors: _Mirrors) -> Handlers:
    reports = Reports(port, jetstream.link, mirrors.mirrors_and_sources)
    verification = Verification(port, jetstream, mirrors.mirror_of)

    def handle(work: Callable[[Any], Awaitable[object]], request: Request[Any], done: Respond[object]) -> None:
        async def run() -> None:
            try:
                await mirrors.complete()
                result = await work(request)
            except RequestError as error:
                result = Refusal(error.wire_text)
            except (JetStreamError, CorruptionError) as error:
                result = Refusal(str(error))
            except Exception as error:  # noqa: BLE001  a malformed reply from JetStream must not stop the node
                port.shell.report(error)
                result = Refusal(f"unexpected error, see the server log: {error!r}")
            done(result)

        port.shell.start(run, f"Handling {request.verb}", retry_s=None)

    return {
        ReadJetStream: partial(handle, reports.everything),
        ReadCopies: partial(handle, reports.page),
        BeginComparison: partial(handle, verification.begin),
        CompareMessages: partial(handle, verification.step),
    }
