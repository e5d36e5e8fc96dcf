"""Which publishes `messages publish` sends and repeats, and what it reports after a failure."""

import asyncio
import mmap
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest

from server.admin.messages import sending
from server.admin.messages.lines import ListedMessage, Place
from server.admin.messages.outcomes import Outcomes, SkippedLines
from server.admin.messages.sending import Sender
from server.client.errors import NO_RESPONDERS, PUBLISH_TIMEOUT, ClientError
from server.client.publisher import ACK_TIMEOUT_NS, Publisher
from server.errors import ServerError
from server.nats.reader import Received
from server.protocol import responses
from server.protocol.stan_pb2 import PubAck, PubMsg

pytestmark = pytest.mark.asyncio


class Run:
    """Publishes lines 1 to 9 from a pipe that stays open. The test gives the server's answers."""

    def __init__(self, window, skip=None):
        self.sent = []
        self.connection = SimpleNamespace(max_payload=1000)
        self.outcomes = Outcomes(Place(), SkippedLines(skip, Place()))
        self.sender = Sender(self, "foo", window, self.outcomes)
        self._window = window
        chunks = asyncio.Queue()
        chunks.put_nowait(b"chunk")
        messages = [ListedMessage(Place(line, 100 + line), b"%d" % line, "") for line in range(1, 10)]
        self._task = asyncio.create_task(self.sender.send_all(chunks.get, lambda _: messages))

    def publisher(self, channel, **options):
        create = partial(Publisher, client_id="me", connection_id=b"", publish_prefix="pub", on_acked=None)
        self.client = create(self, channel=channel, ack_timeout_ns=ACK_TIMEOUT_NS, **options)
        return self.client

    def listen_to_reads(self, _subject, receive):
        self.receive = receive

    def write(self, frames):
        self.sent += (PubMsg.FromString(frame.partition(b"\r\n")[2][:-2]) for frame in frames)
        return True

    async def lines_sent(self):
        for _ in range(20):  # enough loop iterations for the sender to block again
            await asyncio.sleep(0)
        return [int(message.data) for message in self.sent]

    async def answer(self, *lines, error=""):
        await self.lines_sent()
        guids = {int(message.data): message.guid for message in self.sent}
        self.receive(Received([PubAck(guid=guids[line], error=error).SerializeToString() for line in lines]))

    async def report(self):
        with pytest.raises(ServerError) as raised:
            await self._task
        advice = self.outcomes.advice("foo", is_windowed=self._window > 1, is_interrupted=False)
        return [str(raised.value), *advice]


@pytest.mark.spec("O997")
@pytest.mark.parametrize(
    ("error", "is_uncertain"),
    [
        (responses.LOW_DISK_SPACE, False),
        (responses.INVALID_PUBLISH, False),
        (responses.ACK_TIMEOUT, False),
        (responses.NOT_LEADER, True),
        (responses.OUTCOME_UNKNOWN, True),
    ],
)
async def test_failed_publish_is_reported_and_not_repeated(error, is_uncertain):
    run = Run(1)
    await run.answer(1)
    await run.answer(2, error=error)
    problem, advice = await run.report()
    assert problem == f"line 2 (sequence 102): {error}"
    assert advice.endswith("--resume-after 1:101")
    assert ("--resume-after 2:102" in advice) == is_uncertain
    assert await run.lines_sent() == [1, 2]


async def test_full_channel_is_reported_once_and_a_timeout_is_uncertain(capsys, monkeypatch):
    monkeypatch.setattr(sending, "FIRST_PAUSE_S", 0)
    run = Run(1)
    for error in (responses.FULL_CHANNEL, responses.FULL_CHANNEL, ""):
        await run.answer(1, error=error)
    assert await run.lines_sent() == [1, 1, 1, 2]
    assert capsys.readouterr().err.count("is full at line 1") == 1
    run.client.fail(ClientError(PUBLISH_TIMEOUT))
    assert "line 2 (sequence 102) may have been stored too" in (await run.report())[1]


@pytest.mark.spec("O1425", "O1426")
async def test_refusal_stops_the_window_and_later_answers_are_awaited():
    run = Run(5, skip="8-9:109")
    await run.answer(1)
    await run.answer(2, error=responses.FULL_CHANNEL)
    await run.answer(3, 4)
    await run.answer(5, error=responses.OUTCOME_UNKNOWN)
    report = await run.report()
    assert report[:5] == [
        f"line 2 (sequence 102): {responses.FULL_CHANNEL}",
        "3 messages acknowledged",
        "lines stored: 1,3-4,8-9",
        "lines unknown: 5",
        "lines not stored: 2 and any others after line 5",
    ]
    assert report[-2].endswith("--resume-after 1:101 --skip 3-4,8-9:109")
    assert "--resume-after 1:101 --skip 3-4,5-N,8-9:109, where N" in report[-1]
    assert await run.lines_sent() == [1, 2, 3, 4, 5]


@pytest.mark.spec("O1425", "O1426")
@pytest.mark.parametrize("had_responders", [True, False])
async def test_nothing_is_sent_after_an_acknowledgement_has_overtaken(had_responders):
    run = Run(4)
    await run.answer(3, 4)
    if had_responders:
        await run.lines_sent()
        run.client.fail(ClientError(PUBLISH_TIMEOUT))
    else:
        run.receive(Received(no_responders=2))
    report = await run.report()
    assert "line 3 (sequence 103) was acknowledged before line 1" in report[0]
    assert ("lines unknown: 1-2" if had_responders else "lines not stored: 1-2 and any others after line 4") in report
    assert report[-2 if had_responders else -1].endswith("with --skip 3-4:104")
    assert await run.lines_sent() == [1, 2, 3, 4]


@pytest.mark.spec("O1425")
async def test_signal_waits_for_the_answers_in_flight():
    run = Run(3)
    await run.lines_sent()
    run.sender.stop("interrupted")
    await run.answer(1, 2, 3)
    assert (await run.report())[2:5] == [
        "lines stored: 1-3",
        "lines unknown: none",
        "lines not stored: any others after line 3",
    ]


@pytest.mark.spec("O1425")
async def test_timeout_is_reported_while_the_pipe_is_idle():
    run = Run(100)
    await run.answer(1, 2)
    await run.lines_sent()
    run.client.fail(ClientError(PUBLISH_TIMEOUT))
    report = await run.report()
    assert (report[0], report[3]) == (f"line 3 (sequence 103): {PUBLISH_TIMEOUT}", "lines unknown: 3-9")


async def test_window_is_limited_in_bytes_too(monkeypatch):
    monkeypatch.setattr(sending, "WINDOW_MAX_BYTES", 2)
    run = Run(100)
    assert await run.lines_sent() == [1, 2]
    await run.answer(1, 2, error=responses.LOW_DISK_SPACE)
    assert (await run.report())[1:] == ["this run has published nothing"]


@pytest.mark.spec("O1446")
async def test_advice_after_a_timeout_depends_on_what_the_channel_has():
    run = Run(4)
    await run.lines_sent()
    run.client.fail(ClientError(PUBLISH_TIMEOUT))
    _, count, *_, search, if_none, otherwise = await run.report()
    assert count == "0 messages acknowledged"
    assert "grep -n" in search
    assert if_none == "If the channel has none of them, or if duplicates are harmless, repeat the command"
    assert otherwise.startswith("Otherwise, repeat the command with --skip 1-N, where N")


@pytest.mark.spec("O1445")
async def test_advice_passes_a_message_that_the_server_finds_too_large():
    run = Run(3)
    await run.answer(1, error=responses.MAX_PAYLOAD)
    await run.answer(2, 3)
    advice = (await run.report())[-1]
    assert advice.startswith("Line 1 cannot be published")
    assert advice.endswith("--resume-after 1:101 --skip 2-3:103")


@pytest.mark.spec("O1447")
async def test_refused_lines_at_the_end_are_listed_as_the_rest():
    run = Run(9)
    await run.answer(1)
    await run.answer(*range(2, 10), error=responses.FULL_CHANNEL)
    report = await run.report()
    assert "lines not stored: the rest from line 2" in report
    assert report[-1] == "To continue, resolve the error and repeat the command with --resume-after 1:101"


@pytest.mark.spec("O1448")
@pytest.mark.parametrize("has_responders", [True, False])
async def test_long_wait_is_reported_once(capsys, monkeypatch, has_responders):
    monkeypatch.setattr(sending, "LONG_WAIT_S", 0)
    run = Run(1)
    while not run.sent:
        await asyncio.sleep(0)
    if not has_responders:
        run.receive(Received(no_responders=1))
    await run.lines_sent()
    (warning,) = capsys.readouterr().err.splitlines()
    assert "still waiting for the acknowledgement of line 1" in warning
    assert ("channel list" in warning) != has_responders

    run.client.fail(ClientError(PUBLISH_TIMEOUT if has_responders else NO_RESPONDERS))
    problem, _ = await run.report()
    assert ("channel list" in problem) != has_responders


@pytest.mark.linux
async def test_acknowledged_payloads_are_not_kept_in_memory():
    def resident_bytes():
        return int(Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE

    link = SimpleNamespace(connection=SimpleNamespace(max_payload=2**21), write=lambda _: True)
    link.listen_to_reads = lambda _subject, receive: setattr(link, "receive", receive)
    publisher = Run.publisher(link, "foo", max_in_flight=1, on_answer=None)
    before = resident_bytes()
    for _ in range(100):
        guid = publisher.queue(b"x" * 2**20, "")
        publisher.send_unsent()
        link.receive(Received([PubAck(guid=guid).SerializeToString()]))
    assert resident_bytes() - before < 50 * 2**20
