"""The reference model's rules for a service that an operator has paused (B500 to B503).

Nothing is sent to it and none of its messages becomes a dead letter, whatever happens to its clients or the server.

The rules that a pause only modifies are with the others: `attempts` excuses the deliveries before the resume,
`requests` refuses `term`, `retention` keeps an inactive channel, and `reference` requires that a resume sends the
overdue messages at once, and before new ones.
"""

from dataclasses import dataclass, field

from tests.model.attempts import Place
from tests.model.rules import DisagreementError


def service_name(place: Place) -> str:
    """Return the name by which an operator refers to a durable or a durable queue group."""
    _, durable, group = place
    return f"{durable}:{group}" if group else durable


@dataclass
class Pauses:
    """The pauses of all channels. A pause belongs to a name, so it covers present and future durables."""

    paused: set[Place] = field(default_factory=set)
    resumed_ns: dict[Place, int] = field(default_factory=dict)
    """When each service was last resumed."""

    def has_any(self, channel: str) -> bool:
        return any(name == channel for name, _, _ in self.paused)

    def resume(self, place: Place, now_ns: int) -> None:
        self.paused.remove(place)
        self.resumed_ns[place] = now_ns

    def check_delivery(self, place: Place, shown: str) -> None:
        if place in self.paused:
            raise DisagreementError(f"B500 {shown}: the service is paused")

    def check_dead_letter(self, place: Place, seq: int) -> None:
        if place in self.paused:
            raise DisagreementError(f"B500 {place} gave {seq} up while it was paused")
