"""The data API request `read.leader`, which returns a random token that changes with every new leader (O643).

While `stan-admin` waits for a reply, it compares tokens to detect a leader change.
"""

from server.config.channel_limits import is_literal
from server.extensions.data_api.context import DataContext, Done, Request, Verb
from server.protocol.tokens import new_token


def verbs(context: DataContext) -> dict[str, Verb]:
    """Return the handler of `read.leader`, keyed by verb name."""
    token = new_token()

    def read(request: Request, done: Done) -> None:
        """Reply with a random token that identifies this node's term as leader, or null if several servers reply.

        With partitioning, every server replies unless `channel` names a single channel.
        """
        channel = request.get("channel")
        is_only_one = context.subscriptions.partition is None or (isinstance(channel, str) and is_literal(channel))
        done(token if is_only_one else None)

    return {"read.leader": read}
