"""Runs each of the data API's JetStream requests as a task, and turns its errors into refusals."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from server.errors import RequestError, ServerError
from server.extensions.jetstream.durable_moves import DurableMove
from server.extensions.jetstream.mirrors import Mirrors
from server.extensions.jetstream.reports import BridgeReports
from server.extensions.jetstream.verification import Verification
from server.extensions.port import Handlers, Respond
from server.protocol import data_requests as requests
from server.protocol.data_api import Request
from store.errors import CorruptionError
from store.machine.state import Refusal

POLL_S: Final = 4.0
"""Seconds after which a request to move a durable gets an "in progress" reply. `stan-admin` resends after 10 s."""


def handlers(mirrors: Mirrors) -> Handlers:
    port, reports, verification, move_lock = mirrors.port, BridgeReports(mirrors), Verification(mirrors), asyncio.Lock()
    moves: dict[str, asyncio.Future[object]] = {}

    def handle(work: Callable[[Any], Awaitable[object]], request: Request[Any], done: Respond[object]) -> None:
        async def run() -> None:
            try:
                await mirrors.complete()
                result = await work(request)
            except (ServerError, CorruptionError) as error:
                result = Refusal(error.wire_text if isinstance(error, RequestError) else str(error))
            except Exception as error:  # noqa: BLE001  a malformed reply from JetStream must not stop the node
                port.shell.report(error)
                result = Refusal(f"unexpected error, see the server log: {error!r}")
            done(result)

        port.shell.start(run, f"Handling {request.verb}", retry_s=None)

    async def move(request: requests.MoveDurable) -> object:
        async with move_lock:
            return await DurableMove(mirrors, request).run(keep=request.keep)

    async def join_move(request: requests.MoveDurable) -> object:
        """Start replacing a durable, unless an equal request has. Return the result, or None if a poll times out."""
        key = request.model_dump_json()  # without the requester
        if (outcome := moves.get(key)) is None:
            outcome = moves[key] = asyncio.Future()
            handle(move, request, lambda result: moves.pop(key).set_result(result))
        await asyncio.wait([outcome], timeout=POLL_S if request.poll else None)
        return outcome.result() if outcome.done() else None

    return {
        requests.ReadJetStream: partial(handle, reports.everything),
        requests.ReadBridgeStatus: partial(handle, reports.page),
        requests.BeginComparison: partial(handle, verification.begin),
        requests.CompareMessages: partial(handle, verification.step),
        requests.PlanDurableMove: partial(handle, lambda request: DurableMove(mirrors, request).preview()),
        requests.MoveDurable: partial(handle, join_move),
    }
