"""Rebuilds the in-memory state from the LMDB records at startup. Messages stay on disk."""

from collections.abc import Callable
from contextlib import contextmanager, suppress
from dataclasses import replace
from time import sleep
from typing import TYPE_CHECKING, Final

from store.errors import CorruptionError
from store.lmdb import layout, records
from store.lmdb.environment import Environment, meta_content, translate_errors
from store.machine import subscribers
from store.machine.state import State

if TYPE_CHECKING:
    from collections.abc import Iterator

    import lmdb
    from lmdb import _Database


RECORDS_PER_PAUSE: Final = 500
"""Number of records loaded between short sleeps that release the GIL.

The sleeps keep the event loop responsive while another thread loads a snapshot.
"""

PAUSE_S: Final = 0.00005
"""Duration in seconds of each sleep that releases the GIL while the store is loaded.

A shorter sleep would end before another thread, such as the event loop's, could wake up.
"""

OnDamage = Callable[[CorruptionError], None]


def refuse(error: CorruptionError) -> None:
    """Raise `error`. This is the `OnDamage` callback for a normal start, which tolerates no damage."""
    raise error


def load(environment: Environment, on_damage: OnDamage = refuse) -> tuple[State, int, int]:
    """Load the state, and return it with the index and term of its last entry.

    `on_damage` is called for each damaged or inconsistent record. If it returns, the record is skipped. Raises
    CorruptionError that names the file.
    """
    path = environment.data_path
    with translate_errors(path), environment.handle.begin() as transaction:
        meta = environment.databases[layout.META]
        index, term = records.decode_applied(meta_content(transaction, meta, layout.APPLIED_KEY, path))
        state = records.decode_cluster(meta_content(transaction, meta, layout.CLUSTER_KEY, path))
        for channel_id, content in _contents(environment, transaction, layout.CHANNELS, on_damage):
            channel = records.decode_channel(channel_id, content)
            state.channels[channel.name] = state.channels_by_id[channel_id] = channel
        _add_leader_limits(state, transaction, meta, path)
        for number, content in _contents(environment, transaction, layout.CLIENTS, on_damage):
            # Records are in ascending order, so the newest record of a client ID wins.
            client = subscribers.decode_client(number, content)
            state.clients[client.client_id] = client
            if client.conn_id:
                state.clients_by_conn_id[client.conn_id] = client
        progress = dict(_contents(environment, transaction, layout.GROUP_PROGRESS, on_damage))
        for group_id, content in _contents(environment, transaction, layout.GROUPS, on_damage):
            with _report_damage(on_damage):
                _add_group(state, group_id, content, progress.pop(group_id, None), path)
        with _report_damage(on_damage):
            _refuse_orphans(progress, "queue group", path)
        progress = dict(_contents(environment, transaction, layout.PROGRESS, on_damage))
        for subscription_id, content in _contents(environment, transaction, layout.SUBSCRIPTIONS, on_damage):
            with _report_damage(on_damage):
                _add_subscription(state, subscription_id, content, progress.pop(subscription_id, None), path, on_damage)
        with _report_damage(on_damage):
            _refuse_orphans(progress, "subscription", path)
    for group in state.groups.values():
        state.channels_by_id[group.channel_id].offline_groups += not group.members
    return state, index, term


def _add_leader_limits(state: State, transaction: "lmdb.Transaction[bytes]", meta: "_Database", path: str) -> None:
    """Load the per-channel limits that the leader enforces, rather than the state machine, into `state`.

    They are stored in LMDB's meta database. Records of deleted channels, which earlier releases leave behind, are
    ignored. So is a damaged record, because the next leader replaces it.
    """
    cursor = transaction.cursor(meta)
    is_found = cursor.set_range(layout.LIMITS_KEY)
    while is_found and cursor.key().startswith(layout.LIMITS_KEY):
        key, record = cursor.item()
        channel = state.channels_by_id.get(*layout.ID_KEY.unpack_from(key, len(layout.LIMITS_KEY)))
        if channel is not None:
            with suppress(CorruptionError):
                limits = records.decode_leader_limits(records.unseal(key, record, path))
                channel.limits = replace(channel.limits, by_leader=limits)
        is_found = cursor.next()


@contextmanager
def _report_damage(on_damage: OnDamage) -> "Iterator[None]":
    try:
        yield
    except CorruptionError as error:
        on_damage(error)


def _contents(
    environment: Environment, transaction: "lmdb.Transaction[bytes]", name: bytes, on_damage: OnDamage
) -> "Iterator[tuple[int, bytes]]":
    """Yield the ID and verified content of each record in database `name`, in ascending order of ID."""
    for count, (key, record) in enumerate(transaction.cursor(environment.databases[name]), 1):
        if not count % RECORDS_PER_PAUSE:
            sleep(PAUSE_S)
        (number,) = layout.ID_KEY.unpack(key)
        try:
            content = records.unseal(key, record, environment.data_path)
        except CorruptionError as error:
            on_damage(error)
        else:
            yield number, content


def _refuse_orphans(progress: dict[int, bytes], kind: str, path: str) -> None:
    if progress:
        raise CorruptionError(path, f"a {kind} for each progress record", f"none for {sorted(progress)}")


def _add_group(state: State, group_id: int, content: bytes, progress: bytes | None, path: str) -> None:
    if progress is None:
        raise CorruptionError(path, f"the progress of queue group {group_id}", "none")
    group = subscribers.decode_group(group_id, content, progress)
    channel = state.channels_by_id.get(group.channel_id)
    if channel is None:
        raise CorruptionError(path, f"the channel {group.channel_id} of queue group {group_id}", "none")
    state.groups[group_id] = state.groups_by_key[group.channel_id, group.durable_name, group.name] = group
    channel.group_ids[group_id] = None


def _add_subscription(
    state: State, subscription_id: int, content: bytes, progress: bytes | None, path: str, on_damage: OnDamage
) -> None:
    subscription = subscribers.decode_subscription(subscription_id, content, progress)
    group = state.groups.get(subscription.group_id)
    is_member = bool(subscription.queue_group)
    if (group if is_member else progress) is None:
        missing = f"queue group {subscription.group_id}" if is_member else "progress"
        raise CorruptionError(path, f"the {missing} of subscription {subscription_id}", "none")
    channel = state.channels_by_id.get(subscription.channel_id)
    client = state.clients.get(subscription.client_id)
    if channel is None:
        raise CorruptionError(path, f"the channel {subscription.channel_id} of subscription {subscription_id}", "none")
    if subscription.is_online and client is None:
        on_damage(
            CorruptionError(path, f"the client {subscription.client_id} of subscription {subscription_id}", "none")
        )
        if is_member or not subscription.durable_name:
            return
        subscription.is_online = False
    state.subscriptions[subscription_id] = subscription
    channel.subscription_ids[subscription_id] = None
    if group is not None:
        group.members[subscription.slot] = subscription
    elif subscription.durable_name:
        key = (subscription.client_id, subscription.channel_id, subscription.durable_name)
        state.durables[key] = subscription
    if subscription.is_online and client is not None:
        client.subscription_ids[subscription_id] = None
