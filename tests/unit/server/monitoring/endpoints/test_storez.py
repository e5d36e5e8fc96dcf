"""The `/streaming/storez` endpoint."""

import pytest

from server.config.models.channel_limits import ChannelLimits
from server.config.models.cluster import ClusterOptions
from server.config.models.model import StoreLimits
from store.machine.state import State
from tests.unit.server.monitoring.page_harness import busy, page, source_of, text_of

HOUR_NS = 3600 * 10**9

LIMITS = StoreLimits(
    max_channels=100,
    max_age_ns=HOUR_NS,
    channels={
        "foo.>": ChannelLimits(max_msgs=10),
        "foo.*": ChannelLimits(max_age_ns=5),
        "audit": ChannelLimits(max_bytes=0, max_inactivity_ns=7),
    },
)

GOLDEN = """\
{
  "cluster_id": "orders",
  "server_id": "k3Jd81Lw0ZQpVx7RtYb2Nc",
  "now": "2031-03-28T10:20:30.5+02:00",
  "type": "MEMORY",
  "limits": {
    "max_channels": 100,
    "max_msgs": 1000000,
    "max_bytes": 1024000000,
    "max_age": 3600000000000,
    "max_subscriptions": 1000,
    "max_inactivity": 0,
    "channels": {
      "audit": {
        "max_msgs": 1000000,
        "max_bytes": 0,
        "max_age": 3600000000000,
        "max_subscriptions": 1000,
        "max_inactivity": 7
      },
      "foo.*": {
        "max_msgs": 10,
        "max_bytes": 1024000000,
        "max_age": 5,
        "max_subscriptions": 1000,
        "max_inactivity": 0
      },
      "foo.\\u003e": {
        "max_msgs": 10,
        "max_bytes": 1024000000,
        "max_age": 3600000000000,
        "max_subscriptions": 1000,
        "max_inactivity": 0
      }
    }
  },
  "total_msgs": 13,
  "total_bytes": 858
}"""


@pytest.mark.spec("O323", "O324")
def test_response_with_per_channel_limits_matches_byte_for_byte():
    assert text_of(source_of(busy().state, limits=LIMITS), "storez") == GOLDEN


@pytest.mark.spec("O323")
def test_channels_key_is_absent_without_per_channel_limits():
    document = page(source_of(State()), "storez")
    assert list(document["limits"]) == [
        "max_channels",
        "max_msgs",
        "max_bytes",
        "max_age",
        "max_subscriptions",
        "max_inactivity",
    ]


@pytest.mark.spec("O323")
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"store": "MEMORY"}, "MEMORY"),
        ({"store": "FILE", "dir": "data"}, "FILE"),
        ({"store": "FILE", "dir": "data", "cluster": ClusterOptions()}, "RAFT_FILE"),
    ],
)
def test_type_names_the_store_and_whether_it_is_replicated(options, expected):
    assert page(source_of(State(), **options), "storez")["type"] == expected


@pytest.mark.spec("O310")
def test_limits_are_reported_before_recovery():
    document = page(source_of(None, limits=LIMITS), "storez")
    assert document["limits"]["max_channels"] == 100
    assert (document["total_msgs"], document["total_bytes"]) == (0, 0)


@pytest.mark.spec("O323")
def test_reloaded_limits_are_reported():
    source = source_of(State(), limits=LIMITS)
    text_of(source, "storez")
    source.current = source.current.model_copy(update={"limits": StoreLimits(max_msgs=3)})
    document = page(source, "storez")
    assert document["limits"]["max_msgs"] == 3
    assert "channels" not in document["limits"]


@pytest.mark.spec("O892")
def test_work_queue_settings_appear_only_where_enabled():
    entry = ChannelLimits(remove_acked=False, min_age_ns=0, refuse_when_full=True, single_active=True)
    limits = StoreLimits(
        remove_acked=True, min_age_ns=5, channels={"a": entry, "b": ChannelLimits(keep_for=("d", '"'))}
    )
    channels = page(source_of(State(), limits=limits), "storez")["limits"]["channels"]
    assert list(channels["a"].items())[5:] == [("refuse_when_full", True), ("single_active", True)]
    assert list(channels["b"].items())[5:] == [("remove_acked", True), ("min_age", 5), ("keep_for", ["d", '"'])]
