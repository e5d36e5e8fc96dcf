"""Converts the value of a time option, such as --before, to a Unix timestamp."""

from server.admin.connection_options import ClusterAddress
from server.admin.data_requests import DataLink, run_requests
from server.admin.output import fail
from server.admin.times import ALLOWED, AmbiguousError, parse_time_ns
from server.clock import now_ns
from server.protocol.data_api import UnknownRequestError
from server.protocol.data_requests import ReadLogTime


def past_time_ns(
    address: ClusterAddress, channel: str, option: str, text: str, other_forms: str = "", *, is_strict: bool = True
) -> int:
    """Parse the value of a command-line option that names a past time, and return it in Unix nanoseconds.

    If it is invalid, the command exits with an error that lists `other_forms` and the allowed time formats. A timestamp
    copied from the server's text log has no time zone, and is read in that of the server that has `channel`.
    A command that destroys no data turns off `is_strict`, and accepts ambiguous values.
    """

    async def query_log_zone(data: DataLink, reading_s: int) -> list[int]:
        try:
            return await data.request(ReadLogTime(channel=channel, reading=reading_s))
        except UnknownRequestError as error:
            raise AmbiguousError(
                "this server version does not report the time zone of its log: append the offset, such as Z or +01:00"
            ) from error

    now = now_ns()
    try:
        found = parse_time_ns(
            text,
            now,
            lambda reading_s: run_requests(address, lambda data: query_log_zone(data, reading_s)),
            is_strict=is_strict,
        )
    except AmbiguousError as error:
        fail(f"{option} cannot be {text!r}, {error}")
    if found is None or not 0 < found <= now:
        fail(f"{option} cannot be {text!r}, allowed: {other_forms}{ALLOWED}")
    return found
