"""The data API verb that converts a timestamp from the server's text log to Unix time (O651).

Log timestamps have no UTC offset, and the operator's machine may be in a different time zone from the server.
"""

from server.clock import local_to_unix_times
from server.extensions.data_api.context import DataContext, Done, Request, Verb
from server.extensions.data_api.fields import number, text, with_fields


def verbs(context: DataContext) -> dict[str, Verb]:
    """Return the handler of `read.log_time`, keyed by verb name."""

    def read(request: Request, done: Done) -> None:
        """Reply with the Unix times that a timestamp in the server's text log can denote.

        The request field `reading` is the logged wall-clock time, in seconds as if it were UTC. Around a daylight
        saving change, there may be no result or two.
        """
        reading_s = number(request, "reading")
        done([reading_s] if context.is_log_utc else local_to_unix_times(reading_s))

    return {"read.log_time": with_fields(read, channel=text, reading=number)}
