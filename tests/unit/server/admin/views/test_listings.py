"""How listings show lagging subscribers."""

import io
import json
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest
from rich.console import Console

from server.admin.consumers.durable_list import durables_table
from server.admin.views.listings import pending_of, state, subscriptions_of, subscriptions_table
from server.config.models.channel_limits import EffectiveLimits
from server.config.units import SECOND_NS
from tests.support.commands.admin_process import in_process
from tests.unit.server.admin.web_server import web_server
from tests.unit.server.monitoring.page_harness import busy, pages, source_of


def subscription(client_id="", *, last_sent, pending=0, **more):
    """Return a subscription as the monitoring endpoint reports it."""
    fields = {"client_id": client_id, "inbox": "i", "is_offline": False, "is_stalled": False}
    return fields | {"last_sent": last_sent, "pending_count": pending} | more


def test_lagging_subscribers_are_listed_worst_first_with_one_row_per_queue_group():
    orders = {
        "name": "orders",
        "first_seq": 11,
        "last_seq": 100,
        "subscriptions": [
            subscription("done", last_sent=100),
            subscription("a", last_sent=90, pending=2, queue_name="q", is_stalled=True),
            subscription("b", last_sent=90, pending=3, queue_name="q"),
            subscription("new", last_sent=0, durable_name="d", is_offline=True),
            subscription("slow", last_sent=100, pending=1, is_stalled=True),
            subscription("late", last_sent=100, lost_count=20),
        ],
    }
    other = {"name": "other", "first_seq": 0, "last_seq": 0, "subscriptions": [subscription("x", last_sent=0)]}
    found = pending_of([orders, other, {"name": "empty", "first_seq": 1, "last_seq": 1}])
    assert [(one["client_id"], one["pending_count"], one["lag"]) for one in found] == [
        ("new", 0, 90),
        ("late", 0, 0),
        ("", 5, 10),
        ("slow", 1, 0),
    ]
    assert (found[2]["members"], found[2]["is_stalled"]) == (2, False)


@pytest.mark.spec("O1296")
def test_moved_durable_is_listed_as_moved_and_without_a_backlog():
    moved = subscription("app", last_sent=3, pending=2, durable_name="d", is_offline=True, moved_to="orders/d")
    channel = {"name": "orders", "first_seq": 1, "last_seq": 9, "subscriptions": [moved]}
    assert pending_of([channel]) == []
    out = io.StringIO()
    Console(file=out, width=80).print(durables_table(subscriptions_of(channel)))
    assert out.getvalue().splitlines()[1].split() == ["orders", "d", "-", "app", "-", "-", "moved"]


@pytest.mark.spec("O853")
def test_a_scheduled_retry_is_shown():
    assert state(subscription(last_sent=1, is_stalled=True, retry_in_s=600)) == "retry in 10m0s"


@pytest.mark.spec("O342")
def test_subscriptions_table_has_a_column_for_lost_messages():
    """The column shows a dash for a node of an earlier release, which does not count lost messages."""
    shown = [subscription("a", last_sent=5, lost_count=123_456), subscription("b", last_sent=5)]
    channel = {"name": "orders", "first_seq": 1, "last_seq": 5, "subscriptions": shown}
    out = io.StringIO()
    Console(file=out, width=80).print(subscriptions_table(subscriptions_of(channel)))
    assert [line.split()[-2:] for line in out.getvalue().splitlines()] == [["LOST", "STATE"], ["0", "123K"], ["0", "-"]]


@pytest.mark.spec("O987")
def test_pending_shows_rates_and_highlights_only_consumers_that_need_attention():
    reported = [
        {"state": "busy", "acks_per_s": 5.0, "drain_s": 600},
        {"state": "busy", "acks_per_s": 0.02, "no_progress_s": 45},
        {},
        {"state": "busy", "acks_per_s": 50.0, "is_falling_behind": True},
        {"state": "stuck", "acks_per_s": 0.0, "retry_in_s": 5},
        {"state": "late_acks"},
    ]
    common = subscription(last_sent=1, is_stalled=True) | {"channel": "foo", "lag": 9}
    table = subscriptions_table([common | fields for fields in reported], has_rates=True)
    assert [row[-3:] for row in table.rows] == [
        ("5.0", "10m", "busy"),
        ("0.02", "-", "busy 45s"),
        ("-", "-", "stalled"),
        ("50", "growing", "busy"),
        ("0", "-", "stuck"),
        ("-", "-", "late acks"),
    ]
    assert list(table.row_styles) == [3, 4, 5]


@pytest.mark.spec("O901")
def test_unresponsive_client_is_shown_instead_of_the_state():
    common = {"channel": "foo", "lag": 9, "unresponsive_client": "dead"}
    rows = [
        subscription("dead", last_sent=1, state="stuck"),
        subscription("dead", last_sent=1, state="busy", queue_name="g"),
        subscription("live", last_sent=1, state="busy", queue_name="g"),
    ]
    table = subscriptions_table([row | common for row in rows])
    assert [row[-1] for row in table.rows] == ["unresponsive", "unresponsive", "member unresponsive"]
    assert list(table.row_styles) == [0, 1, 2]


def test_pending_fits_80_columns_without_wrapping_ordinary_names():
    row = subscription("shipping-1", last_sent=123456, durable_name="shipping", state="late_acks")
    table = subscriptions_table([row | {"channel": "orders", "lag": 9999, "is_falling_behind": True}], has_rates=True)
    _, line = Console(width=80).render_lines(table)
    assert line[0].text.endswith("growing  late acks")


def channel_info(limits, *options, overridden=()):
    """Run `channels info` against a leader that applies `limits`. With None, the node is not the leader."""
    source = source_of(busy().state)
    if limits is not None:
        source.registry = SimpleNamespace(limits=SimpleNamespace(of=lambda _name: limits, overridden=overridden))

    def respond(request):
        url = urlsplit(request.path)
        response = pages(source).respond(url.path, url.query)
        return 200, {}, "{}" if response is None else "".join(response.body)

    with web_server(respond) as address:
        done = in_process("channels", "info", "audit", "--monitor", address, *options)
    assert (done.status, done.err) == (0, "")
    return done


@pytest.mark.spec("O1696")
def test_channel_info_shows_every_limit_and_the_settings_that_are_on():
    limits = EffectiveLimits(
        max_subs=5,
        max_msgs=0,
        max_bytes=2048,
        max_age_ns=60 * SECOND_NS,
        max_inactivity_ns=0,
        redelivery_backoff_ns=(SECOND_NS, 5 * SECOND_NS),
        remove_acked=True,
        keep_for=("[red]billing",),
        keeps_for_all=True,
    )
    *rows, note = channel_info(limits, overridden={"audit"}).out.splitlines()[4:]
    assert dict(row.split(maxsplit=1) for row in rows) == {
        "max_subs": "5",
        "max_msgs": "unlimited",
        "max_bytes": "2.00 KB",
        "max_age": "1m0s",
        "max_inactivity": "unlimited",
        "redelivery_backoff": "1s, 5s",
        "remove_acked": "true",
        "keep_for": '"[red]billing", and every other durable',
    }
    assert "keeps earlier settings" in note
    assert "earlier settings" not in channel_info(limits).out
    assert channel_info(limits, "--json").document["limits"]["max_age"] == 60 * SECOND_NS


@pytest.mark.spec("O1696")
def test_channel_info_does_not_present_the_configuration_of_a_follower_as_the_limits_in_effect():
    assert channel_info(None).out.splitlines()[-1].startswith("The limits in effect are unknown")
    assert channel_info(None, "--json").document["limits"] is None


LISTINGS = ["channels ls", "channels info orders", "subs ls", "durables ls", "clients ls", "pending"]


def list_empty_node(command, health, **serverz):
    """Run a command against a node without any data, whose `/healthz` has the status and text in `health`."""

    def respond(request):
        if request.path.startswith("/healthz"):
            return health[0], {}, health[1]
        if "channel=" in request.path:
            return 404, {}, "Channel orders not found"
        document = {"cluster_id": "c", "state": "STANDALONE", "version": "1", "uptime": "1s", "total": 0}
        return 200, {}, json.dumps(document | serverz)

    with web_server(respond) as address:
        return in_process(*command.split(), "--monitor", address)


@pytest.mark.spec("O1211")
@pytest.mark.parametrize("form", ["", "--json"])
@pytest.mark.parametrize("command", LISTINGS)
def test_listing_of_a_node_that_is_not_ready_has_the_same_output_and_fails(command, form):
    ready = list_empty_node(f"{command} {form}", (200, "{}"))
    unready = list_empty_node(f"{command} {form}", (503, '{"error": "the state is not recovered yet"}'))
    assert "not ready" not in ready.err
    assert ready.status == int("info" in command)  # the node has no such channel
    assert "may be incomplete or outdated: the state is not recovered yet" in unready.err
    assert (unready.status, unready.out) == (1, ready.out)


@pytest.mark.parametrize("command", [*LISTINGS, "status"])
def test_only_the_table_has_a_note_on_the_cluster_group_that_it_covers(command):
    """A script may parse both output streams, as through the terminal of `kubectl exec -it`."""
    node = {"cluster_group": "eu", "state": "CLUSTERED", "role": "Leader", "problems": [], "problems_omitted": 0}
    node |= dict.fromkeys(("channels", "clients", "subscriptions", "total_msgs", "total_bytes"), 0)
    assert 'this covers only cluster group "eu"' in list_empty_node(command, (200, "{}"), **node).err
    assert "covers only" not in list_empty_node(f"{command} --json", (200, "{}"), **node).err


@pytest.mark.parametrize("health", [(200, '{"error": "low disk"}'), (403, '{"error": "denied"}'), (503, "<html>")])
def test_listing_has_no_warning_if_the_node_is_only_degraded_or_a_proxy_hides_its_health(health):
    done = list_empty_node("channels ls", health)
    assert (done.status, done.err) == (0, "")


@pytest.mark.parametrize(("role", "status"), [("Candidate", 1), ("Follower", 0)])
def test_listing_of_the_original_fails_only_if_it_has_no_leader(role, status):
    done = list_empty_node("channels ls", (503, '{"error": "NATS is external"}'), go="go1.20", role=role)
    assert (done.status, "no leader is known" in done.err) == (status, bool(status))
