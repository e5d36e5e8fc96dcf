"""The Prometheus metrics of channels and subscriptions."""

import pytest

from server.monitoring.metrics import channels
from server.monitoring.metrics.channels import METRICS, SLICE_SIZE, channel_metric_fragments
from server.monitoring.metrics.node import StateTotals
from store.entries.operations import CloseClient, CreateChannel, DeleteChannel, Expire, Progress
from store.machine.state import State
from tests.unit.server.monitoring.metrics_harness import Family, pieces, read, whole
from tests.unit.server.monitoring.page_harness import AUDIT, ORDERS, OVERHEAD, busy, group_progress, odd, with_a_pause
from tests.unit.store.builders import Machine, connect, messages, subscribe

MESSAGE_BYTES = 26 + 40
"""Each message of `busy`: encoded, and what the limits add (O336)."""

BY_SUBSCRIPTION = ("channel", "client_id", "inbox", "queue_name", "durable_name")
BY_STREAM = ("channel", "client_id", "durable_name", "queue_name", "subscription")


def parts(state: State, *, has_subscriptions: bool = True, has_counters: bool = True, role: str = "Leader"):
    """Return the metric fragments of a node with the server ID `me`."""
    return channel_metric_fragments(
        state, server_id="me", role=role, has_subscriptions=has_subscriptions, has_counters=has_counters
    )


def shown(state: State, **how: bool) -> dict[str, Family]:
    """Return the parsed metrics for a state."""
    return read(whole(parts(state, **how))[0])


def crowded(count: int) -> Machine:
    """Create the channel `foo` with `count` durables."""
    machine = Machine(CreateChannel(1, "foo", OVERHEAD), connect("me"))
    machine.apply(*(subscribe(one, durable=f"d{one}", inbox=f"in.{one}") for one in range(1, count + 1)))
    return machine


@pytest.fixture(scope="module")
def families() -> dict[str, Family]:
    """Return the metric families for the state that `busy` creates."""
    return shown(busy().state)


# ---- channels


@pytest.mark.spec("O333", "O336")
@pytest.mark.parametrize(
    ("names", "orders", "invoices", "audit", "expired"),
    [
        (("nss_chan_msgs_total", "stan_channel_messages"), 10, 3, 0, 0),
        (("nss_chan_bytes_total", "stan_channel_bytes"), 10 * MESSAGE_BYTES, 3 * MESSAGE_BYTES, 0, 0),
        (("nss_chan_last_seq", "stan_channel_published_messages_total"), 10, 5, 0, 3),
        (("stan_channel_first_seq",), 1, 3, 0, 4),
    ],
)
def test_every_channel_has_a_sample_even_if_empty(families, names, orders, invoices, audit, expired):
    expected = {("orders",): orders, ("invoices",): invoices, ("audit",): audit, ("expired",): expired}
    assert [families[name].values("channel") for name in names] == [expected] * len(names)


def test_only_the_exporters_channel_metrics_have_server_labels(families):
    assert families["nss_chan_last_seq"].label_names() == {("server_id", "server_role", "channel")}
    assert set(families["nss_chan_last_seq"].values("server_id", "server_role", "channel")) == {
        ("me", "Leader", channel) for channel in ("orders", "invoices", "audit", "expired")
    }
    assert families["stan_channel_bytes"].label_names() == {("channel",)}


def test_channel_counters_are_omitted_until_the_node_has_caught_up_with_the_log():
    """A node that is still applying old entries would report counters that appear to have decreased."""
    state = with_a_pause(busy()).state
    names = set(shown(state))
    assert names == {metric.name for metric in METRICS if "Leader only" not in metric.help}
    counters = {"stan_channel_published_messages_total", "stan_subscription_lost_messages_total"}
    assert names - set(shown(state, has_counters=False)) == counters


# ---- subscriptions, as the exporter has them


@pytest.mark.spec("O334", "O335")
@pytest.mark.parametrize(
    ("name", "one", "offline", "online", "first", "second", "paid", "late"),
    [
        ("nss_chan_subs_last_sent", 7, 2, 10, 6, 6, 10, 5),
        ("nss_chan_subs_pending_count", 4, 2, 0, 4, 1, 10, 4),
        ("nss_chan_subs_max_inflight", 10, 10, 10, 10, 10, 10, 10),
    ],
)
def test_every_subscription_member_and_offline_group_has_a_sample(
    families, name, one, offline, online, first, second, paid, late
):
    assert families[name].values(*BY_SUBSCRIPTION) == {
        ("orders", "shop", "in.1", "", ""): one,
        ("orders", "gone", "in.2", "", "d"): offline,
        ("orders", "billing", "in.3", "", "d"): online,
        ("orders", "shop", "in.4", "workers", ""): first,
        ("orders", "billing", "in.5", "workers", ""): second,
        ("orders", "shop", "in.6", "paid", "d"): paid,
        ("invoices", "gone", "in.7", "late", "d"): late,
    }


def test_queue_name_is_split_into_durable_and_queue_labels(families):
    found = families["nss_chan_subs_last_sent"].values("queue_name", "durable_name", "channel", "client_id")
    assert {key[:2] for key in found if key[0]} == {("workers", ""), ("paid", "d"), ("late", "d")}
    assert not any(":" in label for key in found for label in key)


@pytest.mark.spec("O340")
def test_durable_and_offline_labels_are_true_or_false(families):
    found = families["nss_chan_subs_last_sent"].values("inbox", "is_durable", "is_offline")
    assert set(found) == {
        ("in.1", "false", "false"),
        ("in.2", "true", "true"),
        ("in.3", "true", "false"),
        ("in.4", "false", "false"),
        ("in.5", "false", "false"),
        ("in.6", "true", "false"),
        ("in.7", "true", "true"),
    }


# ---- subscriptions and groups as a whole


@pytest.mark.parametrize(
    ("name", "one", "offline", "online", "workers", "paid", "late"),
    [
        ("stan_subscription_lag_messages", 3, 8, 0, 4, 0, 0),
        ("stan_subscription_pending_messages", 4, 2, 0, 5, 10, 4),
        ("stan_subscription_stalled", 0, 0, 0, 0, 1, 0),
        ("stan_subscription_members", 1, 0, 1, 2, 1, 0),
        ("stan_subscription_lost_messages_total", 0, 0, 0, 0, 0, 2),
    ],
)
def test_progress_metrics_have_one_sample_per_subscription_or_group(
    families, name, one, offline, online, workers, paid, late
):
    assert families[name].values(*BY_STREAM) == {
        ("orders", "shop", "", "", "1"): one,
        ("orders", "gone", "d", "", "2"): offline,
        ("orders", "billing", "d", "", "3"): online,
        ("orders", "", "", "workers", "4"): workers,
        ("orders", "", "d", "paid", "6"): paid,
        ("invoices", "", "d", "late", "7"): late,
    }
    assert families[name].label_names() == {BY_STREAM}


@pytest.mark.parametrize(
    ("floor", "acked", "is_online", "pending", "stalled"),
    [
        (0, (), True, 10, 1),
        (1, (), True, 9, 0),
        (0, ((4, 4),), True, 9, 0),
        (2, ((5, 6), (8, 9)), True, 4, 0),
        (0, (), False, 10, 0),
    ],
)
def test_subscription_is_stalled_only_if_online_and_at_max_in_flight(floor, acked, is_online, pending, stalled):
    machine = Machine(CreateChannel(1, "foo", OVERHEAD), connect("me"), subscribe(1, durable="d"))
    machine.publish(1, messages(1, 10))
    machine.apply(Progress(1, 10, floor, acked), *([] if is_online else [CloseClient("me")]))
    found = shown(machine.state)
    assert found["stan_subscription_pending_messages"].value() == pending
    assert found["stan_subscription_stalled"].value() == stalled
    assert found["stan_subscription_members"].value() == is_online


@pytest.mark.parametrize(
    ("slots", "stalled"), [("1" * 10 + "2" * 10, 1), ("1" * 10 + "2" * 9, 0), ("1" * 10, 0), ("1" * 10 + "0" * 10, 0)]
)
def test_group_is_stalled_only_if_every_member_is_at_max_in_flight(slots, stalled):
    machine = Machine(CreateChannel(1, "foo", OVERHEAD), connect("me"))
    machine.publish(1, messages(1, 20))
    machine.apply(subscribe(1, queue_group="g"), subscribe(2, queue_group="g", inbox="in.2"))
    machine.apply(group_progress(1, len(slots), slots))
    found = shown(machine.state)
    assert found["stan_subscription_stalled"].value() == stalled
    assert found["stan_subscription_pending_messages"].value() == len(slots.replace("0", ""))


@pytest.mark.spec("O342")
def test_messages_removed_by_limits_count_as_lost_not_as_lag():
    machine = Machine(CreateChannel(1, "foo", OVERHEAD), connect("me"), subscribe(1, durable="d"), CloseClient("me"))
    lags, losses = [], []
    for step in (None, Expire(1, 5), Progress(1, 2, 0, ()), Progress(1, 6, 0, ()), Expire(1, 11)):
        if step is None:
            machine.publish(1, messages(1, 10))
        else:
            machine.apply(step)
        found = shown(machine.state)
        lags.append(found["stan_subscription_lag_messages"].value())
        losses.append(found["stan_subscription_lost_messages_total"].value())
    assert lags == [10, 6, 6, 4, 0]
    assert losses == [0, 4, 4, 4, 10]


def test_fully_acked_group_has_no_pending_messages_or_lag():
    machine = Machine(CreateChannel(1, "foo", OVERHEAD), connect("me"), subscribe(1, queue_group="g"))
    machine.publish(1, messages(1, 5))
    machine.apply(group_progress(1, 5, "00000"))
    found = shown(machine.state)
    for name in ("stan_subscription_pending_messages", "nss_chan_subs_pending_count", "stan_subscription_lag_messages"):
        assert found[name].value() == 0
    assert found["nss_chan_subs_last_sent"].value() == 5


# ---- omitted metrics, and totals


def test_subscription_metrics_can_be_omitted(families):
    text, stored = whole(parts(busy().state, has_subscriptions=False))
    assert stored == whole(parts(busy().state))[1]
    found = read(text)
    assert {name for name in families if name not in found} == {name for name in families if "_sub" in name}
    assert found == {name: family for name, family in families.items() if name in found}


@pytest.mark.spec("O321", "O336")
def test_totals_sum_up_the_state():
    assert whole(parts(busy().state))[1] == StateTotals(
        channels=4, messages=13, counted_bytes=13 * MESSAGE_BYTES, subscriptions=7, clients=2
    )


def test_empty_state_has_no_metrics():
    stored = StateTotals(channels=0, messages=0, counted_bytes=0, subscriptions=0, clients=0)
    assert whole(parts(State())) == ("", stored)


def test_state_without_subscriptions_has_only_channel_metrics():
    found = shown(Machine(CreateChannel(1, "foo", OVERHEAD)).state)
    assert set(found) == {metric.name for metric in METRICS if "_sub" not in metric.name}


def test_leader_and_follower_differ_only_in_the_role_label():
    leader, follower = (whole(parts(busy().state, role=role))[0] for role in ("Leader", "Follower"))
    assert leader != follower
    assert leader.replace('server_role="Leader"', 'server_role="Follower"') == follower


# ---- special characters


def test_special_characters_in_names_are_escaped():
    names = ('<b>&"\\', "caf\u00e9 \u2028\u2029", "\x00\n\t\x7f", "\U0001f600")
    found = shown(odd().state)
    assert set(found["nss_chan_subs_last_sent"].values(*BY_SUBSCRIPTION)) == {
        (name, "<'me'>&", name, name[::-1], name) for name in names
    }
    assert set(found["stan_subscription_lag_messages"].values("channel", "durable_name", "queue_name")) == {
        (name, name, name[::-1]) for name in names
    }
    assert set(found["stan_channel_bytes"].values("channel")) == {(name,) for name in names}


# ---- chunks


@pytest.mark.spec("O311")
@pytest.mark.parametrize("count", [1, SLICE_SIZE, SLICE_SIZE + 1, 3 * SLICE_SIZE])
def test_every_subscription_appears_once_across_slices(count):
    found = shown(crowded(count).state)
    expected = {(f"d{one}",) for one in range(1, count + 1)}
    assert set(found["nss_chan_subs_pending_count"].values("durable_name")) == expected
    assert set(found["stan_subscription_members"].values("durable_name")) == expected


@pytest.mark.spec("O311")
def test_every_channel_appears_once_across_slices():
    machine = Machine(*(CreateChannel(one, f"c{one}", OVERHEAD) for one in range(1, 2 * SLICE_SIZE + 2)))
    expected = {(f"c{one}",) for one in range(1, 2 * SLICE_SIZE + 2)}
    assert set(shown(machine.state)["nss_chan_msgs_total"].values("channel")) == expected


@pytest.mark.spec("O311")
def test_many_subscriptions_are_sent_in_many_chunks():
    state = crowded(10 * SLICE_SIZE).state
    few, many = pieces(parts(crowded(1).state)), pieces(parts(state))
    assert len(few) == 1
    assert len(many) > 10
    assert max(map(len, many)) < len("".join(many)) / 5
    assert "" in many  # lookups yield empty chunks


@pytest.mark.spec("O311")
def test_changes_during_a_scrape_do_not_alter_its_output():
    machine = busy()
    machine.state.next_channel_id = 5
    before = whole(parts(machine.state))
    running = parts(machine.state)
    first = next(running)
    machine.apply(DeleteChannel(AUDIT), CreateChannel(5, "new", OVERHEAD), connect("late"))
    text, stored = whole(running)
    assert first.text + text == before[0]
    assert stored.channels == 4


@pytest.mark.spec("O311")
def test_deleting_a_channel_during_a_scrape_does_not_break_it(monkeypatch):
    monkeypatch.setattr(channels, "CHUNK_US", 0)
    machine = busy()
    running = parts(machine.state)
    text = next(running).text
    for part in running:
        text += part.text
        if "stan_channel_first_seq" in part.text:
            break
    machine.apply(DeleteChannel(ORDERS))
    found = read(text + whole(running)[0])
    assert ("orders",) in found["nss_chan_msgs_total"].values("channel")
    shown_groups = found["stan_subscription_members"].values(*BY_STREAM)
    assert ("invoices", "", "d", "late", "7") in shown_groups
    assert ("orders", "", "d", "paid", "6") in shown_groups


@pytest.mark.spec("O646")
@pytest.mark.parametrize("queue_group", ["", "workers"])
def test_subscriptions_that_share_an_inbox_get_distinct_series(queue_group):
    machine = Machine(CreateChannel(1, "foo", OVERHEAD), connect("me"))
    machine.apply(*(subscribe(one, inbox=inbox, queue_group=queue_group) for one, inbox in enumerate("aaba", 1)))
    for metric in channels.NSS_SUBSCRIPTIONS:
        found = [dict(labels) for _, labels in shown(machine.state)[metric.name].samples]
        assert [(one["inbox"], one.pop("subscription", None)) for one in found] == [
            ("a", None), ("a", "2"), ("b", None), ("a", "4"),
        ]  # fmt: skip
        assert {tuple(one) for one in found} == {metric.labels}
