"""`stan-admin` states the effect of a change beforehand, and then does exactly that."""

import asyncio

import pytest

from server.admin.messages.stored import UNCHECKED_TEXT
from server.protocol.dead_letter import DeadLetter
from tests.support.clients.raw_client import RawClient
from tests.support.commands.admin_process import Done, Terminal, in_process
from tests.support.servers.server_process import ServerProcess
from tests.support.servers.work_queues import served


@pytest.fixture(scope="module")
def server():
    with ServerProcess(options=("-allow_data_requests",)) as running:
        yield running


def run(server: ServerProcess, line: str) -> Done:
    return in_process(*line.split(), "--server", server.url)


def publish(server: ServerProcess, channel: str, count: int) -> None:
    """Store messages that are also valid dead letters of the channel `CHANNEL.out`."""

    async def store() -> None:
        reply = DeadLetter(f"{channel}.out", 1).encode()
        async with await RawClient.connect(server.url, "publisher") as client:
            acks = await asyncio.gather(*(client.publish_nowait(channel, b"x", reply=reply) for _ in range(count)))
            assert {ack.error for ack in acks} == {""}

    asyncio.run(store())


def stored(server: ServerProcess, channel: str) -> list[int]:
    return [one["sequence"] for one in run(server, f"messages ls {channel} --from 1 --json").document]


@pytest.mark.spec("O660")
def test_dry_runs_print_their_effect_and_change_nothing(server):
    publish(server, "dry", 1200)
    for line, effect, document in (
        (
            "channels purge dry --keep 100",
            'Purging channel "dry" removes 1,100 messages, sequences 1 to 1100, and keeps 100',
            [{"name": "dry", "messages": 1100, "first": 1, "last": 1100, "dry_run": True}],
        ),
        ("channels purge dry --keep 2000", 'Purging channel "dry" removes no messages, and keeps 1,200', []),
        (
            "channels delete dry",
            'Deleting channel "dry" removes 1,200 messages, sequences 1 to 1200, and 0 subscriptions (0 online)',
            [
                {
                    "name": "dry",
                    "messages": 1200,
                    "first": 1,
                    "last": 1200,
                    "subscriptions": 0,
                    "online": 0,
                    "dry_run": True,
                }
            ],
        ),
        (
            "messages copy dry other --from 7 --to 7",
            'Copying channel "dry" to "other" publishes 1 message, sequence 7',
            {"copied": 1, "first": 7, "last": 7, "dry_run": True},
        ),
        (
            "dead-letters replay dry --to 3",
            'Replaying channel "dry" republishes and removes 3 dead letters, sequences 1 to 3',
            {"sent_back": 3, "first": 1, "last": 3, "dry_run": True},
        ),
    ):
        done = run(server, f"{line} --dry-run")
        assert (done.status, done.out.splitlines()[-1]) == (0, f"{effect}. Dry run: nothing was changed.")
        republishes = line.startswith(("messages copy", "dead-letters"))
        assert done.err == (f"stan-admin: the dry run cannot check {UNCHECKED_TEXT}\n" if republishes else "")
        assert run(server, f"{line} --dry-run --yes --json").document == document
    for line, error in (
        ("clients close nobody", 'client "nobody" is not connected'),
        ("channels move dry --to eu", "channel moves require partitioning with cluster groups"),
        (
            "messages copy dry a.*",
            (
                'there is no channel "a.*"; cannot create the target channel: a name has at most 255 bytes,'
                " and no wildcards, slashes, spaces, control characters or empty tokens"
            ),
        ),
    ):
        assert run(server, f"{line} --dry-run") == (1, "", f"stan-admin: {error}\n")
    assert stored(server, "dry") == list(range(1, 1201))
    assert run(server, "messages ls other").err == 'stan-admin: there is no channel "other"\n'
    assert run(server, "messages ls dry.out").err == 'stan-admin: there is no channel "dry.out"\n'


@pytest.mark.spec("O660")
@pytest.mark.asyncio
async def test_dry_run_does_not_close_the_client(server):
    async with await RawClient.connect(server.url, "billing") as client:
        await client.subscribe("bills")
        done = await asyncio.to_thread(run, server, "clients close billing --dry-run")
        assert done.out.startswith('Closing client "billing" ends 1 subscription;')
        assert (await client.publish_nowait("bills", b"x")).error == ""


@pytest.mark.spec("O661")
@pytest.mark.parametrize(
    ("channel", "line", "status", "left"),
    [("a", "channels purge a", 0, [4, 5]), ("b", "channels delete b", 1, [1, 2, 3, 4, 5])],
)
def test_messages_that_arrive_during_the_prompt_are_not_removed(server, channel, line, status, left):
    publish(server, channel, 3)
    with Terminal(*line.split(), "--server", server.url) as terminal:
        assert "sequences 1 to 3" in terminal.wait_for(r"\[y/N\]: ")
        publish(server, channel, 2)
        terminal.press("y\n")
        assert terminal.wait_end() == status, terminal.text
    assert stored(server, channel) == left


@pytest.mark.spec("O660")
@pytest.mark.parametrize(("channel", "line"), [("c", "messages copy c c.out"), ("d", "dead-letters replay d")])
def test_commands_that_destroy_nothing_do_not_prompt(server, channel, line):
    """`messages copy` and `dead-letters replay` run without --yes, even on a terminal."""
    publish(server, channel, 3)
    with Terminal(*line.split(), "--server", server.url) as terminal:
        assert terminal.wait_end() == 0, terminal.text
    assert stored(server, f"{channel}.out") == [1, 2, 3]


@pytest.mark.spec("O661")
def test_purge_reports_a_channel_that_was_recreated_during_the_prompt(server):
    publish(server, "again", 3)
    with Terminal("channels", "purge", "again", "--server", server.url) as terminal:
        terminal.wait_for(r"\[y/N\]: ")
        run(server, "channels delete again --yes")
        publish(server, "again", 2)
        terminal.press("y\n")
        assert terminal.wait_end() == 1, terminal.text
    assert "deleted in the meantime" in terminal.text
    assert stored(server, "again") == [1, 2]


@pytest.mark.spec("O660")
@pytest.mark.asyncio
async def test_dry_run_of_a_replay_reports_a_message_that_is_not_a_dead_letter(server):
    async with await RawClient.connect(server.url, "plain") as client:
        assert (await client.publish_nowait("plain", b"x")).error == ""
    done = await asyncio.to_thread(run, server, "dead-letters replay plain --dry-run")
    assert (done.status, "message 1, which is not a dead letter" in done.err) == (1, True)


@pytest.mark.spec("O660")
def test_dry_runs_of_a_copy_and_a_replay_fail_if_the_target_cannot_be_created():
    with ServerProcess(options=("-allow_data_requests", "-max_channels", "2")) as server:
        publish(server, "a", 1)
        assert "the dry run cannot check" in run(server, "messages copy a b --dry-run").err
        publish(server, "c", 1)  # there is room for it, because the dry run has not created its target

        for line, reason in (
            ("messages copy a b", "too many channels"),
            ("messages copy a C", "different cases not allowed"),
            ("dead-letters replay a", "too many channels"),
        ):
            for done in (run(server, f"{line} --dry-run"), run(server, line)):
                assert (done.status, reason in done.err) == (1, True), done
        for line in ("messages copy a c", "messages copy a b --from 5"):
            assert run(server, f"{line} --dry-run").status == run(server, line).status == 0


@pytest.mark.spec("O662")
def test_copy_purge_and_replay_accept_sequence_ranges_beyond_the_stored_messages(server):
    """Each command acts on the stored messages within the range, which may be none."""
    publish(server, "short", 5)
    assert run(server, "channels purge short --to-seq 2 --yes").status == 0
    for options, count in (("--from 6", 0), ("--from 9", 0), ("--from 5 --to 4", 0), ("--to 6", 3)):
        assert run(server, f"messages copy short x {options}") == (0, f"{count} copied\n", "")
    assert run(server, "channels purge short --to-seq 1 --yes").out == "purged: 0 channels, 0 messages\n"
    assert run(server, "dead-letters replay short --to 1 --yes").out == "0 sent back\n"
    assert run(server, "messages copy short x --to 1 --yes").out == "0 copied\n"
    assert stored(server, "short") == [3, 4, 5]
    assert run(server, "dead-letters replay short --to 6") == (0, "3 sent back\n", "")
    publish(server, "tmp.a", 2)
    publish(server, "tmp.b", 7)
    assert run(server, "channels purge tmp.* --to-seq 5 --yes") == (0, "purged: 2 channels, 7 messages\n", "")
    assert stored(server, "tmp.b") == [6, 7]


@pytest.mark.spec("O947")
@pytest.mark.parametrize(
    ("channel", "line", "count"),
    [
        ("needed.a", "channels purge needed.a --keep 2", 3),
        ("needed.b.x", "channels delete needed.b.*", 5),
        ("needed.c", "dead-letters replay needed.c --to 4", 4),
    ],
)
def test_removals_name_the_consumers_that_need_the_messages(server, channel, line, count):

    async def subscribe_and_close() -> None:
        async with await RawClient.connect(server.url, "billing") as client:
            await client.subscribe(channel, durable_name="invoices")

    asyncio.run(subscribe_and_close())
    publish(server, channel, 5)
    warning = f'"{channel}": durable "invoices" of client "billing" (offline) would lose {count} unprocessed messages'
    consumer = {"durable": "invoices", "client": "billing", "group": "", "state": "offline", "messages": count}
    if line.startswith("channels"):
        with Terminal(*line.split(), "--server", server.url) as terminal:
            assert warning in terminal.wait_for(r"\[y/N\]: ")
    for mode in ("--dry-run", "--yes"):
        done = run(server, f"{line} {mode} --json")
        assert warning in done.err
        document = done.document[0] if line.startswith("channels") else done.document
        assert document["backlog"] == {"consumers": 1, "largest": [consumer]}


@pytest.mark.spec("O947")
def test_replay_from_a_work_queue_warns_only_of_a_durable_that_keep_for_lists(tmp_path):
    channels = 'any { refuse_when_full: true }, listed { refuse_when_full: true, keep_for: ["audit"] }'
    with served(tmp_path, channels) as server:
        publish(server, "any", 2)
        publish(server, "listed", 2)
        assert "the next durable" in run(server, "channels purge any --dry-run").err
        for mode in ("--dry-run", "--yes"):
            done = run(server, f"dead-letters replay any {mode} --json")
            warnings = [line for line in done.err.splitlines() if "the dry run cannot check" not in line]
            assert (warnings, "backlog" in done.document) == ([], False)
            done = run(server, f"dead-letters replay listed {mode}")
            assert 'durable "audit" (awaited by the work queue) would lose 2' in done.err


@pytest.mark.spec("O949")
def test_number_that_resembles_a_time_is_refused(server):
    publish(server, "timed", 3)
    for line, status in (
        ("messages copy timed x --to", 2),
        ("messages copy timed x --from", 2),
        ("messages ls timed --to", 1),
        ("messages ls timed --from", 1),
        ("dead-letters replay timed --to", 2),
        ("channels purge timed --yes --to-seq", 1),
        ("channels purge timed --dry-run --to", 1),
        ("channels purge timed --dry-run --before", 1),
        ("durables reset timed d --dry-run --to", 1),
    ):
        done = run(server, f"{line} 1700000000")
        assert (done.status, done.err.count("If it is a Unix time, write 2023-11-14T22:13:20Z")) == (status, 1), line
    for line, status in (("messages copy timed x", 2), ("messages ls timed", 1)):
        done = run(server, f"{line} --from 1h --to 2h")
        assert (done.status, "swap them" in done.err) == (status, True), line
    for options in ("--to 9999999999", "--to seq:1700000000", "--from -1h --to now", "--from=-1h"):
        assert run(server, f"messages copy timed x {options}") == (0, "3 copied\n", "")
    assert run(server, "channels purge timed --to -1h --yes").out == "purged: 0 channels, 0 messages\n"
    assert run(server, "channels purge timed --before now --yes").out == "purged: 1 channel, 3 messages\n"
