"""Retries requests when the leader hangs or changes, but only where repeating them is safe (O643, O644).

A hung leader keeps its NATS subscriptions, so a request to it gets neither a reply nor a 503 (no responders). Cheap
probes, which any leader answers with its identity, distinguish a slow leader from a lost one:

- A request is sent only after a leader has answered a probe.
- Probes continue while the request is pending. The attempt is abandoned as soon as another leader answers one.
- A request that certainly had no effect is always repeated. Any other is repeated only if its `Effect` allows it.
"""

import asyncio
from collections.abc import Awaitable, Callable
from enum import Enum, auto
from typing import Any, Final

from server.errors import NatsUnavailableError, ServerError
from server.nats.link import NoRespondersError

REQUEST_TIMEOUT_S: Final = 30.0
"""Total timeout of a request in seconds, including all its attempts."""

ATTEMPT_TIMEOUT_S: Final = 10.0
"""Seconds after which a repeatable request is resent to the same leader, since NATS may have dropped it."""

NO_RESPONDERS_TIMEOUT_S: Final = 3.0
"""Seconds for which NATS may report "no responders" before the cluster ID or URL is presumed to be wrong.

A cluster without a leader causes the same reply, so this is long enough for two elections.
"""

RETRY_INTERVAL_S: Final = 0.2
"""The pause between two probes, and before a request is repeated."""


class Effect(Enum):
    """Whether a request only reads, is an idempotent change, or is a change that must not be applied twice."""

    READ = auto()
    IDEMPOTENT = auto()
    ONCE = auto()


class NoLeaderError(ServerError):
    """No leader handled the request, so nothing was changed."""


class UnknownOutcomeError(ServerError):
    """A change request got no conclusive reply, so it may or may not have been applied."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"outcome unknown, the change may have been made: {reason}")


class AttemptFailedError(ServerError):
    """One attempt was neither confirmed nor refused. If `is_uncertain` is set, it may have taken effect."""

    def __init__(self, reason: str, *, is_uncertain: bool) -> None:
        super().__init__(reason)
        self.is_uncertain = is_uncertain


class LeaderRetries[Leader]:
    """Sends requests to whichever leader answers `probe`, and retries them across leader changes.

    `probe` returns a value that differs from one leadership to the next. `no_leader_error` is the error message for the
    case that no leader answers. `diagnose` runs beside the probes if the very first one is not answered promptly, and
    raises ServerError if it finds that waiting is pointless.
    """

    def __init__(
        self,
        probe: Callable[[], Awaitable[Leader]],
        no_leader_error: str,
        diagnose: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._probe = probe
        self._no_leader_error = no_leader_error
        self._diagnose = diagnose
        self._was_found = False

    def expect_leader(self) -> None:
        """Take "no responders" for an election from now on, because the cluster is known to exist."""
        self._was_found = True

    async def leader(self, *, other_than: Leader | None = None) -> Leader:
        """Wait until a leader other than `other_than` responds, and return its identity. Raises NoLeaderError."""
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                return await self._find(lambda leader: other_than is None or leader != other_than)
        except TimeoutError as error:
            raise NoLeaderError(self._no_leader_error) from error

    async def request[Reply](
        self,
        send: Callable[[Leader], Awaitable[Reply]],
        effect: Effect,
        check: Callable[[Leader], Awaitable[None]] | None = None,
    ) -> Reply:
        """Call `send` until it succeeds, as far as `effect` allows retries, and return its result.

        `send` raises AttemptFailedError for an inconclusive reply, and ServerError for a refusal. This method raises
        NoLeaderError, UnknownOutcomeError, or the refusal. `check` runs before each attempt, and raises ServerError if
        the request must not be sent to that leader.
        """
        reason, is_uncertain, is_open = self._no_leader_error, False, False
        try:
            async with asyncio.timeout(REQUEST_TIMEOUT_S):
                while True:
                    leader = await self._find(lambda _leader: True)
                    if check is not None:
                        await check(leader)
                    try:
                        is_open = True
                        return await self._attempt(send, leader, None if effect is Effect.ONCE else ATTEMPT_TIMEOUT_S)
                    except AttemptFailedError as error:
                        reason, is_open = str(error), False
                        is_uncertain |= error.is_uncertain and effect is not Effect.READ
                    if is_uncertain and effect is Effect.ONCE:
                        break
                    await asyncio.sleep(RETRY_INTERVAL_S)
        except TimeoutError:
            if is_open:
                reason = f"no reply within {REQUEST_TIMEOUT_S:.0f} s"
                is_uncertain |= effect is not Effect.READ
        except ServerError as error:
            if is_uncertain:  # the refusal may be due to the first attempt's success
                raise UnknownOutcomeError(f"{reason}, and the repeated request was refused: {error}") from error
            raise
        raise UnknownOutcomeError(reason) if is_uncertain else NoLeaderError(reason)

    async def _attempt[Reply](
        self, send: Callable[[Leader], Awaitable[Reply]], leader: Leader, timeout_s: float | None
    ) -> Reply:
        """Send the request once. Raises AttemptFailedError when a reply can no longer be expected."""

        async def watch() -> None:
            await asyncio.sleep(RETRY_INTERVAL_S)
            await self._find(lambda other: other != leader)

        sending, watching = asyncio.ensure_future(send(leader)), asyncio.ensure_future(watch())
        try:
            await asyncio.wait((sending, watching), timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
            if not sending.done():
                reason = "the leader changed before it replied" if watching.done() else "the leader did not reply"
                raise AttemptFailedError(reason, is_uncertain=True)
            return sending.result()
        except NoRespondersError as error:
            raise AttemptFailedError(self._no_leader_error, is_uncertain=False) from error
        except (TimeoutError, NatsUnavailableError) as error:
            raise AttemptFailedError(str(error) or "the leader did not reply", is_uncertain=True) from error
        finally:
            await _cancel(sending, watching)

    async def _find(self, is_wanted: Callable[[Leader], bool]) -> Leader:
        """Probe until a leader that `is_wanted` answers, and return it. Late answers count, as a leader may be busy."""
        loop = asyncio.get_running_loop()
        probes: list[asyncio.Future[Leader]] = []
        give_up_s = loop.time() + NO_RESPONDERS_TIMEOUT_S
        pause: asyncio.Future[Any] = asyncio.ensure_future(asyncio.sleep(0))
        diagnosis = asyncio.ensure_future(self._diagnose_later())
        try:
            while True:
                await asyncio.wait((pause, *probes), return_when=asyncio.FIRST_COMPLETED)
                if diagnosis.done() and not self._was_found:
                    diagnosis.result()
                for probe in [probe for probe in probes if probe.done()]:
                    probes.remove(probe)
                    try:
                        leader = probe.result()
                    except (TimeoutError, NatsUnavailableError) as error:
                        # An unanswered probe may have reached a leader that hangs, so only 503s end the search early.
                        has_no_responders = isinstance(error, NoRespondersError) and not probes and not self._was_found
                        if has_no_responders and loop.time() >= give_up_s:
                            raise NoLeaderError(self._no_leader_error) from error
                        continue
                    self._was_found = True
                    if is_wanted(leader):
                        return leader
                if pause.done():
                    probes.append(asyncio.ensure_future(self._probe()))
                    pause = asyncio.ensure_future(asyncio.sleep(RETRY_INTERVAL_S))
        finally:
            await _cancel(pause, diagnosis, *probes)

    async def _diagnose_later(self) -> None:
        await asyncio.sleep(RETRY_INTERVAL_S)
        if self._diagnose is not None and not self._was_found:
            await self._diagnose()


async def _cancel(*tasks: asyncio.Future[Any]) -> None:
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
