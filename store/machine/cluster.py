"""Records the cluster's identity and Raft configuration, and handles changes of leadership. Pure.

Deliveries and acks are replicated with a delay. The replicated state includes all of them only between an entry that
ends with a leader's clean shutdown (CleanStop) and the next entry. In any other case, a new leader must assume that its
predecessor sent every message that it was allowed to send. The new leader's first entry is therefore a BeginLeadership,
which marks those messages as possible redeliveries before anything is delivered (B394).

Raft's own entries (no-ops and configurations) do not cause deliveries, so the state remains complete across them.
"""

from store.entries.operations import BeginLeadership, CleanStop, InitCluster, RecordGroupToken
from store.machine.handlers import applies
from store.machine.state import Refusal, Result, State


@applies(InitCluster)
def init(state: State, operation: InitCluster) -> Result:
    """Set the cluster's identity once. Repeating the same values changes nothing, and other values are refused."""
    given = (operation.cluster_id, operation.ack_inbox_token)
    recovered = (state.cluster_id, state.ack_inbox_token)
    if state.cluster_id:
        return None if given == recovered else Refusal(f'cluster is initialized as "{state.cluster_id}" already')
    if not all(given):
        return Refusal("cluster id and ack inbox token must not be empty")

    state.cluster_id = operation.cluster_id
    state.ack_inbox_token = operation.ack_inbox_token
    state.changes.is_cluster_changed = True
    return None


@applies(RecordGroupToken)
def record_group_token(state: State, operation: RecordGroupToken) -> Result:
    state.group_tokens[operation.group] = operation.token
    state.changes.is_cluster_changed = True
    return None


def configure(state: State, configuration: bytes) -> None:
    """Store the latest Raft configuration. The bytes are opaque to the state machine."""
    state.configuration = configuration
    state.changes.is_cluster_changed = True


@applies(BeginLeadership)
def begin_leadership(state: State, operation: BeginLeadership) -> Result:
    """Record which messages the previous leader may have sent without replicating that fact.

    The new leader flags these messages as redelivered when it sends them. The highest such sequence is stored in
    `maybe_sent_to` of each online subscription and queue group. Offline durables are skipped, because their exact
    position was replicated when they were closed, unless entries have been lost since.
    """
    is_after_loss = operation.is_after_loss
    if state.progress_is_exact and not is_after_loss:
        return None

    last_seqs = {channel_id: channel.last_seq for channel_id, channel in state.channels_by_id.items()}
    changed = []
    for subscription in state.subscriptions.values():  # there can be many, but most are caught up and skipped early
        last_sent = subscription.last_sent
        last_seq = last_seqs[subscription.channel_id]
        if last_sent >= last_seq or subscription.queue_group:
            continue
        if not subscription.is_online and not is_after_loss:
            continue
        maybe_sent_to = last_sent + operation.send_ahead
        if maybe_sent_to > last_seq:  # noqa: PLR1730  calling min() would double the cost of the loop
            maybe_sent_to = last_seq
        if maybe_sent_to > last_sent and maybe_sent_to > subscription.maybe_sent_to:
            subscription.maybe_sent_to = maybe_sent_to
            changed.append(subscription.subscription_id)
    state.changes.subscriptions.update(changed)

    for group in state.groups.values():
        last_seq = state.channels_by_id[group.channel_id].last_seq
        maybe_sent_to = min(last_seq, group.holders.last + operation.send_ahead)
        if (group.members or is_after_loss) and maybe_sent_to > max(group.holders.last, group.maybe_sent_to):
            group.maybe_sent_to = maybe_sent_to
            state.changes.groups.add(group.group_id)
    return None


@applies(CleanStop)
def clean_stop(_state: State, _operation: CleanStop) -> Result:
    """Do nothing. `end_entry` records the clean stop, because it counts only as the last operation of an entry."""
    return None


def end_entry(state: State, *, is_clean_stop: bool) -> None:
    """Record after a log entry whether the state includes every delivery and ack, as it does after a CleanStop."""
    if state.progress_is_exact != is_clean_stop:
        state.progress_is_exact = is_clean_stop
        state.changes.is_cluster_changed = True
