"""The options --from and --to, which have the same meaning for every command that takes a range of messages (O995).

Each is a sequence or a time, and both ends are inclusive. A time is converted to a sequence by the server.
"""

from dataclasses import dataclass
from typing import Annotated

import typer

from server.admin.access.connection import ClusterAddress
from server.admin.access.data_requests import DataLink, run_requests, send_request
from server.admin.access.times import parse_sequence, past_time_ns, time_advice
from server.admin.terminal.arguments import USAGE_STATUS
from server.admin.terminal.output import fail
from server.errors import ServerError
from server.protocol.data_api import INTEGER_MAX
from server.protocol.data_requests import ReadMessages

From = Annotated[
    str | None,
    typer.Option("--from", metavar="SEQ|TIME", help="Start at a sequence, a time, or a duration ago, such as 10m."),
]
To = Annotated[
    str | None,
    typer.Option(
        "--to",
        metavar="SEQ|TIME",
        help="End at a sequence, a time, or a duration ago, inclusive. Defaults to the current newest message.",
    ),
]


@dataclass(frozen=True, slots=True)
class Bound:
    """The value of --from or --to. At most one field is set, and none if the option is absent."""

    sequence: int | None = None
    time_ns: int | None = None

    def as_first(self, address: ClusterAddress, channel: str) -> int | None:
        """Return the sequence at which a range starts. It is beyond the channel's end if all messages are older."""
        return self.sequence if self.time_ns is None else _first_since(address, channel, self.time_ns)

    def as_last(self, address: ClusterAddress, channel: str) -> int | None:
        """Return the sequence at which a range ends. It precedes the channel's start if all messages are newer."""
        return self.sequence if self.time_ns is None else _first_since(address, channel, self.time_ns + 1) - 1


def parse_range(
    address: ClusterAddress,
    channel: str,
    begin: str | None,
    end: str | None,
    *,
    is_strict: bool = False,
    is_listing: bool = False,
) -> tuple[Bound, Bound]:
    """Parse --from and --to, or exit with an error. A command that destroys data sets `is_strict` (O670).

    Scripts rely on the exit status, which is 1 for such a command and for a listing, and 2 for the others.
    """
    status = 1 if is_listing or is_strict else USAGE_STATUS

    def parse(option: str, text: str | None) -> Bound:
        if text is None:
            return Bound()
        sequence = parse_sequence(text)
        if sequence == 0 and not (is_listing and option == "--from"):  # other tools take it for "unlimited"
            fail(f"{option} cannot be {text!r}, allowed: a sequence of at least 1, or a time", status)
        if sequence is not None:
            if not is_strict:  # such a command refuses a sequence beyond the channel's end
                _check_not_a_time(address, channel, option, text, status)
            return Bound(sequence=min(sequence, INTEGER_MAX))
        time_ns = past_time_ns(address, channel, option, text, "a sequence, ", status=status)
        return Bound(time_ns=time_ns)

    first, last = parse("--from", begin), parse("--to", end)
    # Durations are easily swapped. Reversed sequences are normal for a script that copies whatever is new.
    if first.time_ns and last.time_ns and first.time_ns > last.time_ns:
        fail(f"the range is empty, because --from {begin} is after --to {end}: swap them", status)
    return first, last


def _check_not_a_time(address: ClusterAddress, channel: str, option: str, text: str, status: int) -> None:
    """Exit with `status` if the number `text` looks like a time, and is far beyond the channel's end (O949)."""

    async def is_far_beyond_end(data: DataLink) -> bool:
        try:
            end = (await data.request(ReadMessages(channel=channel, count=0))).end
        except ServerError:  # the command reports its own error, or does not need this permission
            return False
        # Every sequence from one to three billion looks like a Unix time, and a script's range may overshoot the end.
        return float(text) > 2 * end

    advice = time_advice(text)
    if advice and run_requests(address, is_far_beyond_end):
        fail(f"{option} {text} is far beyond the channel's end. If it is a sequence, write seq:{text}{advice}", status)


def stored_range(
    address: ClusterAddress, channel: str, begin: str | None = None, end: str | None = None
) -> tuple[int, int]:
    """Resolve --from and --to to the first and last stored sequence. The range is empty if the first is greater."""
    low, high = parse_range(address, channel, begin, end)
    first, last = low.as_first(address, channel), high.as_last(address, channel)
    page = send_request(address, ReadMessages(channel=channel, count=0))
    first = max(first or 0, page.first)
    return first, max(page.end if last is None else min(last, page.end), first - 1)


def _first_since(address: ClusterAddress, channel: str, time_ns: int) -> int:
    return send_request(address, ReadMessages(channel=channel, count=0, since=time_ns)).first
