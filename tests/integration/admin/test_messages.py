"""`stan-admin messages` displays the messages that clients published to a real server."""

import asyncio
import json
import re
import subprocess
import sys

import pytest
import pytest_asyncio

from server.extensions.data_api.messages import REPLY_MAX_BYTES
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import Terminal, environment, in_process, stan_admin
from tests.support.servers.server_process import REPOSITORY, ServerProcess
from tests.support.servers.warm_python import WarmProcess

BINARY = bytes(range(256)) * 2500
"""A payload that does not fit into one reply."""

EVIL = "evil\x1b[2J\u202e"
COUNT = 30_000
"""More messages than fit into one reply."""

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest.fixture(scope="module")
def server():
    with ServerProcess(options=("-allow_data_requests",)) as running:
        yield running


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def client(server):
    async with await RawClient.connect(server.url, "me") as connected:
        for data in (b"one", "zw\u00f6lf\nlines".encode(), EVIL.encode(), BINARY):
            await connected.publish("orders", data)
        await asyncio.gather(*(connected.publish_nowait("many", b"%d" % number) for number in range(COUNT)))
        yield connected


async def run(server, *arguments, how=in_process):
    return await asyncio.to_thread(how, "messages", *arguments, STAN_SERVER=server.url)


async def test_raw_message_is_printed_byte_for_byte_however_large(server, client):
    assert len(BINARY) > REPLY_MAX_BYTES
    words = ("messages", "get", "orders", "4", "--raw")
    process = WarmProcess("server.admin", words, environment=environment(STAN_SERVER=server.url))
    with process.stdout:
        assert await asyncio.to_thread(process.stdout.buffer.read) == BINARY
    assert process.wait() == 0


async def test_manuals_pipeline_decodes_a_protobuf_payload(server, client, tmp_path):
    page = (REPOSITORY / "docs/operate/replay.md").read_text(encoding="utf-8")
    ((get, decode),) = re.findall(r"(?m)^stan-admin (.*) --server local:// \| protoc (.*)$", page)
    (tmp_path / "order.proto").write_text('syntax = "proto3"; package shop; message Order { int32 id = 1; }')
    await client.publish("protobuf", bytes.fromhex("08 e7 24"))

    words = get.replace("orders 4711", "protobuf 1").split()
    process = WarmProcess("server.admin", words, environment=environment(STAN_SERVER=server.url))
    with process.stdout:
        payload = await asyncio.to_thread(process.stdout.buffer.read)
    assert process.wait() == 0

    # `python -m grpc_tools.protoc` adds an include path, after which protoc no longer searches the current directory.
    protoc = (sys.executable, "-c", "import sys; from grpc_tools import protoc; sys.exit(protoc.main(sys.argv))")
    for options, expected in ((decode, b"id: 4711\n"), ("--decode_raw", b"1: 4711\n")):
        command = (*protoc, *options.split())
        assert await asyncio.to_thread(subprocess.check_output, command, input=payload, cwd=tmp_path) == expected


async def test_text_output_escapes_control_characters(server, client):
    assert (await run(server, "get", "orders", "2")).out.endswith("\n\nzw\u00f6lf\nlines\n")
    evil = await run(server, "get", "orders", "3", how=stan_admin)
    assert evil.out.endswith("\n\nevil\\x1b[2J\\u202e\n")
    assert "00000000  6f 6e 65  " in (await run(server, "get", "orders", "1", "--hex")).out
    listed = (await run(server, "ls", "orders", "--count", "3")).out.splitlines()
    assert [line.split()[0] for line in listed] == ["SEQ", "1", "2", "3"]
    assert [line[52:] for line in listed] == ["DATA", "one", "zw\u00f6lf\\nlines", "evil\\x1b[2J\\u202e"]


async def test_json_output_has_text_or_base64_payloads(server, client):
    """`stan-admin messages ls --json` encodes only binary payloads in base64, and includes each size and timestamp."""
    done = await run(server, "ls", "orders", "--json", how=stan_admin)
    assert done.out.replace("\n", "").isprintable()
    found = done.document
    assert [(one["sequence"], one["size"], one["encoding"]) for one in found] == [
        (1, 3, "text"), (2, 12, "text"), (3, 11, "text"), (4, len(BINARY), "base64"),
    ]  # fmt: skip
    assert found[2]["data"] == EVIL
    again = (await run(server, "ls", "orders", "--from", found[1]["time"], "--json")).document
    assert again == found[1:]
    assert (await run(server, "get", "orders", "2", "--json")).document == found[1]
    assert json.loads((await run(server, "ls", "orders", "--from", "0s", "--json")).out) == []


@pytest.mark.spec("O590")
async def test_messages_ls_lists_20_messages_by_default_and_all_remaining_ones_with_from(server, client):
    """The channel has more messages than fit in one reply, so `--from 1` needs several requests."""
    found = (await run(server, "ls", "many", "--from", "1", "--json")).document
    assert [one["sequence"] for one in found] == list(range(1, COUNT + 1))
    assert len((await run(server, "ls", "many")).out.splitlines()) == 21


async def test_impossible_request_prints_a_one_line_error(server, client):
    for arguments, text in (
        (("get", "orders", "5"), 'there is no message 5 in channel "orders", which has messages 1 to 4'),
        (("ls", "none"), 'there is no channel "none"'),
        (("ls", "orders", "--from", "soon"), "--from cannot be 'soon', allowed: a sequence, a time such as"),
        (("ls", "orders", "--last", "1", "--count", "1"), "--last cannot be used with --from or --count"),
        (("get", "orders", "1", "--raw", "--hex"), "--raw cannot be used with --hex or --json"),
    ):
        done = await run(server, *arguments)
        assert (done.status, done.out) == (1, "")
        assert done.err.startswith(f"stan-admin: {text}")


async def test_messages_get_refuses_to_write_a_raw_payload_to_a_terminal(server, client):
    """The payload could contain terminal control sequences."""

    def look() -> int:
        with Terminal("messages", "get", "orders", "3", "--raw", "--server", server.url) as terminal:
            terminal.wait_for("redirect it to a file")
            return terminal.wait_end()

    assert await asyncio.to_thread(look) == 1


async def sequences(server, *arguments):
    done = await run(server, "ls", *arguments, "--json")
    return [one["sequence"] for one in done.document], done.err.removeprefix("stan-admin: ").strip()


@pytest.mark.spec("O993")
async def test_search_covers_the_whole_channel_and_returns_whole_messages(server, client):
    expected = [number + 1 for number in range(COUNT) if "1" in str(number)]
    assert await sequences(server, "many", "--contains", "1") == (expected, "")
    assert await sequences(server, "orders", "--contains", "\u00f6lf\n") == ([2], "")
    assert await sequences(server, "orders", "--contains", "orders") == ([], "no match in 4 messages, sequences 1 to 4")
    large = await run(server, "ls", "orders", "--contains-hex", "fe ff 00", "--json")
    assert large.document == [(await run(server, "get", "orders", "4", "--json")).document]
    for option, value in (("--contains", ""), ("--contains-hex", EVIL), ("--to", "0"), ("--to", "")):
        done = await run(server, "ls", "orders", option, value)
        assert (done.status, f"{option} cannot be " in done.err, done.err.strip().isprintable()) == (1, True, True)


@pytest.mark.spec("O996")
async def test_listing_that_is_cut_short_says_so(server, client):
    older = "1 older message not listed; to start at the oldest, use --from 1"
    later = "3 later messages not searched because of --count; continue with --from 2 --to 4"
    assert (await sequences(server, "many"))[1].startswith("29,980 older messages not listed")
    assert await sequences(server, "orders", "--last", "2", "--to", "3") == ([2, 3], older)
    assert await sequences(server, "orders", "--contains", "e", "--count", "1") == ([1], later)
    assert await sequences(server, "orders", "--count", "4") == ([1, 2, 3, 4], "")


@pytest.mark.spec("O995")
async def test_commands_select_the_same_range_by_sequence_and_by_time(server, client):
    second, third = (one["time"] for one in (await run(server, "ls", "orders", "--to", "3", "--json")).document[1:])
    for begin, end, expected in (("2", "3", [2, 3]), (second, third, [2, 3]), ("2", "24h", [])):
        assert await sequences(server, "orders", "--from", begin, "--to", end) == (expected, "")
        copy = await run(server, "copy", "orders", "copy", "--from", begin, "--to", end, "--json", how=stan_admin)
        assert copy.document == {"copied": len(expected)}
        words = ("channels", "purge", "orders", "--to", end, "--dry-run", "--json", "--server", server.url)
        assert [one["last"] for one in (await asyncio.to_thread(in_process, *words)).document] == expected[-1:]


@pytest.mark.spec("O995")
async def test_purge_does_not_take_a_date_without_dashes_for_the_whole_channel(server, client):
    words = ("channels", "purge", "orders", "--to", "20260131", "--dry-run", "--server", server.url)
    done = await asyncio.to_thread(in_process, *words)
    assert (done.status, done.out) == (1, "")
    assert "allowed: a sequence up to 4, " in done.err


@pytest.mark.spec("O1561")
@pytest.mark.parametrize(
    ("change", "notice"),
    [("purge", "messages 2 to 3 are no longer stored"), ("delete", "was recreated")],
)
async def test_export_fails_if_messages_are_removed_ahead_of_it(server, client, change, notice):
    """Each message exceeds a pipe's buffer and fills a reply, so the export waits before it requests the second."""
    name = f"exported-{change}"

    async def fill():
        for _ in range(3):
            await client.publish(name, b"x" * (REPLY_MAX_BYTES * 3 // 4))

    await fill()
    command = (sys.executable, "-m", "server.admin", "messages", "ls", name, "--from", "1", "--json")
    export = await asyncio.create_subprocess_exec(
        *command, "--server", server.url, cwd=REPOSITORY, stdout=subprocess.PIPE, stderr=subprocess.PIPE, limit=1024
    )
    await export.stdout.readexactly(100)
    removed = await asyncio.to_thread(in_process, "channels", change, name, "--yes", STAN_SERVER=server.url)
    await fill()
    _, errors = await export.communicate()
    assert (removed.status, export.returncode) == (0, 1)
    assert notice in errors.decode()
