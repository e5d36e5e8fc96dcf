"""Debug log lines for the lifecycle of clients and subscriptions (O216, O217)."""

import logging

import pytest

from server.protocol import stan_pb2 as pb
from tests.support.leader.harness import Client, leading


@pytest.fixture
def lines(caplog):
    """Return a function that returns the debug lines about clients since its last call."""
    caplog.set_level(logging.DEBUG, logger="server")

    def take():
        found = [one for one in caplog.messages if one.startswith("[Client:")]
        caplog.clear()
        return found

    return take


@pytest.mark.spec("O217")
def test_lifecycle_of_plain_and_durable_subscriptions_is_logged(leader, lines):
    me = leader.client()
    me.publish("foo", 3)
    lines()
    me.subscribe("foo", "in")
    me.subscribe("foo", "in.d", durable="d", start=pb.NewOnly)
    me.publish("foo")
    me.end("unsub", "foo", "in")
    me.end("subclose", "foo", "in.d")
    me.subscribe("foo", "in.e", durable="d")
    me.end("unsub", "foo", "in.e")
    assert lines() == [
        "[Client:me] Started new subscription, subject=foo, inbox=in, subid=1, sending from beginning, seq=1",
        (
            "[Client:me] Started new durable subscription, subject=foo, inbox=in.d, durable=d, subid=2, "
            "sending new-only, seq=4"
        ),
        "[Client:me] Removed subscription, subject=foo, inbox=in, subid=1",
        "[Client:me] Suspended durable subscription, subject=foo, inbox=in.d, durable=d, subid=2",
        "[Client:me] Resumed durable subscription, subject=foo, inbox=in.e, durable=d, subid=2",
        "[Client:me] Redelivering to subid=2, durable=d",
        "[Client:me] Removed durable subscription, subject=foo, inbox=in.e, durable=d, subid=2",
    ]


@pytest.mark.spec("O217")
@pytest.mark.parametrize(("durable", "kind", "name"), [("", "queue", "g"), ("d", "durable queue", "d:g")])
def test_lifecycle_of_queue_groups_is_logged(leader, lines, durable, kind, name):
    me = leader.client()
    me.publish("foo", 2)
    lines()
    for inbox in ("in.1", "in.2"):
        me.subscribe("foo", inbox, durable=durable, group="g")
    me.end("subclose", "foo", "in.2")
    me.end("subclose", "foo", "in.1")
    me.subscribe("foo", "in.3", durable=durable, group="g")
    me.end("unsub", "foo", "in.3")
    rest = f"{kind} subscription, subject=foo, inbox=in"
    again = [
        f"[Client:me] Resumed {rest}.3, queue={name}, subid=3",
        f"[Client:me] Redelivering to subid=3, durable={name}",
    ]
    anew = [f"[Client:me] Started new {rest}.3, queue={name}, subid=3, sending from beginning, seq=1"]
    assert lines() == [
        f"[Client:me] Started new {rest}.1, queue={name}, subid=1, sending from beginning, seq=1",
        f"[Client:me] Added member to {rest}.2, queue={name}, subid=2",
        f"[Client:me] Removed member from {rest}.2, queue={name}, subid=2",
        f"[Client:me] {'Suspended' if durable else 'Removed'} {rest}.1, queue={name}, subid=1",
        *(again if durable else anew),
        f"[Client:me] Removed {rest}.3, queue={name}, subid=3",
    ]


@pytest.mark.spec("O216", "O217")
@pytest.mark.parametrize("is_timed_out", [False, True])
def test_closing_a_client_logs_its_subscriptions_and_then_the_client(leader, lines, is_timed_out):
    me, you = leader.client(), leader.client("you")
    you.subscribe("foo", "in.0", group="g")
    me.subscribe("foo", "in.1")
    me.subscribe("foo", "in.2", durable="d")
    for inbox in ("in.3", "in.4"):
        me.subscribe("foo", inbox, durable="d", group="g")
    me.subscribe("foo", "in.5", group="g")
    lines()
    if is_timed_out:
        leader.leadership.components.clients.time_out("me")
        leader.loop.run()
    else:
        me.close()
    assert lines() == [
        *["[Client:me] Timed out on heartbeats"] * is_timed_out,
        "[Client:me] Removed subscription, subject=foo, inbox=in.1, subid=2",
        "[Client:me] Suspended durable subscription, subject=foo, inbox=in.2, durable=d, subid=3",
        "[Client:me] Removed member from durable queue subscription, subject=foo, inbox=in.3, queue=d:g, subid=4",
        "[Client:me] Suspended durable queue subscription, subject=foo, inbox=in.4, queue=d:g, subid=5",
        "[Client:me] Removed member from queue subscription, subject=foo, inbox=in.5, queue=g, subid=6",
        "[Client:me] Closed (Inbox=hb.me)",
    ]


@pytest.mark.spec("O216")
def test_replacing_a_client_is_logged(leader, lines):
    leader.client()
    new = Client(leader, "me", "hb.new")
    lines()
    leader.feed(new.connect_bytes() + Client(leader, "me", "hb.third").connect_bytes())
    (probe,) = leader.take("hb.me")
    leader.answer_request(probe, status="503")
    assert lines() == [
        "[Client:me] Connect failed; already connected",
        "[Client:me] Closed (Inbox=hb.me)",
        "[Client:me] Replaced old client (Inbox=hb.new)",
    ]


@pytest.mark.spec("O217", "B268")
def test_redelivery_skipped_for_a_missed_heartbeat_is_logged(lines):
    with leading(hb_interval_ns=10**9, hb_timeout_ns=10**8, hb_fail_count=100) as leader:
        me = leader.client()
        me.subscribe("foo", "in", ack_wait_s=3)
        me.publish("foo")
        leader.loop.move(4)
        assert "[Client:me] Skipping redelivery to subid=1 due to missed client heartbeat" in lines()
