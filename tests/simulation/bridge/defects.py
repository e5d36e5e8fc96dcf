"""The planted defects of the JetStream bridge. Importing this module adds them to `DEFECTS`."""

import math
from typing import Any

from server.admin.jetstream import status
from server.broker.channels import ChannelBridge
from server.broker.retention import holds, work_queues
from server.extensions.durable_position import DurablePosition
from server.extensions.jetstream.client import stream_creation, streams
from server.extensions.jetstream.directions import change
from server.extensions.jetstream.directions.appending import StreamAppender
from server.extensions.jetstream.directions.crossing_room import Capacity
from server.extensions.jetstream.durables import first_move
from server.extensions.jetstream.durables.backlog_comparison import Differences
from server.extensions.jetstream.durables.move import DurableMove
from server.extensions.jetstream.leadership.bridge import Bridge
from server.extensions.jetstream.records.alignment import Alignment
from server.extensions.jetstream.records.binding import Binding
from server.extensions.jetstream.sources import position_channel
from tests.simulation.defects import DEFECTS, Defect

_claim = streams.claim


async def _keep_limits(*arguments: Any, **_options: bool) -> streams.Info:
    return await _claim(*arguments, releases_limits=False)


def _skip_mirror(state: Any, channel: Any, *others: Any) -> holds.Hold:
    hold = holds.oldest_hold(state, channel, *others)
    return hold._replace(seq=channel.last_seq + 1) if hold.kind == "mirror" else hold


async def _find_nothing(*_arguments: object) -> int:
    return 0


async def _find_no_difference(*_arguments: object) -> Differences:
    return Differences(total=0)


DEFECTS |= {
    "inactive_mirror": Defect(
        "an unfinished copy does not count as activity",
        lambda: [(Bridge, "is_behind", ChannelBridge.is_behind)],
        "outage_beyond_max_inactivity",
        ("inactivity",),
    ),
    "unrecorded_removal": Defect(
        "a mirror does not record what limits and purges remove ahead of it",
        lambda: [(Binding, "with_loss", lambda binding, *_range: binding)],
        "limits_and_purge_ahead_of_the_mirror",
        ("unreported",),
    ),
    "unrecorded_deletion": Defect(
        "a deletion does not record what the stream lacks",
        lambda: [(Bridge, "deleting", ChannelBridge.deleting)],
        "deletion_ahead_of_the_mirror",
        ("unreported",),
    ),
    "consumer_before_a_purge": Defect(
        "a consumer starts at its durable's last ack, although the channel has removed later messages",
        lambda: [(DurablePosition, "starting_at", lambda position, _seq: position)],
        "durable_moves_after_a_purge",
        ("consumer",),
    ),
    "move_without_a_comparison": Defect(
        "a durable moves although the stream lacks its messages",
        lambda: [(DurableMove, "compare", _find_no_difference), (first_move, "_compare_again", _find_no_difference)],
        "durable_needs_what_the_stream_has_removed",
        ("backlog",),
    ),
    "shared_stream": Defect(
        "a mirror writes to a stream whatever its owner",
        lambda: [(stream_creation.Destination, "owns", lambda *_: True)],
        "second_cluster_id_on_one_jetstream",
        ("foreign",),
    ),
    "trimmed_source": Defect(
        "the server keeps managing the limits of a stream that became a source",
        lambda: [(streams, "claim", _keep_limits)],
        "lower_limits_after_a_reversal",
        ("edited",),
    ),
    "unidentified_stream": Defect(
        "a channel move compares only the text of the settings",
        lambda: [(Bridge, "identity_of", ChannelBridge.identity_of)],
        "move_to_another_jetstream",
        ("misrouted",),
    ),
    "unlisted_source": Defect(
        "the status lists only the sources that run",
        lambda: [(status, "not_running", lambda *_: ([], []))],
        "source_in_the_wrong_cluster_group",
        ("unlisted",),
    ),
    "restarted_source": Defect(
        "a source without its position channel starts at the beginning of the stream",
        lambda: [(position_channel, "_search", _find_nothing)],
        "upgraded_source_without_its_position_channel",
        ("duplicate",),
    ),
    "append_without_a_search": Defect(
        "a new leader does not look for the copies that the former one has appended",
        lambda: [(StreamAppender, "_search", _find_nothing)],
        "kill_during_an_append",
        ("duplicate",),
    ),
    "appended_copy_returns": Defect(
        "a source copies appended messages back to their channel",
        lambda: [(change, "is_appended", lambda *_: False)],
        "early_publisher",
        ("duplicate",),
    ),
    "crossing_without_room": Defect(
        "a crossing ignores the limits of both sides",
        lambda: [(change, "capacity_of", lambda *_: Capacity(math.inf, math.inf))],
        "backlog_as_large_as_the_limits",
        ("avoidable",),
    ),
    "unnoticed_loss_of_copies": Defect(
        "a source does not check that the stream still has the last appended copy",
        lambda: [(StreamAppender, "_has_lost_end", _find_nothing)],
        "lost_tail_during_an_append",
        ("unreported", "avoidable"),
    ),
    "release_at_the_copy": Defect(
        "a work queue releases a moved durable's jobs as soon as the stream has them",
        lambda: [(Bridge, "finished_to", lambda _bridge, channel, _mark: channel.last_seq)],
        "slow_worker_behind_a_mirror",
        ("released",),
    ),
    "purge_beyond_the_channel": Defect(
        "a purge passes the channel's first message",
        lambda: [(Alignment, "in_stream", lambda alignment, *_: alignment.last + alignment.offset + 1)],
        "stream_beyond_the_size_of_its_channel",
        ("purged",),
    ),
    "acks_overtake_the_mirror": Defect(
        "remove_acked does not wait for the mirror",
        lambda: [(work_queues, "oldest_hold", _skip_mirror)],
        "outage_of_a_work_queue",
        ("B471",),
    ),
}
