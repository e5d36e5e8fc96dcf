"""Runs each of the data API's JetStream requests as a task, and turns its errors into refusals."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

from server.errors import RequestError, ServerError
from server.extensions.jetstream.durables.move_back import roll_back
from server.extensions.jetstream.leadership.bridge import Bridge
from server.extensions.jetstream.requests.durable_moves import move_durable, plan_move
from server.extensions.jetstream.requests.finish import hand_over
from server.extensions.jetstream.requests.publisher_moves import PublisherMoves
from server.extensions.jetstream.requests.reports import BridgeReports
from server.extensions.jetstream.requests.verification import Verification
from server.extensions.port import Handlers, Respond
from server.extensions.refusals import CodedRefusal, code_of, refusal_of
from server.protocol import data_requests as requests
from server.protocol.data_api import Request
from server.protocol.migration_requests import HandOverStream, PlanHandover
from server.protocol.publisher_requests import MovePublishers, PlanPublishersMove
from store.errors import CorruptionError
from store.machine.state import Refusal

POLL_S: Final = 4.0
"""Seconds after which a request to move a durable gets an "in progress" reply. `stan-admin` resends after 10 s."""

type _MoveRequest = requests.MoveDurable | requests.PlanDurableMove


@dataclass(slots=True)
class _Job:
    """The work for a request that its caller repeats to poll."""

    outcome: asyncio.Future[object] = field(default_factory=asyncio.Future)
    progress: requests.ComparisonProgress | None = None

    def report(self, done: int, total: int) -> None:
        self.progress = requests.ComparisonProgress(done=done, total=total)


def handlers(bridge: Bridge) -> Handlers:
    port, reports, verification, move_lock = bridge.port, BridgeReports(bridge), Verification(bridge), asyncio.Lock()
    publisher_moves = PublisherMoves(bridge)
    jobs: dict[str, _Job] = {}

    def handle(work: Callable[[Any], Awaitable[object]], request: Request[Any], done: Respond[object]) -> None:
        async def run() -> None:
            try:
                await bridge.runners.complete()
                result = await work(request)
            except (ServerError, CorruptionError) as error:
                result = refusal_of(error) if isinstance(error, RequestError) else Refusal(str(error))
                if isinstance(error, ServerError) and error.cause:
                    result = CodedRefusal(result.text, code_of(result), error.cause)
            except Exception as error:  # noqa: BLE001  a malformed reply from JetStream must not stop the node
                port.shell.report(error)
                result = Refusal(f"unexpected error, see the server log: {error!r}")
            done(result)

        port.shell.start(run, f"Handling {request.verb}", retry_s=None)

    async def poll(work: Callable[..., Awaitable[object]], request: _MoveRequest) -> object:
        """Start `work`, unless an equal request has. Return its outcome, or else its progress if the caller polls."""
        key = request.verb + repr(request.model_dump())  # without the requester
        if (job := jobs.get(key)) is None:
            job = jobs[key] = _Job()
            job.outcome.add_done_callback(lambda _: jobs.pop(key))
            handle(partial(work, report=job.report), request, job.outcome.set_result)
        await asyncio.wait([job.outcome], timeout=POLL_S if request.poll else None)
        return job.outcome.result() if job.outcome.done() else job.progress

    return {
        requests.ReadBridgeStatus: partial(handle, reports.page),
        requests.BeginComparison: partial(handle, verification.begin),
        requests.CompareMessages: partial(handle, verification.step),
        requests.PlanDurableMove: partial(handle, partial(poll, partial(plan_move, bridge))),
        requests.MoveDurable: partial(handle, partial(poll, partial(move_durable, bridge, move_lock))),
        requests.FindConsumerPosition: partial(handle, partial(roll_back, bridge, move_lock)),
        requests.MoveDurableBack: partial(handle, partial(roll_back, bridge, move_lock)),
        PlanPublishersMove: partial(handle, publisher_moves.plan),
        MovePublishers: partial(handle, publisher_moves.move),
        PlanHandover: partial(handle, partial(hand_over, bridge)),
        HandOverStream: partial(handle, partial(hand_over, bridge)),
    }
