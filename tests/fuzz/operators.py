"""Operator requests with arbitrary content: each gets one response, and the server keeps serving."""

from typing import Any

from hypothesis import strategies as st

from server.extensions.data_api.subjects import subject
from server.protocol.dead_letter import DeadLetter
from tests.support.data_requests import answers, send
from tests.support.leader_harness import CLUSTER_ID, Leader, leading

VERBS = {
    "read.channels": ("channel", "after keep before to"),
    "read.clients": ("client", ""),
    "read.durables": ("channel durable", "client group next"),
    "read.durables.all": ("channel", "after"),
    "read.log_time": ("reading", "channel"),
    "read.messages": ("channel", "first last to count since offset"),
    "change.channels.delete": ("channel id", "last"),
    "change.channels.purge": ("channel id first", ""),
    "change.clients.close": ("client", ""),
    "change.dead_letters.replay": ("channel", "first last"),
    "change.durables.remove": ("channel id", "offline_since_ns"),
    "change.durables.reset": ("channel id to", "value offline_since_ns"),
    "change.messages.copy": ("channel target", "first last"),
}
"""The required and the optional fields of each verb."""

NAMES = (
    "channel", "target", "client", "durable", "group", "id", "first", "last", "to", "count", "since",
    "offset", "keep", "before", "after", "value",
)  # fmt: skip

texts = st.sampled_from(
    ["a", "b", "dead", "A", "new", "*", ">", "a.*", "me", "d", "g", "first", "time", "sequence", "\ud800", ""]
)
numbers = st.one_of(st.integers(-1, 12), st.sampled_from([2**31, 2**63 - 1, 2**63, 2**64, 10**30]))
values = st.one_of(texts, numbers, st.sampled_from([None, True, 1.5, [], {}]))


def requests(verb: str) -> st.SearchStrategy[tuple[str, dict[str, Any]]]:
    """Generate the fields of `verb`, so that the request is valid and reaches its handler, or arbitrary fields."""
    required, optional = VERBS[verb]
    likely = st.fixed_dictionaries(
        {name: numbers if name in ("id", "first") else texts for name in required.split()},
        optional={name: texts if name in ("client", "group") else numbers for name in optional.split()},
    )
    return st.tuples(st.just(verb), st.one_of(likely, st.dictionaries(st.sampled_from(NAMES), values)))


inputs = st.lists(st.one_of(*map(requests, VERBS)), max_size=12)


def prepare(leader: Leader) -> None:
    """Create a few objects of every kind for the requests to act on."""
    me = leader.client()
    me.publish("a", 5)
    me.publish("b", 1)
    for source in ("a", "dead", "new"):
        leader.feed(me.publish_bytes("dead", message_reply=DeadLetter(source, 1, "d").encode()))
    leader.client("gone").subscribe("a", "in.gone", durable="d", group="g")
    me.subscribe("a", "in.me", durable="d")
    leader.take()


def check(history: list[tuple[str, dict[str, Any]]]) -> None:
    """Check that requests are answered, even when they overlap, and that publishers are served afterwards."""
    with leading(allow_data_requests=True) as leader:
        prepare(leader)
        for verb, fields in history:
            send(leader, verb, runs=False, **fields)
        leader.loop.run()
        assert len(answers(leader)) == len(history)
        assert subject(CLUSTER_ID, ">") in leader.nats.subjects.values()
        you = leader.client("you")
        leader.take()
        you.publish("later")
        assert [one.error for one in leader.pub_acks()] == [""]
