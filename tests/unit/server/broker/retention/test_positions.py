"""Durables that share a name or change it, and the positions of those that unsubscribe (B473, B477)."""

import pytest

from server.broker.queue_mark import DEPARTURES_KEY, NAMES_MAX, POSITIONS_MAX, Departures, Position, position_key
from server.broker.requests.administration import Administration
from server.broker.retention.work_queues import POSITION_HOLD_S, WorkQueues
from server.config.models.model import StoreLimits
from server.protocol import stan_pb2 as pb
from server.protocol.data_api import Requester
from store.entries.operations import SetExtensionState
from store.machine.extension_state import VALUE_MAX_BYTES
from tests.support.leader.harness import leading

SERVICE = {"durable": "d", "start": pb.NewOnly, "ack_wait_s": 10**6}


def limits(*keep_for, remove_acked=True, **more):
    return StoreLimits(remove_acked=remove_acked, refuse_when_full=True, keep_for=keep_for, **more)


def share(leader):
    """Return two clients with one durable name, and mail's durable. Of three jobs, billing has finished only one."""
    billing, mail = leader.client("billing"), leader.client("mail")
    slow, fast = [one.subscribe("foo", one.client_id, **SERVICE) for one in (billing, mail)]
    mail.publish("foo", 3)
    billing.ack(slow, 1)
    mail.ack(fast, 1, 2, 3)
    return billing, mail, fast


def receives(leader, client, **options):
    inbox = f"again.{client.client_id}"
    client.subscribe("foo", inbox, **SERVICE | options)
    return leader.seqs(inbox)


def wait(leader, seconds=0):
    leader.wall_offset_ns += seconds * 10**9
    leader.loop.move(1.5)


def restart(leader):
    leader.crash()
    leader.restart()


def administration(leader):
    parts = leader.leadership.components
    return Administration(parts.clients, parts.subscriptions)


def given_up(caplog):
    return [message for message in caplog.messages if "gave up" in message]


@pytest.mark.spec("B477")
def test_a_client_that_returns_within_an_hour_gets_its_own_jobs():
    with leading(limits=limits()) as leader:
        billing, *_ = share(leader)
        billing.end("unsub", "foo", "billing")
        restart(leader)
        wait(leader, POSITION_HOLD_S - 60)
        assert receives(leader, billing) == ["2r1", "3r1"]
        wait(leader)
        assert not Departures.decode(leader.channel("foo").extension_state[DEPARTURES_KEY]).positions


@pytest.mark.spec("B470", "B477")
@pytest.mark.parametrize("clock_step_s", [0, -86400])
def test_a_position_delays_removal_for_an_hour_across_restarts(clock_step_s, caplog):
    with leading(limits=limits()) as leader:
        share(leader)[0].end("unsub", "foo", "billing")
        wait(leader, clock_step_s)
        wait(leader, POSITION_HOLD_S - 60)
        restart(leader)
        assert leader.channel("foo").count == 2
        wait(leader, 60)
        assert leader.channel("foo").count == 0
        assert given_up(caplog) == [
            (
                'Channel "foo" gave up 2 job(s) for a durable, which unsubscribed after sequence 1: '
                "it has not returned within an hour"
            )
        ]


@pytest.mark.spec("B477")
def test_a_position_outlasts_its_hour_while_its_jobs_are_stored():
    with leading(limits=limits(remove_acked=False)) as leader:
        billing, *_ = share(leader)
        billing.end("unsub", "foo", "billing")
        wait(leader, 2 * POSITION_HOLD_S)
        assert receives(leader, billing) == ["2r1", "3r1"]


@pytest.mark.spec("B475", "B477")
def test_a_publish_displaces_the_jobs_of_a_position(caplog):
    with leading(limits=limits(max_msgs=3)) as leader:
        billing, mail, _ = share(leader)
        billing.end("unsub", "foo", "billing")
        mail.publish("foo", 2)
        wait(leader)
        assert receives(leader, billing) == ["3r1", "4r1", "5r1"]
        assert given_up(caplog) == [
            (
                'Channel "foo" gave up 1 job(s) for "d" of client "billing", which unsubscribed after sequence 1: '
                "they were removed before it returned"
            )
        ]


@pytest.mark.spec("B477")
def test_the_oldest_position_makes_room_for_a_new_one(caplog):
    with leading(limits=limits()) as leader:
        billing, *_ = share(leader)
        billing.end("unsub", "foo", "billing")
        billing.publish("foo")
        for number in range(POSITIONS_MAX):
            assert not given_up(caplog)
            other = leader.client(f"c{number}")
            other.subscribe("foo", "in", durable="d", start=pb.LastReceived)
            other.end("unsub", "foo", "in")
        wait(leader)
        assert leader.channel("foo").first_seq == 4
        (message,) = given_up(caplog)
        assert '3 job(s) for "d" of client "billing"' in message


def test_full_tables_fit_into_one_value_that_a_later_release_may_extend():
    departures = Departures({position_key("d", str(n)): Position(2**63, 2**32 - 1) for n in range(POSITIONS_MAX)})
    for number in range(2 * NAMES_MAX):
        departures.note_last_floor(str(number), 2**63)
    assert len(departures.encode()) <= VALUE_MAX_BYTES
    assert Departures.decode(departures.encode() + b"more") == departures


def test_a_position_survives_a_subscribe_that_is_dropped_for_waiting():
    with leading(limits=limits()) as leader:
        billing, mail, _ = share(leader)
        billing.end("unsub", "foo", "billing")
        leader.log.is_applying_at_once = False
        mail.publish("foo")
        leader.feed(billing.subscribe_bytes("foo", "dropped", **SERVICE))
        leader.loop.move(3)
        leader.log.is_applying_at_once = True
        leader.log.apply_next()
        wait(leader)
        assert receives(leader, billing) == ["2r1", "3r1", "4r1"]


@pytest.mark.spec("B477")
def test_a_returning_client_does_not_inherit_the_acks_of_the_durable_that_it_replaces():
    with leading(limits=limits()) as leader:
        billing, mail, durable = share(leader)
        mail.publish("foo", 2)
        mail.ack(durable, 5)
        billing.end("unsub", "foo", "billing")
        mail.end("unsub", "foo", "mail")
        assert receives(leader, billing) == ["2r1", "3r1", "4r1", "5r1"]
        assert receives(leader, mail) == ["4r1", "5r1"]


@pytest.mark.spec("B477")
def test_listed_clients_that_leave_without_jobs_get_those_that_arrive_before_they_return():
    with leading(limits=limits("d")) as leader:
        billing, mail = clients = [leader.client("billing"), leader.client("mail")]
        for one in clients:
            one.subscribe("foo", one.client_id, **SERVICE)
        for one in clients:
            one.end("unsub", "foo", one.client_id)
        durable = billing.subscribe("foo", "in", **SERVICE)
        billing.publish("foo")
        billing.ack(durable, 1)
        wait(leader)
        assert receives(leader, mail) == ["1r1"]


def test_a_position_beyond_the_end_of_a_repaired_channel_is_lowered():
    with leading(limits=limits(remove_acked=False)) as leader:
        me = leader.client("me")
        me.subscribe("foo", "in", durable="other")
        value = Departures({position_key("d", "me"): Position(9, 0)}).encode()
        batches = leader.leadership.components.batches
        batches.add(SetExtensionState(leader.channel("foo").channel_id, DEPARTURES_KEY, value))
        leader.loop.run()
        restart(leader)
        me.publish("foo")
        restart(leader)
        assert receives(leader, me) == [1]


@pytest.mark.spec("B473")
@pytest.mark.parametrize("verb", ["unsub", "subclose"])
def test_a_closed_durable_does_not_make_the_next_client_repeat_finished_jobs(verb):
    with leading(limits=limits()) as leader:
        crashed, worker, _ = share(leader)
        crashed.close()
        worker.end(verb, "foo", "mail")
        worker.publish("foo")
        restart(leader)
        assert receives(leader, leader.client("next")) == [4]
        assert leader.channel("foo").first_seq <= 2


@pytest.mark.spec("B473")
def test_a_new_client_gets_the_jobs_of_an_online_namesake_that_it_may_replace():
    with leading(limits=limits()) as leader:
        share(leader)
        assert receives(leader, leader.client("billing2")) == ["2r1", "3r1"]


@pytest.mark.spec("B473")
def test_a_namesake_that_skipped_jobs_under_an_earlier_release_is_not_the_furthest_position(monkeypatch):
    with leading(limits=limits()) as leader:
        old = leader.client("old")
        old.subscribe("foo", "in.old", **SERVICE)
        old.publish("foo")
        old.close()
        with monkeypatch.context() as earlier:
            earlier.setattr(WorkQueues, "begin", lambda *arguments: (arguments[-1], 0))
            leader.client("skips").subscribe("foo", "in.skips", **SERVICE)
        restart(leader)
        assert receives(leader, leader.client("new")) == ["1r1"]


def test_a_reset_rewinds_the_next_client_of_the_name():
    with leading(limits=limits(remove_acked=False)) as leader:
        billing, mail, _ = share(leader)
        billing.close()
        mail.end("unsub", "foo", "mail")
        (durable,) = leader.store.state.subscriptions.values()
        administration(leader).reset_durable(
            durable, pb.SubscriptionRequest(startPosition=pb.First), Requester(), lambda _: None
        )
        assert receives(leader, leader.client("new")) == ["1r1", "2r1", "3r1"]


@pytest.mark.spec("B473")
@pytest.mark.parametrize("is_removed", [False, True])
def test_a_renamed_service_gets_the_flag_on_the_jobs_of_its_former_name(is_removed):
    with leading(limits=limits("d:old", "report")) as leader:
        me = leader.client()
        me.subscribe("foo", "in.report", durable="report")
        old = me.subscribe("foo", "in.old", group="old", **SERVICE)
        me.publish("foo", 2)
        me.ack(old, 1, 2)
        me.end("subclose", "foo", "in.old")
        me.publish("foo")
        leader.leadership.adopt_limits(limits("d:new", "report"))
        leader.loop.run()
        if is_removed:
            administration(leader).remove_durable(*leader.store.state.groups.values(), Requester(), lambda _: None)
            leader.loop.run()
        assert receives(leader, me, group="new") == ["1r1", "2r1", 3]


@pytest.mark.spec("B477")
@pytest.mark.parametrize("start", [pb.First, pb.LastReceived])
@pytest.mark.parametrize("options", [{}, {"durable": "other"}, {"durable": "", "group": "g"}])
def test_a_position_keeps_finished_jobs_for_no_other_worker(start, options):
    with leading(limits=limits()) as leader:
        billing, *_ = share(leader)
        billing.end("unsub", "foo", "billing")
        wait(leader)
        assert receives(leader, leader.client("next"), start=start, **options) == []
        assert receives(leader, billing, start=start) == ["2r1", "3r1"]


@pytest.mark.spec("B477")
def test_a_position_hides_neither_unfinished_jobs_nor_those_within_min_age():
    with leading(limits=limits(min_age_ns=60 * 10**9)) as leader:
        billing, mail, durable = share(leader)
        billing.end("unsub", "foo", "billing")
        wait(leader, 100)
        mail.publish("foo", 2)
        mail.ack(durable, 4)
        early = leader.client("early")
        assert receives(leader, early, durable="", group="g", start=pb.First) == [4, 5]
        early.close()
        wait(leader, 100)
        assert receives(leader, leader.client("late"), durable="", group="g", start=pb.First) == [5]


@pytest.mark.spec("B477")
def test_finished_jobs_stay_hidden_between_the_end_of_the_hour_and_their_removal():
    with leading(limits=limits()) as leader:
        billing, *_ = share(leader)
        billing.end("unsub", "foo", "billing")
        wait(leader)
        leader.wall_offset_ns += POSITION_HOLD_S * 10**9
        assert receives(leader, leader.client("next"), start=pb.First) == []


@pytest.mark.spec("B477")
def test_a_plain_subscription_reads_the_jobs_of_a_position():
    with leading(limits=limits()) as leader:
        share(leader)[0].end("unsub", "foo", "billing")
        wait(leader)
        assert receives(leader, leader.client("viewer"), durable="", start=pb.First) == [2, 3]


def mark(leader):
    return leader.leadership.components.channels.get("foo").mark


def test_durables_that_have_finished_their_jobs_leave_no_position_or_floor():
    with leading(limits=limits()) as leader:
        billing, mail, _ = share(leader)
        mail.end("unsub", "foo", "mail")
        (slow,) = leader.store.state.subscriptions.values()
        billing.ack(slow, 2, 3)
        billing.end("unsub", "foo", "billing")
        assert mark(leader).departures == Departures()


def test_a_returning_client_keeps_its_position_although_the_table_is_full(monkeypatch):
    monkeypatch.setattr("server.broker.retention.work_queues.POSITIONS_MAX", 2)
    with leading(limits=limits()) as leader:
        billing, mail, _ = share(leader)
        billing.end("unsub", "foo", "billing")
        mail.publish("foo")
        other = leader.client("other")
        other.subscribe("foo", "other", **SERVICE)
        other.end("unsub", "foo", "other")
        mail.end("unsub", "foo", "mail")
        assert receives(leader, billing) == ["2r1", "3r1", "4r1"]


def test_resumed_durables_do_not_accumulate_in_the_mark(monkeypatch):
    monkeypatch.setattr("server.broker.retention.work_queues.UNSUBSCRIBED_MAX", 2)
    with leading(limits=limits("d")) as leader:
        me = leader.client()
        for _ in range(6):
            me.subscribe("foo", "in", **SERVICE)
            me.end("unsub", "foo", "in")
        assert len(mark(leader).unsubscribed) <= 2


def test_a_queue_group_leaves_no_position_while_it_has_members():
    with leading(limits=limits("listed")) as leader:
        me = leader.client()
        for inbox in ("one", "two"):
            me.subscribe("foo", inbox, group="g", **SERVICE)
        me.publish("foo", 2)
        me.end("unsub", "foo", "one")
        assert mark(leader).departures == Departures()


def test_removing_a_durable_of_a_plain_channel_stores_no_mark():
    with leading() as leader:
        _, mail, durable = share(leader)
        mail.close()
        administration(leader).remove_durable(durable, Requester(), lambda _: None)
        wait(leader)
        assert (len(leader.store.state.subscriptions), leader.channel("foo").extension_state) == (1, {})


def test_jobs_of_a_namesake_whose_close_is_not_applied_are_flagged_as_redelivered():
    with leading(limits=limits()) as leader:
        old, new = leader.client("old"), leader.client("new")
        old.subscribe("foo", "old", **SERVICE)
        old.publish("foo", 2)
        leader.feed(old.end_bytes("subclose", "foo", "old") + new.subscribe_bytes("foo", "new", **SERVICE))
        assert leader.seqs("new") == ["1r1", "2r1"]


def test_an_obsolete_position_makes_room_before_the_oldest_one(monkeypatch, caplog):
    monkeypatch.setattr("server.broker.retention.work_queues.POSITIONS_MAX", 2)
    with leading(limits=limits()) as leader:
        billing, mail, _ = share(leader)
        leader.client("other").subscribe("foo", "other", **SERVICE)
        billing.end("unsub", "foo", "billing")
        mail.publish("foo")
        mark(leader).departures.positions[position_key("d", "other")] = Position(3, 0)
        mail.end("unsub", "foo", "mail")
        assert not given_up(caplog)
        assert receives(leader, billing) == ["2r1", "3r1", "4r1"]
