"""The data API request that republishes dead letters (messages that reached `max_deliveries`) to their old channels.

The log entry that republishes a dead letter also removes it from the dead-letter channel, so the two steps are atomic.
"""

from server.errors import RequestError
from server.extensions.data_api.context import DataContext, Done, Request, Verb
from server.extensions.data_api.fields import format_value, number, text, with_fields
from server.extensions.data_api.messages import find_channel
from server.extensions.data_api.positions import sequence
from server.extensions.data_api.republishing import Republisher
from server.protocol.dead_letter import DeadLetter
from server.protocol.stan_pb2 import MsgProto


def verbs(context: DataContext) -> dict[str, Verb]:
    """Return the data API's handler for requests to republish dead letters, keyed by the request's name."""
    replaying: set[int] = set()
    """IDs of the channels with a replay in progress. A concurrent replay would republish messages twice."""

    def replay(request: Request, done: Done) -> None:
        """Replay the dead letters in `channel` up to sequence `last`, until the request's time budget is spent.

        The replay starts at the oldest message, because messages can be removed only from the start of a channel.
        """
        channel = find_channel(context, text(request, "channel"))
        last = min(sequence(request, "last", channel, default=channel.last_seq), channel.deliverable_seq)
        if channel.channel_id in replaying:
            raise RequestError(
                f"dead letters of {format_value(channel.name)} are already being replayed",
                field="channel",
                value=channel.name,
            )

        def destination(message: MsgProto) -> tuple[str, str]:
            letter = DeadLetter.decode(message.reply)
            if letter is None:
                raise RequestError("not a dead letter", field="reply", value=message.reply)
            return letter.channel, letter.reply

        def finished(result: object) -> None:
            replaying.discard(channel.channel_id)
            done(result)

        replaying.add(channel.channel_id)
        Republisher(context, channel, channel.first_seq, last, destination, finished, removes_originals=True).start()

    # `stan-admin` sends `first` when it continues a replay. The replay always starts at the oldest message.
    return {"change.dead_letters.replay": with_fields(replay, channel=text, first=number, last=number)}
