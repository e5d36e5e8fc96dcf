"""Requests that the server sends: each gets one reply, the first to arrive before the timeout."""

from types import SimpleNamespace

import pytest

from server.broker.outgoing_requests import OutgoingRequests
from server.nats.reader import Message
from tests.support.leader.bare_shell import BareShell
from tests.support.leader.harness import leading, parse_frames


class Asked(BareShell):
    def __init__(self):
        super().__init__()
        self.requests = OutgoingRequests(self.shell, "_INBOX.x", SimpleNamespace(handle=lambda *_, **__: None))
        self.answers = []

    def ask(self, timeout_s=1.0):
        self.requests.send("somebody", b"question", timeout_s, self.answers.append)
        self.loop.run()
        return parse_frames(self.nats.writes.pop())[0]

    def answer(self, frame, payload=b"", headers=b""):
        self.requests.handle(Message(1, frame.reply.encode(), b"", headers, payload))


@pytest.fixture
def asked():
    return Asked()


def test_only_the_first_reply_reaches_the_callback(asked):
    frame = asked.ask()
    assert (frame.subject, frame.payload) == ("somebody", b"question")
    assert frame.reply.startswith(asked.requests.subject.removesuffix("*"))
    asked.answer(frame, b"yes")
    asked.answer(frame, b"no")
    asked.loop.move(5)
    assert asked.answers == [b"yes"]
    assert asked.loop.timers() == []


def test_a_timeout_yields_none_and_a_late_reply_is_ignored(asked):
    frame = asked.ask(0.5)
    asked.loop.move(0.49)
    assert asked.answers == []
    asked.loop.move(0.01)
    asked.answer(frame, b"late")
    assert asked.answers == [None]


@pytest.mark.spec("B51", "B24")
@pytest.mark.parametrize(
    ("headers", "payload", "answer"),
    [
        (b"NATS/1.0 503\r\n\r\n", b"", None),
        (b"NATS/1.0 503 No Responders\r\n\r\n", b"", None),
        (b"NATS/1.0\r\nA: b\r\n\r\n", b"", b""),
        (b"", b"", b""),
    ],
)
def test_no_responders_status_is_not_a_reply_but_an_empty_payload_is(asked, headers, payload, answer):
    asked.answer(asked.ask(), payload, headers)
    assert asked.answers == [answer]


def test_each_request_has_its_own_reply_subject(asked):
    one, two = asked.ask(), asked.ask()
    assert one.reply != two.reply
    asked.answer(two, b"2")
    asked.answer(one, b"1")
    assert asked.answers == [b"2", b"1"]


def test_replies_to_an_earlier_process_are_ignored(asked):
    with leading() as first, leading() as second:
        assert first.leadership.components.requests.subject != second.leadership.components.requests.subject
    asked.ask()
    asked.requests.handle(Message(1, b"_INBOX.other.1", b"", b"", b"x"))
    assert asked.answers == []


def test_losing_leadership_cancels_requests_without_a_callback(asked):
    asked.ask()
    asked.shell.end()
    asked.loop.move(5)
    assert asked.answers == []
    assert asked.loop.timers() == []


@pytest.mark.spec("B401")
def test_requests_that_the_leader_has_sent_do_not_time_out_while_its_lease_has_lapsed(asked):
    """The leader reads no replies during that time, so each timeout restarts when the lease is renewed."""
    frame = asked.ask(1.0)
    asked.ask(2.0)
    asked.loop.move(0.9)
    asked.shell.suspend()
    asked.requests.send("somebody", b"", 3.0, asked.answers.append)
    asked.loop.move(1.9)
    assert asked.answers == []
    asked.shell.resume()
    asked.loop.move(0.9)
    asked.answer(frame, b"yes")
    assert asked.answers == [b"yes"]
    asked.loop.move(1.2)
    assert asked.answers == [b"yes", None]
    asked.loop.move(1)
    assert asked.answers == [b"yes", None, None]
    assert asked.loop.timers() == []
