"""Adds an operator to the delivery state machine, who pauses and resumes services and reloads the limits."""

from dataclasses import replace

from hypothesis import strategies as st
from hypothesis.stateful import initialize, precondition, rule

from tests.model.attempts import Place
from tests.model.machine import DeliveryMachine, milliseconds
from tests.model.rules import Rules
from tests.model.variants import variants
from tests.model.wishes import Wish, wishes

durable_wishes = wishes.map(lambda wish: replace(wish, durable=wish.durable or "d"))


class PauseMachine(DeliveryMachine):
    """All other operations continue during a pause. It is a separate machine, because a pause makes them do less."""

    @initialize(
        variant=variants,
        is_on_disk=st.booleans(),
        first=st.lists(durable_wishes, min_size=1, max_size=4),
        is_paused=st.booleans(),
    )
    def start(self, variant: Rules, is_on_disk: bool, first: list[Wish], is_paused: bool = False) -> None:
        super().start(variant, is_on_disk, first)
        if is_paused and self._running():
            self.pause_service(0, count=2, ms=10)

    def _running(self) -> list[Place]:
        """Return the services that have a durable and are not paused."""
        places = [*self.model.subscriptions, *self.model.groups.values()]
        return sorted({one.key for one in places if one.durable} - self.model.pauses.paused)

    @precondition(lambda self: self.is_free and self._running())
    @rule(index=st.integers(0, 9), count=st.integers(0, 4), ms=st.integers(0, 1200))
    def pause_service(self, index: int, count: int, ms: int) -> None:
        """Pause a service `ms` milliseconds after it was offered `count` more messages."""
        running = self._running()
        place = running[index % len(running)]
        self._offer(place, count)
        self.move(ms)
        if place in self._running():  # `max_inactivity` may have deleted it
            self.core.set_paused(place, is_paused=True)
            self._take_events()
            self.model.pause(place)
            self._confirm()

    @precondition(lambda self: self.is_free and self.model.pauses.paused)
    @rule(index=st.integers(0, 9), count=st.integers(0, 4), ms=milliseconds)
    def resume_service(self, index: int, count: int, ms: int) -> None:
        """Resume a service `ms` milliseconds after its backlog has grown by `count` messages."""
        paused = sorted(self.model.pauses.paused)
        place = paused[index % len(paused)]
        self._offer(place, count)
        self.move(ms)
        self.model.resume(place)
        self.core.set_paused(place, is_paused=False)
        self._confirm()

    @precondition(lambda self: self.is_free and self.model.pauses.paused and self.model.rules.max_deliveries)
    @rule()
    def allow_another_attempt(self) -> None:
        """Reload the limits with a higher `max_deliveries`, as an operator may do during an outage."""
        limit = self.model.rules.max_deliveries + 1
        self.model.rules = replace(self.model.rules, max_deliveries=limit)
        self.model.attempts.raise_limit(limit)
        self.core.reload(max_deliveries=limit)
        self._compare()

    def _offer(self, place: Place, count: int) -> None:
        if count and self.model.clients:
            self.publish("a", place[0], count, other=0, size=0)

    def _confirm(self) -> None:
        self._compare()
        answer = self._answer("r.pause")
        assert b'"result"' in answer, answer

    def _heal_server(self) -> None:
        super()._heal_server()
        while self.model.pauses.paused:
            self.resume_service(0, count=0, ms=0)
