"""Output shown to operators when messages are listed or republished, and when republishing stops early."""

import asyncio
import signal

import pytest
import typer

from server.admin.access.connection import ClusterAddress
from server.admin.access.retries import UnknownOutcomeError
from server.admin.messages import stored as messages
from server.admin.messages.stored import republish
from server.admin.terminal.output import fail
from server.errors import ServerError
from server.protocol import responses
from server.protocol.data_requests import ReadMessages
from server.protocol.republishing_requests import ReplayDeadLetters, RepublishMessages
from server.protocol.stan_pb2 import MsgProto


@pytest.mark.parametrize(
    ("payload", "expected"),
    [
        (b"", ""),
        (b"plain \\ ~", "plain \\ ~"),
        (b"\x1b[31mred\r\n", "\\x1b[31mred\\r\\n"),
        ("zwölf\u202e\n".encode(), "zwölf\\u202e\\n"),
        (b"a\x7f", "61 7f"),
        ("é\x00".encode(), "c3 a9 00"),
        ("a\x85".encode(), "61 c2 85"),
        (b"\xc3a\xa9", "c3 61 a9"),  # valid UTF-8 only without its ASCII character
    ],
)
def test_payload_is_listed_as_escaped_text_unless_it_is_binary(payload, expected):
    assert messages.line_text(payload, as_hex=False) == expected
    assert messages.line_text(payload, as_hex=True) == payload.hex(" ")


def test_each_message_has_its_own_time_within_and_across_seconds():
    times_ns = (0, 1, 250_000_000, 10**9, -1)
    assert [messages.time_text(MsgProto(timestamp=time_ns)) for time_ns in times_ns] == [
        "1970-01-01T00:00:00Z",
        "1970-01-01T00:00:00.000000001Z",
        "1970-01-01T00:00:00.25Z",
        "1970-01-01T00:00:01Z",
        "1969-12-31T23:59:59.999999999Z",
    ]


def answer(count: int, behind: int, last: int, **more: object) -> dict[str, object]:
    return {"count": count, "next": behind, "last": last, "damage": [], **more}


@pytest.fixture
def asked(monkeypatch):
    """Return a list of scripted replies, in which 0 stands for Ctrl-C, and the list of requests that were made."""
    script, requests = [], []

    class Data:
        async def request(self, request):
            requests.append(request)
            found = script.pop(0)
            while found == 0:
                signal.raise_signal(signal.SIGINT)
                await asyncio.sleep(0)  # a real request yields to the event loop
                found = script.pop(0)
            if isinstance(found, Exception):
                raise found
            if isinstance(found, str):
                raise ServerError(found)
            return request.parse_result(found)

    def run_requests(_place, run):
        try:
            return asyncio.run(run(Data()))
        except ServerError as error:
            fail(str(error))

    monkeypatch.setattr(messages, "run_requests", run_requests)
    inherited = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield script, requests
    signal.signal(signal.SIGINT, inherited)


def describe_progress(count: int, behind: int, *, is_certain: bool) -> str:
    return f"{count} up to {behind - 1}{'' if is_certain else ' or more'}"


def run(*, is_repeatable: bool = False) -> tuple[int, bool]:
    request = (
        ReplayDeadLetters(channel="foo") if is_repeatable else RepublishMessages(channel="foo", target="bar", first=1)
    )
    return republish(ClusterAddress(), request, describe_progress)


def test_each_request_continues_the_previous_one_up_to_the_initial_end_of_the_channel(asked):
    script, requests = asked
    script += [answer(4, 5, 9), answer(5, 10, 9)]
    assert run() == (9, True)
    assert [(one.first, one.last) for one in requests] == [(1, None), (5, 9)]


def test_dead_letter_replay_continues_with_the_next_leader_after_an_unknown_outcome(asked):
    script, requests = asked
    script += [{"end": 9, "first": 3, "next": 3, "messages": []}]
    script += [
        answer(2, 5, 9, stopped=responses.OUTCOME_UNKNOWN, stopped_code="outcome_unknown", uncertain=7),
        answer(2, 10, 9),
    ]
    assert run(is_repeatable=True) == (7, True)
    assert [type(one) for one in requests] == [ReadMessages, ReplayDeadLetters, ReplayDeadLetters]


@pytest.mark.spec("O644")
def test_message_copy_continues_with_the_next_leader_from_the_position_that_the_last_one_reported(asked):
    script, requests = asked
    script += [answer(4, 5, 9, stopped=responses.NOT_LEADER, stopped_code="not_leader"), answer(5, 10, 9)]
    assert run() == (9, True)
    assert requests[1].document() == {"channel": "foo", "target": "bar", "first": 5, "last": 9}


def test_skipped_damage_is_reported_and_makes_the_result_incomplete(asked, capsys):
    script, _ = asked
    script += [answer(4, 10, 9, damage=[[2, 6, "a\nb"]])]
    assert run() == (4, False)
    assert capsys.readouterr().err == "stan-admin: skipped unreadable messages 2 to 6: a\\nb\n"


@pytest.mark.parametrize(
    ("answers", "text"),
    [
        ([answer(4, 5, 9, stopped="full")], "full; 4 up to 4"),
        ([answer(4, 5, 9), answer(1, 6, 9, stopped="lost", uncertain=8)], "lost; 5 up to 5 or more"),
        ([answer(4, 5, 9), "no leader"], "no leader; 4 up to 4"),
        ([answer(4, 5, 9), UnknownOutcomeError("x")], f"{UnknownOutcomeError('x')}; 4 up to 4 or more"),
        (["no answer"], "no answer"),
    ],
)
def test_message_copy_that_stops_early_prints_how_far_it_got(asked, capsys, answers, text):
    script, _ = asked
    script += answers
    with pytest.raises(typer.Exit):
        run()
    assert capsys.readouterr().err == f"stan-admin: {text}\n"
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


def test_interrupted_copy_says_that_it_waits_for_its_position(asked, capsys):
    script, _ = asked
    script += [0, answer(4, 5, 9)]
    with pytest.raises(typer.Exit):
        run()
    waiting, result = capsys.readouterr().err.splitlines()
    assert waiting.startswith("stan-admin: waiting for the server to report")
    assert result == "stan-admin: interrupted; 4 up to 4"
    assert signal.getsignal(signal.SIGINT) is signal.default_int_handler


def test_interrupt_during_the_last_request_still_succeeds(asked):
    script, _ = asked
    script += [0, answer(9, 10, 9)]
    assert run() == (9, True)


def test_second_interrupt_exits_without_waiting_for_the_server(asked):
    script, _ = asked
    script += [0, 0]
    with pytest.raises(KeyboardInterrupt):
        run()


@pytest.mark.spec("O1561")
def test_copy_stops_if_its_channel_has_become_shorter(asked, capsys):
    script, _ = asked
    script += [answer(4, 5, 9), answer(0, 5, 2)]
    with pytest.raises(typer.Exit):
        run()
    assert 'channel "foo" was recreated before message 9 was reached; 4 up to 4' in capsys.readouterr().err
