"""The `stan-admin messages` commands, which list, show and copy stored messages."""

import sys
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Final

import typer

from server.admin.application import command_group
from server.admin.confirmation import DryRun, IgnoredYes, counted_range, finish_dry_run
from server.admin.connection_options import ClusterAddress, with_connection_options
from server.admin.output import AsJson, clean, fail, show, show_each, show_result

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from server.admin.data_requests import DataLink
    from server.admin.stored_messages import Gap
    from server.protocol.stan_pb2 import MsgProto

DEFAULT_COUNT: Final = 20
"""Number of newest messages that are listed if no option selects a range."""

TERMINAL_CHARS_MAX: Final = 1000
"""Maximum number of characters per message in a listing on a terminal."""

Channel = Annotated[str, typer.Argument(metavar="CHANNEL", help="Name of the channel.")]
Begin = Annotated[
    str, typer.Option("--from", metavar="SEQ|TIME", help="Start at a sequence, a time, or a duration ago, such as 10m.")
]
Count = Annotated[int | None, typer.Option(min=1, metavar="N", help="Show at most N messages.")]
Last = Annotated[
    int | None,
    typer.Option(min=1, metavar="N", help="Show the newest N messages. Defaults to 20 without --from or --count."),
]
AsHex = Annotated[bool, typer.Option("--hex", help="Show payloads in hexadecimal, even if they are text.")]

messages_app = command_group("messages", "Show and copy stored messages.")


@dataclass(frozen=True, slots=True)
class MessageRange:
    """The messages to list: a channel, and the values of --from, --count and --last."""

    channel: str
    begin: str
    count: int | None
    last: int | None


@messages_app.command("ls")
@with_connection_options
def list_messages(
    address: ClusterAddress,
    channel: Channel,
    begin: Begin = "",
    count: Count = None,
    last: Last = None,
    as_hex: AsHex = False,
    as_json: AsJson = False,
) -> None:
    """List the messages of a channel in sequence order."""
    from server.admin.stored_messages import document, line_text  # noqa: PLC0415  only when it runs

    def line(message: "MsgProto") -> str:
        return f"{len(message.data):>7}  {line_text(message.data, as_hex=as_hex)}"

    print_list(
        address, MessageRange(channel, begin, count, last), document if as_json else None, f"{'SIZE':>7}  DATA", line
    )


def print_list(
    address: ClusterAddress,
    selection: MessageRange,
    document: "Callable[[MsgProto], object] | None",
    heading: str,
    line: "Callable[[MsgProto], str]",
) -> None:
    """Print the selected messages as they are fetched. Exit with status 1 if any is corrupted.

    If `document` is given, it converts each message to JSON. Otherwise each row has the sequence, the time and the text
    that `line` returns for the message.
    """
    from server.admin.stored_messages import fetch, time_text  # noqa: PLC0415  as above

    if selection.last is not None and (selection.begin or selection.count is not None):
        fail("--last cannot be used with --from or --count")
    newest = selection.last or (0 if selection.begin or selection.count else DEFAULT_COUNT)
    start = {"last": newest} if newest else _start(address, selection.channel, selection.begin)
    damaged: list[Gap] = []
    messages = _skip_gaps(fetch(address, selection.channel, count=selection.count, **start), damaged)
    if document is not None:
        show_each(map(document, messages))
    else:
        shown_max = TERMINAL_CHARS_MAX if sys.stdout.isatty() else sys.maxsize
        number = 0
        for number, message in enumerate(messages, 1):
            if number == 1:
                print(f"{'SEQ':>9}  {'TIME':<30}  {heading}")
            text = line(message)
            shown = text if len(text) <= shown_max else f"{text[:shown_max]}…"
            print(f"{message.sequence:>9}  {time_text(message):<30}  {shown}".rstrip())
        if not number:
            print("stan-admin: no messages", file=sys.stderr)
    if damaged:
        raise typer.Exit(1)


@messages_app.command("get")
@with_connection_options
def get_message(
    address: ClusterAddress,
    channel: Channel,
    sequence: Annotated[int, typer.Argument(metavar="SEQ", min=1, help="Sequence of the message.")],
    raw: Annotated[
        bool, typer.Option("--raw", help="Write only the unmodified payload, for a file or a pipe.")
    ] = False,
    as_hex: AsHex = False,
    as_json: AsJson = False,
) -> None:
    """Show one message with its metadata and complete payload."""
    from server.admin.stored_messages import Gap, document, fetch, full_text, time_text  # noqa: PLC0415  as above

    if raw and (as_hex or as_json):
        fail("--raw cannot be used with --hex or --json")
    if raw and sys.stdout.isatty():
        fail("standard output is a terminal: redirect it to a file, because --raw may write binary data")
    (found,) = fetch(address, channel, count=1, first=sequence, to=sequence)
    if isinstance(found, Gap):
        fail(str(found))
    if raw:
        sys.stdout.buffer.write(found.data)
        sys.stdout.buffer.flush()
        return
    if as_json:
        show(document(found), as_json=True, render=str)
        return
    fields = {"sequence": found.sequence, "time": time_text(found), "size": len(found.data), "reply": found.reply}
    for name, value in fields.items():
        if value != "":
            print(f"{name:<8}  {clean(str(value))}")
    print(f"\n{full_text(found.data, as_hex=as_hex)}")


@messages_app.command("copy")
@with_connection_options
def copy_messages(
    address: ClusterAddress,
    source: Annotated[str, typer.Argument(metavar="FROM", help="Channel to copy from.")],
    target: Annotated[str, typer.Argument(metavar="TO", help="Channel to copy to. It may be the same as FROM.")],
    first: Annotated[
        int | None, typer.Option("--from", min=1, metavar="SEQ", help="First message to copy. Defaults to the oldest.")
    ] = None,
    last: Annotated[
        int | None,
        typer.Option("--to", min=1, metavar="SEQ", help="Last message to copy. Defaults to the current newest."),
    ] = None,
    yes: IgnoredYes = False,  # noqa: ARG001
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Copy stored messages to a channel. The copies keep their order, but get new sequences and timestamps."""
    from server.admin.republishing import republish, stored_range  # noqa: PLC0415  only when it runs
    from server.protocol.data_requests import CopyMessages  # noqa: PLC0415

    def describe_progress(count: int, next_sequence: int, *, is_certain: bool) -> str:
        if is_certain:
            return f"{count} copied, continue with --from {next_sequence}"
        return (
            f'at least {count} copied, check the end of "{target}" for more,'
            f" then continue with --from {next_sequence} or later"
        )

    first, last = stored_range(address, source, first, last)
    _check_target(address, target)
    effect = f'Copying channel "{source}" to "{target}" publishes {counted_range(first, last)}'
    if dry_run:
        finish_dry_run(effect, {"copied": last + 1 - first, "first": first, "last": last}, as_json=as_json)
    count, is_complete = 0, True
    if first <= last:
        request = CopyMessages(channel=source, target=target, first=first, last=last)
        count, is_complete = republish(address, request, describe_progress)
    show_result({"copied": count}, f"{count} copied", as_json=as_json)
    if not is_complete:
        raise typer.Exit(1)


def _check_target(address: ClusterAddress, target: str) -> None:
    """Exit with an error if `target` is an invalid channel name, unless an imported channel already has that name."""
    from server.admin.data_requests import run_requests  # noqa: PLC0415  only when it runs
    from server.errors import ServerError  # noqa: PLC0415
    from server.protocol.data_requests import ReadMessages  # noqa: PLC0415
    from server.protocol.names import NAME_MAX_BYTES, is_channel  # noqa: PLC0415

    async def check_exists(data: "DataLink") -> None:
        try:
            await data.request(ReadMessages(channel=target, count=0))
        except ServerError as error:
            if not str(error).startswith("there is no channel"):
                raise
            raise ServerError(
                f"{error}; cannot create the target channel: a name has at most {NAME_MAX_BYTES} bytes,"
                " and no wildcards, slashes, spaces, control characters or empty tokens"
            ) from error

    if not is_channel(target):
        run_requests(address, check_exists)


def _start(address: ClusterAddress, channel: str, begin: str) -> dict[str, int]:
    """Convert the value of --from to the start fields of a `read.messages` request. Empty means the oldest message."""
    from server.admin.time_options import past_time_ns  # noqa: PLC0415  as above

    if not begin:
        return {}
    if begin.isascii() and begin.isdigit():
        return {"first": int(begin[:20])}
    return {"since": past_time_ns(address, channel, "--from", begin, "a sequence, ", is_strict=False)}


def _skip_gaps(found: "Iterator[MsgProto | Gap]", damaged: "list[Gap]") -> "Iterator[MsgProto]":
    """Yield only the messages. Report each gap on stderr, and append gaps caused by corruption to `damaged`."""
    from server.admin.stored_messages import Gap  # noqa: PLC0415  as above

    for one in found:
        if not isinstance(one, Gap):
            yield one
            continue
        print(f"stan-admin: {clean(str(one))}", file=sys.stderr)
        if one.damage:
            damaged.append(one)
