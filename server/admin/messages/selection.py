"""The options that select the messages of a listing, and the notices about what a listing leaves out (O996)."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Final

import typer

from server.admin.access.connection import ClusterAddress
from server.admin.access.ranges import parse_range, stored_range
from server.admin.messages.fetching import Cursor, Gap
from server.admin.terminal.output import counted, counted_range, fail, warn
from server.protocol.data_api import SEARCH_MAX_BYTES, format_value
from server.protocol.data_requests import ReadMessages
from server.protocol.stan_pb2 import MsgProto

DEFAULT_COUNT: Final = 20

INTERRUPTED_STATUS: Final = 130

Count = Annotated[int | None, typer.Option(min=1, metavar="N", help="Show at most N messages.")]
Last = Annotated[
    int | None,
    typer.Option(
        min=1, metavar="N", help="Show or search the newest N messages. Defaults to 20 if nothing else is selected."
    ),
]
Contains = Annotated[
    str | None,
    typer.Option(metavar="TEXT", help="Search for payloads that contain this literal, case-sensitive text."),
]
ContainsHex = Annotated[
    str | None, typer.Option(metavar="HEX", help="Search for payloads that contain these bytes, such as '08 e7 24'.")
]


def searched_bytes(text: str | None, digits: str | None) -> bytes:
    """Return the value of --contains or --contains-hex, or b"" without either. Exit with an error if it is invalid."""
    if text is not None and digits is not None:
        fail("--contains cannot be used with --contains-hex")
    if text is not None:
        option, needle = "--contains", os.fsencode(text)
    elif digits is not None:
        try:
            option, needle = "--contains-hex", bytes.fromhex(digits)
        except ValueError:
            fail(f"--contains-hex cannot be {format_value(digits)}, allowed: pairs of hexadecimal digits")
    else:
        return b""
    if not 0 < len(needle) <= SEARCH_MAX_BYTES:
        fail(f"{option} cannot be {format_value(text or digits or '')}, allowed: 1 to {SEARCH_MAX_BYTES} bytes")
    return needle


class MessageSelection:
    """The messages to list. `request` asks for the first of them. Invalid options exit the command."""

    def __init__(
        self,
        address: ClusterAddress,
        channel: str,
        bounds: tuple[str | None, str | None],
        count: int | None,
        last: int | None,
        text: bytes,
    ) -> None:
        begin = bounds[0] or None  # a script may pass an empty --from before it has a position
        end = bounds[1]
        if last is not None and (begin or count is not None):
            fail("--last cannot be used with --from or --count")
        low, high = parse_range(address, channel, begin, end, is_listing=True)
        self._address = address
        self._newest = last or (None if begin or end or count or text else DEFAULT_COUNT)
        fields = {"first": low.sequence, "since": low.time_ns, "last": self._newest}
        fields["to"] = to = high.as_last(address, channel)
        if last and to is not None:  # the request's `last` counts from the end of the channel
            oldest, newest = stored_range(address, channel)
            first = min(to, newest) + 1 - last
            fields |= {"first": first if first > oldest else None, "last": None}
        given = {name: value for name, value in fields.items() if value is not None}
        self.request = ReadMessages.model_validate(
            {"channel": channel, "count": count, "contains": text.hex() or None} | given
        )
        self._cursor = Cursor(address, self.request, progress=self)
        self._is_json = False
        self._listed = self._missed = 0
        self._has_progress_line = False

    @contextmanager
    def listing(self, *, as_json: bool) -> Iterator[Iterator[MsgProto]]:
        """Yield the messages to print. Afterwards, say what was left out, and exit with an error after a gap."""
        cursor = self._cursor
        self._is_json = as_json
        try:
            yield self._messages()
        except (KeyboardInterrupt, typer.Exit) as error:
            is_interrupted = isinstance(error, KeyboardInterrupt)
            if self._is_line_open():
                print()
            if 0 < cursor.next <= cursor.end:
                warn(f"{'interrupted' if is_interrupted else 'the listing is incomplete'}; {self._continuation}")
            if is_interrupted:
                raise typer.Exit(INTERRUPTED_STATUS) from None
            raise
        sys.stdout.flush()
        self._summarise(as_json=as_json)

    @property
    def _continuation(self) -> str:
        return f"continue with --from {self._cursor.next} --to {self._cursor.end}"

    def _messages(self) -> Iterator[MsgProto]:
        for item in self._cursor:
            if not isinstance(item, Gap):
                self._listed += 1
                yield item
                continue
            warn(str(item))
            # --from 1 stands for the oldest message. A gap between stored messages is a loss from an earlier repair.
            if item.damage or 1 < item.first < self._oldest():
                self._missed += item.last + 1 - item.first

    def _oldest(self) -> int:
        return stored_range(self._address, self.request.channel)[0]

    def _summarise(self, *, as_json: bool) -> None:
        cursor = self._cursor
        verb = "searched" if self.request.contains else "listed"
        if not self._listed and self.request.contains and cursor.first <= cursor.end:
            warn(f"no match in {counted_range(cursor.first, cursor.end)}")
        elif not self._listed and not as_json:
            warn("no messages")
        if cursor.next <= cursor.end:
            left = counted(cursor.end + 1 - cursor.next, "later message")
            warn(f"{left} not {verb} because of --count; {self._continuation}")
        if self._newest and cursor.first > 1 and (oldest := self._oldest()) < cursor.first:
            left = counted(cursor.first - oldest, "older message")
            warn(f"{left} not {verb}; to start at the oldest, use --from {oldest}")
        if self._missed:
            fail(f"the listing is incomplete: {counted(self._missed, 'message')} could not be {verb}")

    def _is_line_open(self) -> bool:
        # A JSON element's line ends only when the next one is known.
        return self._is_json and self._listed > 0 and sys.stdout.isatty()

    def show_progress(self) -> None:
        sys.stdout.flush()  # the next match may be minutes away
        cursor = self._cursor
        if self.request.contains and cursor.first and sys.stderr.isatty() and not self._is_line_open():
            done, total = cursor.next - cursor.first, cursor.end + 1 - cursor.first
            text = f"searched {done:,} of {total:,} messages ({100 * done // total}%), found {self._listed:,}"
            self._has_progress_line = True
            print(f"\r{text}\x1b[K", end="", file=sys.stderr, flush=True)

    def hide_progress(self) -> None:
        if self._has_progress_line:
            self._has_progress_line = False
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
