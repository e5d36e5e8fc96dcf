"""Injectable defects. Each disables one rule, to show that the checks detect the violation.

A defect replaces methods of production classes for one run, so production code needs no switches.
"""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from typing import Final

from raft.consensus.election import Ballot, Stickiness
from raft.consensus.replica import Replica
from raft.consensus.sender import LogSender, MemberProgress
from raft.engine.consensus import OWN_JOURNAL, Consensus, PeerNode
from raft.journal.log import BASE_COMMAND, Log
from raft.membership import Configuration, Configurations, Member
from raft.messages import AppendEntries, AppendResponse, Message, SnapshotOffer, TermNotice
from raft.node import driver
from raft.peers.drops import DropReason
from raft.peers.frame import Header
from raft.peers.peers import Peers
from raft.peers.session import LinkSession
from server.broker.delivery.clients.probes import Probes
from server.broker.delivery.dead_letter_channels import DeadLetterChannels
from server.broker.delivery.redelivery.dead_lettering import DeadLettering
from server.broker.delivery.redelivery.promises import Promises
from server.broker.ingest import parser
from server.broker.ingest.parser import IngestParser
from server.broker.requests.partition import Partition
from server.extensions.moves.cut import Incoming, Outgoing
from server.extensions.moves.donor import Donor
from server.extensions.moves.moves_pb2 import Envelope
from server.extensions.moves.protocol import MoveEvent
from server.extensions.outbox.outbox_pb2 import Position
from server.extensions.outbox.receiver import OutboxReceiver
from server.nats import subscriptions
from server.nats.lines import sub_line
from store.machine import subscribers
from store.machine.state import Subscription

from .disk import JournalImage
from .group import Group
from .host import Host
from .invariants import sender as sender_invariants

Replacement = tuple[object, str, object]
"""A patch: the owner of an attribute, its name, and its new value."""


@dataclass(frozen=True, slots=True)
class Defect:
    """A disabled rule, with either the checks that detect it or the reason why it is harmless."""

    text: str
    replacements: Callable[[], list[Replacement]]
    scenario: str = ""
    """The name of the scenario that detects the defect."""
    rules: tuple[str, ...] = ()
    """The rules that the violation may name."""
    harmless: str = ""
    """Why the other rules compensate for the defect."""


def _truncate_literally(log: Log, position: int) -> None:
    tail = log[position:]
    del log[position:]
    if tail:
        told = log._truncated_index
        log._truncated(tail)
        log._truncated_index = told  # or the replica would notice


def _count_undurable(consensus: Consensus, node: PeerNode, index: int, now_s: float) -> None:
    _set_match(consensus, node, consensus._log[-1].index if node is OWN_JOURNAL and index else index, now_s)


def _ignore_term_of_answers(replica: Replica, member: Member, message: AppendResponse) -> None:
    _append_response(replica, member, replace(message, term=replica.consensus.term))


def _count_every_vote(ballot: Ballot, voter: Member, term: int, configuration: Configuration | None) -> bool:
    if term != ballot.term or configuration is None or voter not in configuration.members:
        return False
    ballot.voters.add(voter)
    return True


def _count_strangers(ballot: Ballot, voter: Member, term: int, _configuration: Configuration | None) -> bool:
    if term != ballot.term or voter in ballot.voters:
        return False
    ballot.voters.add(voter)
    return True


def _lower_next_index(sender: LogSender, member: Member, answer: AppendResponse) -> MemberProgress | None:
    progress = _answered(sender, member, answer)
    if progress is not None and answer.is_success and answer.next_index - 1 <= sender._log[-1][1]:
        progress.next_index = answer.next_index
    return progress


def _install_over_all(replica: Replica, index: int, term: int, configuration: Configuration | None) -> None:
    replica._log.reset(index, term, term)
    replica._configurations.truncated(0)
    _installed(replica, index, term, configuration)


def _commit_on_offer(replica: Replica, member: Member, message: SnapshotOffer) -> None:
    if message.term >= replica.consensus.term:
        replica.consensus.raise_commit(min(message.base_index, replica.consensus.last_index))
    _snapshot_offer(replica, member, message)


def _send_placeholder(sender: LogSender, progress: MemberProgress, now: float, *, is_heartbeat: bool) -> None:
    log = sender._log
    if progress.next_index == log[1][1] and log[1][0] == BASE_COMMAND:
        entries = log[1:3]
        sender._start_round(progress, now)
        progress.next_index = entries[-1][1] + 1
        sender._send(
            progress.member,
            AppendEntries(sender.term, sender._commit_index(), log[0][1], log[0][2], progress.round, entries),
        )
        return
    _send_to(sender, progress, now, is_heartbeat=is_heartbeat)


def _confirm_at_receipt(sender: LogSender, member: Member, answer: AppendResponse) -> MemberProgress | None:
    progress = _answered(sender, member, answer)
    if progress is not None:
        progress.confirmed_s = sender._clock()
    return progress


def _ask_nobody_first(replica: Replica) -> None:
    if not replica._may_stand:
        replica.consensus.postpone_election()
    else:
        replica.consensus.elect()


def _keep_incarnation(group: Group, host: Host) -> None:
    """Let a node with an empty disk keep its identity as a cluster member."""
    if not host.incarnation:
        _new_identity(group, host)
    group.journals[host.member] = host.journal


def _forget_vote(image: JournalImage) -> Log:
    image.log.term = image.log.entries[-1][2] if image.log.entries else 0
    image.log.voted_for = None
    return _recovered(image)


def _drop_notices(replica: Replica, member: Member, message: Message) -> None:
    if not isinstance(message, TermNotice):
        _receive(replica, member, message)


def _apply_nothing_again(consensus: Consensus, applied_index: int) -> None:
    last = consensus._log[-1].index if applied_index else applied_index
    _continue_after(consensus, last)


def _refuse_no_data(session: LinkSession, header: Header, _own_session: int) -> DropReason | None:
    if header.source != session.member:
        return DropReason.NO_HELLO
    session.last_sequence = header.sequence - 1
    return None


def _free_window(sender: LogSender, member: Member, answer: AppendResponse) -> MemberProgress | None:
    progress = _answered(sender, member, answer)
    if progress is not None:
        progress.in_flight.clear()
        progress.in_flight_bytes = 0
    return progress


def _keep_asking(replica: Replica, member: Member, term: int) -> bool:
    voters, asked = replica._pre_votes.voters, replica._pre_votes.term
    accepts = _accepts_leader(replica, member, term)
    replica._pre_votes.term, replica._pre_votes.voters = asked, voters
    return accepts


def _drop_acks(_partition: Partition, _message: object) -> None:
    """Drop acks, on the assumption that they also reach the other cluster group."""


async def _hand_over_early(donor: Donor, request: Envelope) -> None:
    """Reply to the recipient as if it already had all messages."""
    content = donor._read(request.sequence)
    content.subscription_ids, content.subscriptions = donor.transfer.encode(donor.channel)
    content.session = donor._session
    donor._send_content(MoveEvent.HANDOVER, content)


def _begin_progress_anew(subscription: Subscription) -> bytes:
    return subscribers.PROGRESS.pack(0, 0)


def _append_later(channels: DeadLetterChannels, *letter: object) -> bool:
    asyncio.get_running_loop().call_later(0.002, _append_letter, channels, *letter)
    return True


def _acknowledge_later(dead_lettering: DeadLettering, *moved: object) -> None:
    asyncio.get_running_loop().call_later(0.002, _acknowledge, dead_lettering, *moved)


def _pace_everyone(probes: Probes) -> None:
    probes.pacing = "always"
    _init_probes(probes)


_init_probes = Probes.__post_init__
_append_letter = DeadLetterChannels.append
_acknowledge = DeadLettering._acknowledge
_accepts_leader = Replica._accepts_leader
_append_response = Replica._append_response
_answered = LogSender.answered
_installed = Replica.installed
_snapshot_offer = Replica._snapshot_offer
_send_to = LogSender._send_to
_receive = Replica.receive
_continue_after = Consensus.continue_after
_set_match = Consensus._set_match
_new_identity = Group.new_identity
_recovered = JournalImage.recovered


_NO_SESSIONS: Final[list[Replacement]] = [(LinkSession, "drop_reason", _refuse_no_data)]

_UNCHECKED_PROGRESS: Final[Replacement] = (sender_invariants, "check_progress", lambda *_: None)
"""Lets a defect that breaks an invariant of the sender continue, to show whether it does any harm."""

DEFECTS: Final[dict[str, Defect]] = {
    "literal_truncation": Defect(
        "an append truncates the log even if nothing conflicts",
        lambda: [(Log, "deleteEntriesFrom", _truncate_literally)],
        "lost_acknowledgement",
        ("leader completeness",),
    ),
    "ungated": Defect(
        "votes and acknowledgements are sent before they are durable",
        lambda: [(driver, "GATED", ())],
        "slow_disk_of_the_leader",
        ("R8",),
    ),
    "undurable_leader": Defect(
        "a leader counts itself before its disk has the entry",
        lambda: [(Consensus, "_set_match", _count_undurable)],
        "slow_disk_of_the_leader",
        ("commit not durable",),
    ),
    "term_of_answers": Defect(
        "an acknowledgement from an earlier term counts",
        lambda: [(Replica, "_append_response", _ignore_term_of_answers)],
        "answer_of_an_earlier_term",
        ("commit not durable",),
    ),
    "votes_per_message": Defect(
        "a vote counts each time that a link repeats it",
        lambda: [
            (Ballot, "count", _count_every_vote),
            *_NO_SESSIONS,
        ],
        "repeated_votes",
        ("R7",),
    ),
    "votes_of_strangers": Defect(
        "votes of non-members count",
        lambda: [(Ballot, "count", _count_strangers)],
        harmless="only members are asked, links deliver a vote only to the member that requested it,"
        " and a candidate's configuration does not change during the election;"
        " the winning votes are also recounted among the members",
    ),
    "stock_resend": Defect(
        "a success lowers the next index, and the leader resends the entries in flight; appends truncate",
        lambda: [
            (LogSender, "answered", _lower_next_index),
            _UNCHECKED_PROGRESS,
            (Log, "deleteEntriesFrom", _truncate_literally),
        ],
        "lost_acknowledgement",
        ("R8", "commit not durable", "leader completeness", "commit index falls", "node failed"),
    ),
    "resend": Defect(
        "a success lowers the next index, and the leader resends the entries in flight",
        lambda: [(LogSender, "answered", _lower_next_index), _UNCHECKED_PROGRESS],
        harmless="a repeated append changes nothing, because only a conflict truncates the log: it costs traffic",
    ),
    "snapshot_over_log": Defect(
        "a snapshot replaces a log that has later entries",
        lambda: [(Replica, "installed", _install_over_all)],
        "snapshot_up_to_the_log",
        ("leader completeness", "node failed"),
    ),
    "commit_on_offer": Defect(
        "a snapshot offer commits whatever entries the log has",
        lambda: [(Replica, "_snapshot_offer", _commit_on_offer)],
        "offer_over_a_foreign_tail",
        ("R6",),
    ),
    "placeholder_sent": Defect(
        "the base of a reset log is sent as an entry",
        lambda: [(LogSender, "_send_to", _send_placeholder)],
        "base_of_a_reset_log",
        ("wire",),
    ),
    "lease_from_receipt": Defect(
        "the lease starts when a reply arrives",
        lambda: [(LogSender, "answered", _confirm_at_receipt), _UNCHECKED_PROGRESS],
        "late_answers",
        ("R7",),
    ),
    "no_stickiness": Defect(
        "a node votes while its leader's lease may still be valid",
        lambda: [(Stickiness, "holds", lambda stickiness, now: False)],
        "living_leader",
        ("R7",),
    ),
    "no_pre_vote": Defect(
        "an election begins without a pre-vote",
        lambda: [(Replica, "_election_due", _ask_nobody_first)],
        "return_of_the_isolated",
        ("F16",),
    ),
    "late_pre_vote": Defect(
        "a node that has requested pre-votes starts an election although it has heard from a leader since",
        lambda: [(Replica, "_accepts_leader", _keep_asking)],
        "late_pre_vote",
        ("R7",),
    ),
    "old_identity": Defect(
        "a node that lost its disk stays the same member",
        lambda: [(Group, "new_identity", _keep_incarnation)],
        "wiped_node",
        ("leader completeness",),
    ),
    "forgotten_vote": Defect(
        "a restart forgets term and vote",
        lambda: [(JournalImage, "recovered", _forget_vote)],
        "restarted_voter",
        ("R7",),
    ),
    "configuration_kept": Defect(
        "a configuration stays in effect after its entry is truncated",
        lambda: [(Configurations, "truncated", lambda configurations, index: False)],
        "configuration_cut_off",
        ("R19",),
    ),
    "two_changes": Defect(
        "a configuration is proposed while the last one is not committed",
        lambda: [(Replica, "is_configuration_committed", property(lambda replica: True))],
        "two_removals",
        ("leader completeness",),
    ),
    "gap_ignored": Defect(
        "a gap is not probed",
        lambda: [(Peers, "on_gap", lambda peers, member: None)],
        harmless="the reply to the next heartbeat reports the missing entries: it costs a heartbeat",
    ),
    "window_freed": Defect(
        "any reply frees the leader's send window",
        lambda: [(LogSender, "answered", _free_window)],
        "stuck_disk",
        ("R20",),
    ),
    "no_replay": Defect(
        "a store behind its journal is taken as up to date",
        lambda: [(Consensus, "continue_after", _apply_nothing_again)],
        "store_behind_its_journal",
        ("node failed", "R19"),
    ),
    "no_term_notice": Defect(
        "nodes ignore notices of a later term",
        lambda: [(Replica, "receive", _drop_notices)],
        "unheard_candidate",
        ("R19",),
    ),
    "no_sessions": Defect(
        "the link accepts frames that are late, repeated or from an earlier session",
        lambda: [*_NO_SESSIONS],
        harmless="answers carry term and round, votes count once, appends change nothing twice:"
        " late messages are rejected or redundant",
    ),
    "kept_nothing": Defect(
        "the donor drops the requests that arrive during a move",
        lambda: [(Outgoing, "take", lambda _outgoing, _request: True)],
        "move_with_publishers",
        ("R11", "R19"),
    ),
    "handled_twice": Defect(
        "the recipient serves direct requests without waiting for a marker",
        lambda: [(Incoming, "take", lambda incoming, _request: incoming._held is not None)],
        "move_with_publishers",
        ("R2", "R16", "R18"),
    ),
    "older_messages": Defect(
        "a leader also receives what was sent before it subscribed",
        lambda: [(subscriptions, "sub_line", lambda subject, sid, only_new: sub_line(subject, sid))],
        "late_publish_at_the_next_leader",
        ("R2", "R18"),
    ),
    "guids_forgotten": Defect(
        "the recipient does not recognize a forwarded publish after the cut",
        lambda: [(Partition, "_is_settled", lambda _partition, _channel, _message: False)],
        "late_publish_after_the_cut",
        ("R2",),
    ),
    "subscribed_twice": Defect(
        "the recipient serves a subscribe request that the donor has served",
        lambda: [(Partition, "has_arrived", lambda _partition, _channel: False)],
        "late_requests_at_a_former_owner",
        ("O770",),
    ),
    "no_last_messages": Defect(
        "the recipient adopts the channel without its last messages",
        lambda: [(Donor, "send_rest", _hand_over_early)],
        "move_with_publishers",
        ("R1",),
    ),
    "no_progress": Defect(
        "subscriptions move without their progress",
        lambda: [(subscribers, "encode_progress", _begin_progress_anew)],
        "move_with_a_subscriber",
        ("R11", "R16"),
    ),
    "acks_dropped": Defect(
        "acknowledgements count only in the group that gets them",
        lambda: [(Partition, "acked", _drop_acks)],
        "ack_ahead_of_a_close",
        ("R11",),
    ),
    "ignored_acks": Defect(
        "acks have no effect",
        lambda: [
            (IngestParser, "general_ack", lambda *_: None),
            (parser, "apply_acks", lambda *_: None),
        ],
        "move_with_a_subscriber",
        ("R11",),
    ),
    "paced_by_default": Defect(
        "every client is paced, without evidence that NATS has dropped it",
        lambda: [(Probes, "__post_init__", _pace_everyone)],
        "single_threaded_reader_of_a_small_channel",
        ("B465",),
    ),
    "unreplicated_delays": Defect(
        "only the leader knows the due time of a NAK",
        lambda: [(Promises, "_take", lambda _promises: None)],
        "delay_across_a_failover",
        ("B462",),
    ),
    "letter_after_its_ack": Defect(
        "a dead letter is published in a later entry than the one that acks its message",
        lambda: [(DeadLetterChannels, "append", _append_later)],
        "crash_at_a_dead_letter",
        ("R19",),
    ),
    "forgotten_outbox_position": Defect(
        "the target of an outbox does not remember what it has stored",
        lambda: [(OutboxReceiver, "_position", lambda *_request: Position())],
        "crashes_while_dead_letters_are_forwarded",
        ("O796",),
    ),
    "ack_after_its_letter": Defect(
        "a message is acked in a later entry than the one that publishes its dead letter",
        lambda: [(DeadLettering, "_acknowledge", _acknowledge_later)],
        "crash_at_a_dead_letter",
        ("B277",),
    ),
}


@contextmanager
def planted(name: str) -> Iterator[None]:
    """Patch a defect into the production code, unless `name` is empty."""
    with ExitStack() as stack:
        for owner, attribute, value in DEFECTS[name].replacements() if name else ():
            stack.callback(setattr, owner, attribute, vars(owner)[attribute])
            setattr(owner, attribute, value)
        yield
