"""Decides what a cluster group claims about a channel, and what follows from the claims of others (O780-O783). Pure.

A *claim* names the channel's owner and ownership epoch as one cluster group knows them, and the copy that it holds.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass

from server.config.units import quote
from server.errors import RequestError
from server.extensions.owners.owners_pb2 import Claim
from store.entries.operations import RecordOwner
from store.machine.owners import assigned_epoch
from store.machine.state import State


@dataclass(frozen=True, slots=True)
class OwnershipClaims:
    """Makes and evaluates claims for the cluster group `group`, from its live replicated state."""

    state: State
    group: str
    epoch_of_move: Callable[[str], int]
    """Returns the epoch that the unfinished move of a channel to this group would give it."""

    def claim(self, name: str, *, is_owned: bool) -> Claim:
        """Return this cluster group's claim about a channel. `is_owned` says whether it serves the channel."""
        state = self.state
        holding = Claim.NOTHING
        if is_owned:
            holding = Claim.RESTORED if state.is_restored else Claim.SERVED
        elif name in state.stale:
            holding = Claim.STALE
        elif name in state.homes and name in state.channels and name not in state.arriving:
            holding = Claim.RELEASED
        home = state.homes.get(name) or (self.group if is_owned or name in state.homes else "")
        return Claim(channel=name, home=home, epoch=state.epoch_of(name), holding=holding)

    def correction(self, claim: Claim, *, is_owned: bool) -> RecordOwner | None:
        """Return the operation by which this group accepts another's claim, or None if the claim changes nothing."""
        state, name = self.state, claim.channel
        epoch, is_named = state.epoch_of(name), claim.home == self.group
        is_concerned = is_owned or is_named or name in state.homes or name in state.arriving
        if not is_concerned or not claim.epoch or not claim.home or claim.epoch < epoch:
            return None
        if name in state.arriving:
            is_outranked = not is_named and claim.epoch >= assigned_epoch(self.epoch_of_move(name))
            return RecordOwner(name, claim.home, claim.epoch, self.group, ends_move=True) if is_outranked else None
        if claim.epoch == epoch:
            # All moves before 0.4.0 have epoch 1, so only an owner's claim about itself can contradict a record.
            loses_tie = is_owned and (state.is_restored or claim.home < self.group)
            if is_named or claim.holding != Claim.SERVED or not (loses_tie or state.homes[name] == ""):
                return None
        elif is_named and claim.holding == Claim.RELEASED:
            return None  # the donor still has everything, and repeats its offer
        return RecordOwner(name, "" if is_named else claim.home, claim.epoch, self.group)

    def may_discard(self, claim: Claim) -> bool:
        """Return whether the claim shows that the owner has received everything that this group's stale copy has."""
        state, name = self.state, claim.channel
        is_current = (claim.home, claim.epoch) == (state.homes.get(name), state.epoch_of(name))
        return state.stale.get(name) is False and claim.holding == Claim.SERVED and is_current

    def assignment(self, name: str, claims: Mapping[str, Claim]) -> RecordOwner:
        """Return the operation that assigns a channel to this group, given the claim of each running group.

        Raises RequestError if the channel has an owner or is being moved, or if another group has a complete copy.
        """

        def refusal(text: str) -> RequestError:
            return RequestError(f"channel {quote(name)} {text}", field="channel", value=name)

        highest = max(claim.epoch for claim in claims.values())
        for group, claim in claims.items():
            if claim.holding in (Claim.SERVED, Claim.RESTORED):
                raise refusal(f"already belongs to group {quote(group)}: if it exists, use `stan-admin channels move`")
            if claim.holding == Claim.RELEASED and claim.epoch == highest:
                if claim.home in claims:
                    raise refusal(f"is being moved from group {quote(group)} to group {quote(claim.home)}")
                if group != self.group:
                    raise refusal(f"is still complete in group {quote(group)}: assign it to that group")
        if (donor := self.state.arriving.get(name)) is not None:
            if donor in claims:
                raise refusal(f"is being moved here from group {quote(donor)}: try again when that move has ended")
            highest = max(highest, self.epoch_of_move(name))
        return RecordOwner(name, self.group, assigned_epoch(highest), self.group, ends_move=donor is not None)
