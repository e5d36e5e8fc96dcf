"""The warning about the jobs of a closed durable that a new client ID does not get (B487)."""

import pytest

from server.config.models.model import StoreLimits
from server.protocol import stan_pb2 as pb
from tests.support.leader.harness import leading

QUEUE = StoreLimits(refuse_when_full=True)


def subscribe(leader, client_id, **options):
    client = leader.client(client_id)
    options = {"durable": "d", "start": pb.NewOnly, "ack_wait_s": 10**6} | options
    return client, client.subscribe("foo", client_id, **options)


def leave_backlog(leader, *old_ids, acked=(1, 3), closes=True, **options):
    """Publish five jobs. The client "ahead" finishes them all, and each of `old_ids` only those in `acked`."""
    old = [subscribe(leader, client_id, **options) for client_id in old_ids]
    ahead, subscription = subscribe(leader, "ahead", **options)
    ahead.publish("foo", 5)
    ahead.ack(subscription, 1, 2, 3, 4, 5)
    for client, subscription in old:
        client.ack(subscription, *acked)
        if closes:
            client.close()


def warnings(caplog):
    return [message for message in caplog.messages if "unfinished job(s)" in message]


@pytest.mark.spec("B487")
def test_the_skipped_jobs_are_logged_with_the_command_that_delivers_them(caplog):
    with leading(limits=QUEUE) as leader:
        leave_backlog(leader, "old")
        subscribe(leader, "new")
        assert leader.seqs("new") == []
    (line,) = warnings(caplog)
    assert line.startswith(
        'Channel "foo" keeps 3 unfinished job(s), sequences 2 to 5, for the closed durable "d" of client "old", '
        'and the new client "new" starts after them. To deliver everything from sequence 2 on to the new client, run: '
        "stan-admin durables reset foo d --client=new --to=2 --close-clients --cluster="
    )


@pytest.mark.spec("B487")
@pytest.mark.parametrize(
    ("limits", "backlog", "new"),
    [
        pytest.param(StoreLimits(), {}, {}, id="no work queue"),
        pytest.param(QUEUE, {"acked": (1, 2, 3, 4, 5)}, {}, id="no backlog"),
        pytest.param(QUEUE, {"closes": False}, {}, id="online"),
        pytest.param(QUEUE, {}, {"durable": "other"}, id="other name"),
        pytest.param(QUEUE, {}, {"durable": ""}, id="not durable"),
        pytest.param(QUEUE, {}, {"group": "g"}, id="queue group"),
        pytest.param(QUEUE, {}, {"start": pb.First}, id="earlier start"),
        pytest.param(StoreLimits(remove_acked=True, max_msgs=1), {"acked": (1, 5)}, {}, id="removed by a limit"),
    ],
)
def test_nothing_is_logged_unless_a_work_queues_jobs_are_skipped(limits, backlog, new, caplog):
    with leading(limits=limits) as leader:
        leave_backlog(leader, "old", **backlog)
        subscribe(leader, "new", **new)
    assert warnings(caplog) == []


@pytest.mark.spec("B487")
def test_nothing_is_logged_for_a_durable_that_resumes_or_gets_the_backlog(caplog):
    with leading(limits=QUEUE) as leader:
        leave_backlog(leader, "old", "older")
        subscribe(leader, "old")
        old, _ = subscribe(leader, "first", durable="alone")
        old.publish("foo", 1)
        old.close()
        subscribe(leader, "second", durable="alone")
        assert len(leader.seqs("second")) == 1
    assert warnings(caplog) == []


@pytest.mark.spec("B487")
def test_many_closed_durables_and_restarts_cause_one_line_a_minute(caplog):
    with leading(limits=QUEUE) as leader:
        leave_backlog(leader, *(f"old{number}" for number in range(30)))
        for number in range(20):
            subscribe(leader, f"new{number}")[0].close()
        (line,) = warnings(caplog)
        assert "29 more closed durable(s)" in line
        leader.loop.move(60)
        subscribe(leader, "last")
    _, line = warnings(caplog)
    assert "19 similar" in line
    assert "--client=last" in line


@pytest.mark.spec("B487")
@pytest.mark.parametrize(("name", "client_id"), [("d\0\n", "new"), ("d", "n" * 1000)], ids=["NUL", "long"])
def test_no_command_is_offered_for_a_name_that_it_cannot_carry(name, client_id, caplog):
    with leading(limits=QUEUE) as leader:
        leave_backlog(leader, "old", durable=name)
        leader.client(client_id).subscribe("foo", "inbox", durable=name, start=pb.NewOnly)
    (line,) = warnings(caplog)
    assert line.isprintable()
    assert len(line) < 1000
    assert "stan-admin" not in line
