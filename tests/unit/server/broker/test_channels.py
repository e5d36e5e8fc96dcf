"""Which channels exist when a leader starts serving, and which new ones are allowed."""

import pytest

from server.config.models.channel_limits import ChannelLimits
from server.config.models.model import StoreLimits
from server.protocol import responses
from server.protocol import stan_pb2 as pb
from store.entries.operations import CreateChannel, LeaderLimits, SetLimits
from store.entries.operations import Limits as StoredLimits
from tests.support.leader.harness import leading

DEFAULTS = LeaderLimits(max_subs=1000, max_age_ns=0, max_inactivity_ns=0)


def applied(leader, kind):
    return [one for operations in leader.log.applied for one in operations if isinstance(one, kind)]


def creations(leader):
    return applied(leader, CreateChannel)


def restart_with(leader, **limits):
    """Restart the leader cleanly with only these limits."""
    leader.stop()
    leader.options = leader.options.model_copy(update={"limits": StoreLimits(**limits)})
    leader.log.applied.clear()
    leader.restart()


def subscribe_error(leader, client, channel, **options):
    leader.feed(client.subscribe_bytes(channel, "in", **options))
    return leader.answer("r.sub.in", pb.SubscriptionResponse).error


@pytest.mark.spec("B64")
def test_concurrent_requests_create_a_channel_once(leader):
    me = leader.client()
    leader.log.is_applying_at_once = False
    me.publish("foo")
    leader.feed(me.publish_bytes("foo") + me.subscribe_bytes("foo", "in") + me.publish_bytes("bar"))
    while leader.log.proposed:
        leader.log.apply_next()
        leader.loop.run()
    assert [(one.name, one.channel_id) for one in creations(leader)] == [("foo", 1), ("bar", 2)]


@pytest.mark.spec("B63")
def test_a_channel_name_that_differs_only_by_case_is_refused(leader):
    me = leader.client()
    text = responses.case_conflict("FOO", "foo")
    leader.feed(me.publish_bytes("foo") + me.publish_bytes("FOO"))
    assert sorted(ack.error for ack in leader.pub_acks()) == ["", text]
    leader.stop()
    leader.restart()
    leader.feed(me.subscribe_bytes("FOO", "in"))
    assert leader.answer("r.sub.in", pb.SubscriptionResponse).error == text
    assert list(leader.store.state.channels) == ["foo"]


@pytest.mark.spec("O214")
def test_refused_channel_creations_are_logged_once_per_second_with_a_count(caplog):
    with leading(limits=StoreLimits(max_channels=1)) as leader:
        me = leader.client()
        me.publish("a")
        for _ in range(2):
            for number in range(100):
                leader.feed(me.publish_bytes(f"p{number}") + me.subscribe_bytes(f"s{number}", "in"))
            leader.loop.move(1)
        leader.feed(me.publish_bytes("last"))
        assert [line for line in caplog.messages if line.startswith("Creating")] == [
            'Creating channel "p0" failed: too many channels',
            'Creating channel "p0" failed: too many channels (199 similar ones not shown)',
            'Creating channel "last" failed: too many channels (199 similar ones not shown)',
        ]


def test_channel_ids_are_never_reused():
    """Records of a deleted channel may still be on disk, even after a restart."""
    with leading(limits=StoreLimits(max_inactivity_ns=10**9)) as leader:
        me = leader.client()
        me.publish("foo")
        leader.loop.move(1.3)
        leader.stop()
        leader.restart()
        me.publish("foo")
        assert [one.channel_id for one in creations(leader)] == [1, 2]


@pytest.mark.spec("B271", "B336")
def test_redelivery_counts_are_deleted_with_their_channel():
    with leading(limits=StoreLimits(max_inactivity_ns=10**9)) as leader:
        me = leader.client()
        sub = me.subscribe("foo", "in", durable="d")
        member = me.subscribe("foo", "in2", durable="d", group="g")
        group_id = member.group_id
        me.end("subclose", "foo", "in")
        me.end("subclose", "foo", "in2")
        counts = leader.leadership.components.channels.offline_counts
        counts.update({key: {1: 1} for key in (sub.subscription_id, group_id, 99)})
        leader.loop.move(1.3)
        assert list(counts) == [99]
        assert leader.store.state.groups == {}


# ---- limits of channels


@pytest.mark.spec("B333", "O505", "O506")
def test_new_channel_takes_each_limit_from_the_most_specific_pattern_or_else_the_global_limits():
    channels = {
        "foo.*": ChannelLimits(max_msgs=3),
        "foo.big": ChannelLimits(max_msgs=0, max_bytes=2 * 10**9),
        "bar": ChannelLimits(max_bytes=500),
    }
    with leading(limits=StoreLimits(max_msgs=10, max_bytes=10**9, channels=channels)) as leader:
        me = leader.client()
        me.publish("foo.a", 20)
        me.publish("foo.big", 20)
        me.subscribe("bar", "in")
        me.publish("other", 20)
        assert {one.name: one.limits for one in creations(leader)} == {
            "foo.a": StoredLimits(3, 10**9, 0, DEFAULTS),
            "foo.big": StoredLimits(0, 2 * 10**9, 0, DEFAULTS),
            "bar": StoredLimits(10, 500, 0, DEFAULTS),
            "other": StoredLimits(10, 10**9, 0, DEFAULTS),
        }
        assert {one.name: (one.first_seq, one.last_seq) for one in leader.store.state.channels.values()} == {
            "foo.a": (18, 20),
            "foo.big": (1, 20),
            "bar": (1, 0),
            "other": (11, 20),
        }


@pytest.mark.spec("O511", "B327")
@pytest.mark.parametrize(("store", "overhead"), [("FILE", 40), ("MEMORY", 0)])
def test_a_file_store_counts_40_extra_bytes_per_message_towards_max_bytes(store, overhead):
    with leading(
        store=store, dir="data", limits=StoreLimits(channels={"foo": ChannelLimits(max_bytes=1000)})
    ) as leader:
        me = leader.client()
        me.publish("foo", 100, data=b"x" * 10)
        foo = leader.channel("foo")
        assert foo.limits == StoredLimits(1_000_000, 1000, overhead, DEFAULTS)
        size = foo.total_bytes // foo.count
        assert foo.count == 1000 // (size + overhead)


@pytest.mark.spec("B330", "B333", "O502", "O506")
def test_per_channel_max_subs_overrides_the_global_one():
    channels = {
        "few": ChannelLimits(max_subs=1),
        "more.>": ChannelLimits(max_subs=3),
        "any": ChannelLimits(max_subs=0),
    }
    with leading(limits=StoreLimits(max_subs=2, channels=channels)) as leader:
        me = leader.client()
        allowed = {"few": 1, "more.x": 3, "other": 2, "any": 7}
        for channel, count in allowed.items():
            shapes = [{"durable": "d"}, {"durable": "d", "group": "g"}, {"group": "g"}, {}, {}, {}, {}][:count]
            assert [subscribe_error(leader, me, channel, **shape) for shape in shapes] == [""] * count
        me.end("subclose", "few", "in")
        full = {name: subscribe_error(leader, me, name) == responses.TOO_MANY_SUBSCRIPTIONS for name in allowed}
        assert full == {"few": True, "more.x": True, "other": True, "any": False}
        assert subscribe_error(leader, me, "few", durable="d") == ""


@pytest.mark.spec("B332")
def test_per_channel_limits_apply_even_if_the_global_ones_are_unlimited():
    zeros = dict.fromkeys(("max_channels", "max_subs", "max_msgs", "max_bytes"), 0)
    with leading(limits=StoreLimits(**zeros, channels={"foo.>": ChannelLimits(max_msgs=2, max_subs=1)})) as leader:
        me = leader.client()
        for number in range(150):
            me.publish(f"bar.{number}")
        me.publish("foo.a", 5)
        assert {ack.error for ack in leader.pub_acks()} == {""}
        assert leader.channel("foo.a").count == 2
        assert [subscribe_error(leader, me, "foo.a") for _ in range(2)] == ["", responses.TOO_MANY_SUBSCRIPTIONS]
        assert [subscribe_error(leader, me, "bar.0") for _ in range(5)] == [""] * 5


@pytest.mark.spec("B334", "O508")
def test_recovered_channels_get_the_new_limits_before_clients_are_served():
    with leading(limits=StoreLimits(max_msgs=10)) as leader:
        me = leader.client()
        for name in ("foo.a", "foo.b", "bar"):
            me.publish(name, 10)
        restart_with(
            leader, max_msgs=10, channels={"foo.*": ChannelLimits(max_msgs=4), "foo.b": ChannelLimits(max_msgs=6)}
        )
        assert {one.channel_id: one.limits.max_msgs for one in applied(leader, SetLimits)} == {
            leader.channel("foo.a").channel_id: 4,
            leader.channel("foo.b").channel_id: 6,
        }
        ranges = {one.name: (one.first_seq, one.last_seq) for one in leader.store.state.channels.values()}
        assert ranges == {"foo.a": (7, 10), "foo.b": (5, 10), "bar": (1, 10)}


@pytest.mark.spec("O508")
def test_a_new_leader_with_different_limits_warns(caplog):
    """An outdated configuration file on one node could otherwise remove messages unnoticed."""
    with leading(limits=StoreLimits(max_msgs=10)) as leader:
        leader.client().publish("foo", 10)
        leader.is_clustered = True
        restart_with(leader, max_msgs=10)
        assert "differ from the previous leader" not in caplog.text
        restart_with(leader, max_msgs=4)
        (line,) = [one.getMessage() for one in caplog.records if "differ from the previous leader" in one.getMessage()]
        assert line.endswith(' channels=1, "foo" has max_msgs=4 instead of 10')
        caplog.clear()
        restart_with(leader, max_msgs=4, max_age_ns=3_600_000_000_000)
        assert ' channels=1, "foo" has max_age=1h0m0s instead of 0s' in caplog.text


@pytest.mark.spec("O227")
@pytest.mark.parametrize("is_beginning", [False, True], ids=["while serving", "while beginning"])
def test_a_reload_that_reverts_uncommitted_channel_limits_takes_effect(leader, is_beginning):
    """The first change of the limits is still waiting for a quorum when the reload restores the old values."""
    leader.client().publish("foo", 3)
    leader.log.is_applying_at_once = False
    if is_beginning:  # like a node whose outdated file is corrected just as it becomes leader
        leader.leadership.end()
        leader.options = leader.options.model_copy(update={"limits": StoreLimits(max_msgs=5)})
        leader.begun()
    else:
        leader.leadership.adopt_limits(StoreLimits(max_msgs=5))
        leader.loop.run()
    leader.leadership.adopt_limits(StoreLimits())
    while leader.log.proposed:
        leader.log.apply_next()
        leader.loop.run()
    assert leader.channel("foo").limits.max_msgs == StoreLimits().max_msgs


@pytest.mark.spec("B334", "O507")
def test_lowered_limits_refuse_new_channels_and_subscriptions_but_keep_existing_ones():
    with leading() as leader:
        me = leader.client()
        for name in ("a", "b", "c"):
            me.publish(name, 2)
        subs = [me.subscribe("a", "in", durable=f"d{number}") for number in range(3)]
        me.end("subclose", "a", subs[0].ack_inbox)
        restart_with(leader, max_channels=1, channels={"a": ChannelLimits(max_subs=1)})
        assert list(leader.store.state.channels) == ["a", "b", "c"]
        assert len(leader.store.state.subscriptions) == 3
        assert subscribe_error(leader, me, "a") == responses.TOO_MANY_SUBSCRIPTIONS
        assert subscribe_error(leader, me, "a", durable="d0") == ""
        leader.pub_acks()
        for name in ("a", "b", "c", "d"):
            me.publish(name)
        assert [ack.error for ack in leader.pub_acks()] == ["", "", "", responses.TOO_MANY_CHANNELS]


@pytest.mark.spec("O227", "O508")
def test_much_lower_channel_limits_are_applied_in_steps_at_startup_and_on_reload(leader, monkeypatch):
    """A single log entry that removed thousands of messages would stall all clients."""
    monkeypatch.setattr("server.broker.removal_steps.STEP_MESSAGES", 3)
    leader.client().publish("foo", 20)
    restart_with(leader, max_msgs=12)
    leader.log.applied.clear()
    leader.leadership.adopt_limits(StoreLimits(max_msgs=5))
    leader.loop.run()
    steps = [[one.limits.max_msgs for one in entry if isinstance(one, SetLimits)] for entry in leader.log.applied]
    assert [step for step in steps if step] == [[9], [6], [5]]
    assert leader.channel("foo").first_seq == 16
    restart_with(leader, max_msgs=1)
    assert [one.limits.max_msgs for one in applied(leader, SetLimits)] == [2, 1]
