"""Chooses the node to export, and lists what the export then lacks (O806). Pure.

A node has every acknowledged entry if it could win an election: the nodes that would not vote for it form no quorum. A
node with a damaged journal has no vote, because it may have lost what it acknowledged.
"""

from collections.abc import Sequence
from typing import NamedTuple

from raft.history import first_lacking
from server.errors import DataError
from server.storage.backup.salvage import RecoveredCopy


class Choice(NamedTuple):
    """The node to export, and the reasons why acknowledged messages may be missing from it."""

    copy: RecoveredCopy
    losses: list[str]
    harmless: list[str]
    """The damage in other directories, if the chosen node is known to have all their acknowledged entries."""


def choose_node(copies: Sequence[RecoveredCopy], unreadable: Sequence[str]) -> Choice:
    """Choose among `copies`. `unreadable` describes the directories that have none. Raises DataError."""
    candidates = [copy for copy in copies if not copy.is_diverged] or list(copies)
    candidates.sort(key=lambda copy: (copy.log_end, not copy.losses), reverse=True)
    members = {member.incarnation: member.node_id for member in candidates[0].members}
    if len(copies) > 1 and not {copy.identity.incarnation for copy in copies} <= members.keys():
        raise DataError(f"the directories must all belong to members of one cluster: {', '.join(members.values())}")

    def lacks_committed(copy: RecoveredCopy, other: RecoveredCopy) -> bool:
        # A leadership that a quorum has followed is committed, even if it has not reached their stores.
        followers = {one.identity.incarnation for one in copies if one.history[-1:] == other.history[-1:]}
        committed = [*other.applied, *(other.history[-1:] if 2 * len(followers) > len(members) else ())]
        return other.applied[-1].index > copy.log_end[1] or first_lacking(copy.history, committed) is not None

    def is_electable(copy: RecoveredCopy) -> bool:
        voters = {
            other.identity.incarnation
            for other in candidates
            if other.is_journal_intact and other.log_end <= copy.log_end and not lacks_committed(copy, other)
        }
        return 2 * len(members.keys() - voters) <= len(members)

    electable = [copy for copy in candidates if is_electable(copy)]
    chosen = min(electable, key=lambda copy: bool(copy.losses), default=candidates[0])
    others = [copy for copy in copies if copy is not chosen]
    losses = [*chosen.losses, *(warning for copy in copies for warning in copy.warnings)]
    losses += (
        f'"{other.source}" has committed entries that the exported node "{chosen.source}" lacks'
        for other in others
        if lacks_committed(chosen, other)
    )
    damage = [*unreadable, *(f'"{other.source}": {loss}' for other in others for loss in other.losses)]
    if electable:
        return Choice(chosen, losses, damage)

    # No node is known to have every acknowledged entry, so damage in any directory may hide a loss.
    given = {copy.identity.incarnation for copy in copies}
    missing = [node_id for incarnation, node_id in members.items() if incarnation not in given]
    if len(missing) > len(unreadable):
        damage.append(f"the nodes {', '.join(missing)} may have newer messages: list their directories too")
    return Choice(chosen, losses + damage, [])
