"""Handles the administrative request (data API verb) that copies a range of messages to the end of a channel.

The target may be another channel or the same one.
"""

from server.extensions.data_api.context import DataContext, Done, Request, Verb
from server.extensions.data_api.fields import invalid_value, number, text, with_fields
from server.extensions.data_api.messages import find_channel
from server.extensions.data_api.positions import sequence
from server.extensions.data_api.republishing import Republisher, check_target
from server.protocol.stan_pb2 import MsgProto


def verbs(context: DataContext) -> dict[str, Verb]:
    """Return the handler for the administrative request that copies messages, keyed by request type (verb)."""

    def copy(request: Request, done: Done) -> None:
        """Republish messages `first` to `last` of `channel` to `target`, until the request's time budget is spent."""
        channel, target = find_channel(context, text(request, "channel")), text(request, "target")
        check_target(context, target)
        first = number(request, "first", default=1)
        if first != 1:  # stan-admin 0.2.0 sends 1 by default, even for a channel that has never had a message
            first = sequence(request, "first", channel, default=1)
        last = sequence(request, "last", channel, default=channel.last_seq)
        if "last" in request and first > last:
            raise invalid_value("first", first, f"1 to {last}, the value of last")
        first, last = max(first, channel.first_seq), min(last, channel.deliverable_seq)

        def destination(message: MsgProto) -> tuple[str, str]:
            return target, message.reply

        Republisher(context, channel, first, last, destination, done, removes_originals=False).start()

    return {"change.messages.copy": with_fields(copy, channel=text, target=text, first=number, last=number)}
