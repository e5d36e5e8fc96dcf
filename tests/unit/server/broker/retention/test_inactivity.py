"""Deletion of inactive channels: what keeps a channel active, and what happens if the deletion fails."""

from unittest.mock import patch

import pytest

from server.broker.retention.inactivity import SEARCH_MAX_COUNT
from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from server.protocol.dead_letter import DeadLetter
from store.entries.operations import DeleteChannel
from tests.support.leader.harness import damage, leading

S = 10**9
HOUR_NS = 3600 * S


@pytest.fixture
def idling():
    """Yield a leader that deletes channels after 10 s of inactivity."""
    with leading(limits=StoreLimits(max_inactivity_ns=10 * S), hb_interval_ns=10**15) as leader:
        yield leader


def held(channel):
    return channel.first_seq, channel.last_seq


def restart_with(leader, **limits):
    """Restart the leader cleanly with only these limits."""
    leader.stop()
    leader.options = leader.options.model_copy(update={"limits": StoreLimits(**limits)})
    leader.restart()


@pytest.mark.spec("B337")
def test_an_active_channel_is_checked_once_per_interval_and_not_per_publish(idling, monkeypatch):
    me = idling.client()
    me.subscribe("foo", "in")
    inactivity = idling.leadership.components.sweeper.inactivity
    looks, has_consumers = [], inactivity.has_consumers
    monkeypatch.setattr(
        type(inactivity), "has_consumers", lambda _, channel: looks.append(channel.name) or has_consumers(channel)
    )
    for _ in range(100):
        idling.loop.move(0.5)
        me.publish("foo")
    assert 4 <= len(looks) <= 5


@pytest.mark.spec("B338")
def test_a_channel_created_by_a_refused_subscribe_is_also_deleted(idling):
    me = idling.client()
    idling.feed(me.subscribe_bytes("foo", "in", fields={"qGroup": "g", "durableName": "a:b"}))
    assert "foo" in idling.store.state.channels
    idling.loop.move(10.3)
    assert "foo" not in idling.store.state.channels


@pytest.mark.spec("B336")
def test_an_uncommitted_publish_prevents_the_deletion(idling):
    me = idling.client()
    me.publish("foo")
    idling.loop.move(9.9)
    idling.log.is_applying_at_once = False
    me.publish("foo")
    me.publish("foo")
    idling.loop.move(1)
    while idling.log.proposed:
        idling.log.apply_next()
        idling.loop.run()
    assert [ack.error for ack in idling.pub_acks()] == ["", "", ""]
    assert idling.channel("foo").last_seq == 3


@pytest.mark.spec("B339")
def test_publishes_and_subscribes_are_refused_while_an_inactive_channel_is_being_deleted(idling):
    """A publish that was acknowledged at that point would be deleted with the channel."""
    me = idling.client()
    for _ in range(3):
        me.publish("foo")  # the next one takes the fast path
    idling.pub_acks()
    idling.loop.move(9.9)
    idling.log.is_applying_at_once = False
    idling.loop.move(0.4)
    assert [type(one) for one in idling.log.proposed[0].operations] == [DeleteChannel]
    me.publish("foo", 2)
    idling.feed(me.subscribe_bytes("foo", "in"))
    assert [ack.error for ack in idling.pub_acks()] == [responses.CHANNEL_IS_BEING_DELETED] * 2
    assert idling.answer("r.sub.in", pb.SubscriptionResponse).error == responses.CHANNEL_IS_BEING_DELETED
    idling.log.apply_next()
    idling.log.is_applying_at_once = True
    me.publish("foo")
    assert [ack.error for ack in idling.pub_acks()] == [""]
    assert held(idling.channel("foo")) == (1, 1)


@pytest.mark.spec("B338")
def test_an_uncommitted_subscribe_prevents_the_deletion(idling):
    me = idling.client()
    me.subscribe("foo", "in", durable="d")
    me.publish("foo")
    me.end("subclose", "foo", "in")
    idling.loop.move(9.9)
    idling.log.is_applying_at_once = False
    idling.feed(me.subscribe_bytes("foo", "in2", durable="d"))
    idling.loop.move(5)
    while idling.log.proposed:
        idling.log.apply_next()
        idling.loop.run()
    assert idling.answer("r.sub.in2", pb.SubscriptionResponse).error == ""
    assert "foo" in idling.store.state.channels


@pytest.mark.spec("B338")
def test_a_subscription_that_is_closed_before_it_is_applied_counts_as_activity(idling):
    me = idling.client()
    me.publish("foo")
    idling.loop.move(9)
    idling.log.is_applying_at_once = False
    idling.feed(me.subscribe_bytes("foo", "in"))
    idling.feed(me.close_bytes())
    idling.log.is_applying_at_once = True
    idling.log.apply_next()
    idling.loop.move(9)
    assert "foo" in idling.store.state.channels
    idling.loop.move(11)
    assert "foo" not in idling.store.state.channels


@pytest.mark.spec("B338")
def test_a_restart_resets_the_inactivity_timers(idling):
    idling.client().publish("foo")
    idling.loop.move(9)
    idling.stop()
    idling.restart()
    idling.loop.move(9.5)
    assert "foo" in idling.store.state.channels
    idling.loop.move(1)
    assert "foo" not in idling.store.state.channels


@pytest.mark.spec("B336", "B333")
def test_per_channel_max_inactivity_overrides_the_global_one():
    channels = {
        "short.>": ChannelLimits(max_inactivity_ns=5 * S),
        "long": ChannelLimits(max_inactivity_ns=60 * S),
        "never": ChannelLimits(max_inactivity_ns=-1),
        "short.never": ChannelLimits(max_inactivity_ns=0),
    }
    with leading(limits=StoreLimits(max_inactivity_ns=20 * S, channels=channels), hb_interval_ns=10**15) as leader:
        me = leader.client()
        for name in ("short.x.y", "other", "long", "never", "short.never"):
            me.publish(name)
        gone_after = {}
        for tenth in range(1, 1001):
            leader.loop.move(0.1)
            for name in {"short.x.y", "other", "long", "never", "short.never"} - set(leader.store.state.channels):
                gone_after.setdefault(name, tenth // 10)
        assert gone_after == {"short.x.y": 5, "other": 20, "long": 60}
        restart_with(leader, channels={"never": ChannelLimits(max_inactivity_ns=2 * S)})
        leader.loop.move(1.5)
        assert list(leader.store.state.channels) == ["never", "short.never"]
        leader.loop.move(0.5)
        assert list(leader.store.state.channels) == ["short.never"]


@pytest.mark.spec("B338", "O509")
def test_inactivity_timer_starts_when_the_last_subscriber_times_out():
    with leading(
        limits=StoreLimits(max_inactivity_ns=10 * S), hb_interval_ns=30 * S, hb_timeout_ns=S, hb_fail_count=0
    ) as leader:
        leader.client().subscribe("foo", "in")
        leader.loop.move(29)
        assert leader.store.state.clients
        while leader.store.state.clients:
            leader.loop.move(0.1)
        leader.loop.move(9.8)
        assert "foo" in leader.store.state.channels
        leader.loop.move(0.5)
        assert "foo" not in leader.store.state.channels


@pytest.mark.spec("B395", "O509")
@pytest.mark.parametrize("is_told_first", [True, False])
def test_uncommitted_deletion_of_an_inactive_channel_is_retried_by_the_next_leader(idling, caplog, is_told_first):
    """The next leader first waits for a whole max_inactivity, and no error is logged."""
    me = idling.client()
    me.publish("foo", 3)
    idling.log.is_applying_at_once = False
    idling.loop.move(10.3)
    assert len(idling.log.proposed) == 1
    idling.lose(is_told_first=is_told_first)
    assert [one for one in caplog.records if one.levelname == "ERROR"] == []
    assert idling.loop.timers() == []
    idling.log.is_applying_at_once = True
    idling.regain()
    idling.loop.move(9.6)
    assert held(idling.channel("foo")) == (1, 3)
    idling.loop.move(0.6)
    assert "foo" not in idling.store.state.channels


@pytest.mark.spec("O509", "B339")
def test_a_refused_deletion_is_logged_and_retried_after_the_same_interval(idling, caplog):
    me = idling.client()
    me.publish("foo", 3)
    idling.log.is_applying_at_once = False
    idling.loop.move(10.3)
    idling.log.refuse_next("not now")
    idling.log.is_applying_at_once = True
    errors = [one.getMessage() for one in caplog.records if one.levelname == "ERROR"]
    assert errors == ['Error deleting channel "foo": not now']
    assert held(idling.channel("foo")) == (1, 3)
    idling.loop.move(9.6)
    assert "foo" in idling.store.state.channels
    idling.loop.move(0.4)
    assert "foo" not in idling.store.state.channels


@pytest.mark.spec("B339")
def test_a_channel_is_usable_again_after_its_deletion_was_refused(idling):
    me = idling.client()
    me.publish("foo", 3)
    idling.log.is_applying_at_once = False
    idling.loop.move(10.2)
    idling.log.refuse_next("not now")
    idling.log.is_applying_at_once = True
    idling.pub_acks()
    me.publish("foo")
    assert [ack.error for ack in idling.pub_acks()] == [""]
    me.subscribe("foo", "in")
    assert idling.seqs("in") == [1, 2, 3, 4]
    idling.loop.move(30)
    assert held(idling.channel("foo")) == (1, 4)


@pytest.mark.spec("O215", "B336")
def test_a_recreated_channel_can_warn_about_its_limits_again():
    with leading(limits=StoreLimits(max_msgs=2, max_inactivity_ns=10 * S), hb_interval_ns=10**15) as leader:
        me = leader.client()
        me.publish("foo", 3)
        first = leader.channel("foo")
        warnings = leader.leadership.components.sweeper.limit_warnings
        assert warnings.appended(first) is None
        leader.loop.move(10.3)
        assert "foo" not in leader.store.state.channels
        assert warnings.appended(first) is not None


@pytest.mark.spec("B336")
def test_a_deleted_channel_leaves_no_expiry_check_and_no_limits_behind():
    with leading(limits=StoreLimits(max_age_ns=HOUR_NS, max_inactivity_ns=10 * S), hb_interval_ns=10**15) as leader:
        leader.client().publish("foo", 3)
        leader.loop.move(10.3)
        assert leader.store.state.channels == {}
        looks = []
        leader.leadership.shell.wall_ns = lambda: looks.append(1) or leader.wall_ns()
        leader.loop.move(5000)
        assert len(looks) <= 1, "what was started already"
        with pytest.raises(KeyError):
            leader.leadership.components.channels.limits.of("foo")


# ---- dead letters

LETTER = DeadLetter("foo", 1).encode()
DEAD_LETTERS = StoreLimits(max_inactivity_ns=10 * S, max_deliveries=1, dead_letters="dead.{channel}")


def give_up_one(leader):
    """Turn one message of foo into a dead letter, and leave foo unused."""
    me = leader.client()
    me.subscribe("foo", "in", ack_wait_s=1)
    me.publish("foo")
    leader.loop.move(3)
    me.close()
    assert held(leader.channel("dead.foo")) == (1, 1)


def store(leader, name, *replies, data=b"data"):
    """Store a message with each of these reply fields."""
    roles = leader.leadership.components
    for reply in replies:
        roles.batches.publish(roles.channels.find_or_create(name), reply, data)
    leader.client(f"publisher-{name}").publish(name)


@pytest.mark.spec("O680")
def test_an_inactive_channel_with_dead_letters_is_not_deleted():
    """This holds even after a subscriber has read them, and after a restart without dead-letter settings."""
    with leading(limits=DEAD_LETTERS, hb_interval_ns=10**15) as leader:
        give_up_one(leader)
        leader.loop.move(35)
        assert list(leader.store.state.channels) == ["dead.foo"]
        reader = leader.client("reader")
        reader.ack(reader.subscribe("dead.foo", "reader"), 1)
        reader.close()
        restart_with(leader, max_inactivity_ns=10 * S)
        leader.loop.move(35)
        assert held(leader.channel("dead.foo")) == (1, 1)


@pytest.mark.spec("O680")
def test_channel_is_deleted_once_its_dead_letters_have_expired():
    with leading(limits=DEAD_LETTERS.model_copy(update={"max_age_ns": 30 * S}), hb_interval_ns=10**15) as leader:
        give_up_one(leader)
        leader.loop.move(25)
        assert "dead.foo" in leader.store.state.channels
        leader.loop.move(15)
        assert leader.store.state.channels == {}


@pytest.mark.spec("O680")
def test_inactive_channel_is_searched_for_dead_letters_in_bounded_reads_and_kept_if_it_has_one(idling):
    """The next check needs only one read. Messages that merely resemble dead letters do not count."""
    others = [""] * (2 * SEARCH_MAX_COUNT + 1)
    store(idling, "mixed", *others, LETTER, *others)
    store(idling, "plain", *others, "_STAN.dead?", data=LETTER.encode())
    counts, read = [], idling.store.reads.read_messages

    def read_messages(*arguments):
        found = read(*arguments)
        counts.append(len(found[1]))
        return found

    idling.store.reads.read_messages = read_messages
    idling.loop.move(11)
    assert list(idling.store.state.channels) == ["mixed"]
    assert max(counts) <= SEARCH_MAX_COUNT
    counts.clear()
    idling.loop.move(10)
    assert len(counts) == 1


@pytest.mark.spec("O680")
def test_inactive_channel_is_not_deleted_while_it_is_unreadable(idling, caplog):
    """The channel may hold dead letters. It is deleted once it can be read and holds none."""
    idling.client().publish("foo")
    _, repair = damage(idling)
    idling.loop.move(11)
    assert "foo" in idling.store.state.channels
    assert 'Inactive channel "foo" is not deleted' in caplog.text
    repair()
    idling.loop.move(11)
    assert idling.store.state.channels == {}


@pytest.mark.spec("B338", "B401")
def test_inactivity_check_interrupted_by_a_lapsed_lease_spares_a_channel_with_an_unread_publish(idling, monkeypatch):
    """A leader does not process client requests while its lease has lapsed.

    A channel may then only seem inactive, so after the lease is renewed, the leader must process the waiting publishes
    before it deletes a channel.
    """
    me = idling.client()
    me.publish("foo")
    me.publish("bar")
    monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
    idling.log.is_applying_at_once = False
    idling.loop.now_ns += 11 * S
    idling.loop.iterate()  # the first time slice checks one channel
    idling.leadership.suspend()
    idling.loop.run()
    idling.leadership.resume()
    me.publish("bar")
    idling.log.is_applying_at_once = True
    idling.log.apply_next()
    idling.loop.move(1)
    assert {name: held(one) for name, one in idling.store.state.channels.items()} == {"bar": (1, 2)}


@pytest.mark.spec("O509")
def test_no_channel_is_deleted_during_a_reload_that_removes_max_inactivity(idling, monkeypatch):
    """A check that was scheduled under the old limit can become due before the reload has cancelled it."""
    me = idling.client()
    me.subscribe("foo", "in")
    me.publish("foo")
    me.publish("bar")
    idling.loop.move(9)
    me.publish("bar")
    monkeypatch.setattr("server.runtime.time_slices.TIME_SLICE_NS", 0)
    idling.leadership.adopt_limits(StoreLimits())
    idling.loop.now_ns += 2 * S
    idling.loop.move(1)
    assert sorted(idling.store.state.channels) == ["bar", "foo"]


def test_a_channel_that_is_deleted_while_its_mirror_drains_is_not_deleted_again():
    with leading(limits=StoreLimits(max_inactivity_ns=10**9)) as leader:
        leader.client().publish("foo")
        channels = leader.leadership.components.channels
        with patch.object(type(channels.bridge), "drain") as drain:
            leader.loop.move(2)
        channels.delete("foo", lambda _: None)
        leader.loop.run()
        leader.log.applied.clear()
        *_, on_drained = drain.call_args.args
        on_drained()
        leader.loop.move(2)
        assert leader.log.applied == []
