"""Sends operator requests with arbitrary content. Each must get one response, and the server must keep serving."""

from importlib import import_module
from pkgutil import iter_modules
from typing import Any

from hypothesis import strategies as st

from server import protocol
from server.protocol.data_api import Number, Request, subject
from server.protocol.dead_letter import DeadLetter
from tests.support.leader.data_requests import answers, send
from tests.support.leader.harness import CLUSTER_ID, Leader, leading

MODULES = [import_module(one.name) for one in iter_modules(protocol.__path__, "server.protocol.")]
KINDS = [
    one
    for module in MODULES
    for one in vars(module).values()
    if isinstance(one, type) and issubclass(one, Request) and hasattr(one, "verb")
]
NAMES = sorted({name for kind in KINDS for name in kind.model_fields})

texts = st.sampled_from(
    ["a", "b", "dead", "A", "new", "*", ">", "a.*", "me", "d", "g", "first", "time", "sequence", "\ud800", "", "61"]
)
numbers = st.one_of(st.integers(-1, 12), st.sampled_from([2**31, 2**63 - 1, 2**63, 2**64, 10**30]))
values = st.one_of(texts, numbers, st.sampled_from([None, True, 1.5, [], {}]))


def requests(kind: type[Request]) -> st.SearchStrategy[tuple[str, dict[str, Any]]]:
    """Generate the fields of `kind`, so that the request is valid and reaches its handler, or arbitrary fields."""
    required, optional = {}, {}
    for name, field in kind.model_fields.items():
        if name != "sender":
            is_number = field.annotation in (int, Number | None)
            (required if field.is_required() else optional)[name] = numbers if is_number else texts
    likely = st.fixed_dictionaries(required, optional=optional)
    return st.tuples(st.just(kind.verb), st.one_of(likely, st.dictionaries(st.sampled_from(NAMES), values)))


inputs = st.lists(st.one_of(*map(requests, KINDS)), max_size=12)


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
        leader.loop.move(0.1)  # a measurement replies after its duration
        assert len(answers(leader)) == len(history)
        assert subject(CLUSTER_ID, ">") in leader.nats.subjects.values()
        you = leader.client("you")
        leader.take()
        you.publish("later")
        assert [one.error for one in leader.pub_acks()] == [""]
