"""The allow-list of the settings with which a stream and a consumer keep their channel's guarantees."""

from dataclasses import replace

import pytest

from server.config.models.channel_limits import EffectiveLimits
from server.extensions.jetstream.copying.guarantees import Guarantees, differences, evictions

LIMITS = EffectiveLimits(max_subs=0, max_msgs=100, max_bytes=1000, max_age_ns=0, max_inactivity_ns=0)
CHANNEL = Guarantees(LIMITS, replicas=1, is_on_disk=True, finished={})
QUEUE = CHANNEL._replace(limits=replace(LIMITS, refuse_when_full=True))

STREAM = {
    "name": "S", "subjects": ["s"], "retention": "limits", "max_consumers": -1, "max_msgs": -1, "max_bytes": -1,
    "max_age": 0, "max_msgs_per_subject": -1, "max_msg_size": -1, "discard": "old", "storage": "file",
    "num_replicas": 1, "duplicate_window": 120 * 10**9, "compression": "none", "allow_direct": True,
    "mirror_direct": False, "sealed": False, "deny_delete": False, "deny_purge": False, "allow_rollup_hdrs": False,
    "consumer_limits": {}, "allow_msg_ttl": False, "metadata": {"_nats.ver": "2.15.1"},
}  # fmt: skip
"""What NATS reports for a stream that was declared with a name and a subject."""

CONSUMER = {
    "durable_name": "d", "name": "d", "deliver_policy": "all", "ack_policy": "explicit", "ack_wait": 30 * 10**9,
    "max_deliver": -1, "replay_policy": "instant", "max_waiting": 512, "max_ack_pending": 1000, "num_replicas": 0,
    "metadata": {"_nats.ver": "2.15.1"},
}  # fmt: skip


def keys(found):
    return {text.split()[2] for text in found}


@pytest.mark.spec("O1640")
@pytest.mark.parametrize(
    ("guarantees", "changes", "expected"),
    [
        (CHANNEL, {}, set()),
        (QUEUE, {}, set()),
        (CHANNEL, {"max_msgs": 100, "max_bytes": 1000, "deny_delete": True, "unknown": False}, set()),
        (CHANNEL, {"max_msgs": 99, "max_bytes": 999, "max_age": 1}, {"max_msgs", "max_bytes", "max_age"}),
        (CHANNEL, {"max_msgs": 1, "discard": "new"}, set()),
        (CHANNEL, {"deny_purge": True, "republish": {"dest": "x"}}, {"deny_purge", "republish"}),
        (CHANNEL, {"unknown": 1, "retention": "interest"}, {"unknown", "retention"}),
        (CHANNEL, {"consumer_limits": {"max_ack_pending": 5}}, set()),
        (CHANNEL, {"consumer_limits": {"inactive_threshold": 5}}, {"consumer_limits"}),
        (CHANNEL, {"storage": "memory", "persist_mode": "async"}, {"storage", "persist_mode"}),
        (CHANNEL._replace(is_on_disk=False), {"storage": "memory", "persist_mode": "async"}, set()),
        (CHANNEL._replace(replicas=3), {}, {"num_replicas"}),
        (QUEUE, {"max_msgs": 10**6}, {"max_msgs"}),
        (QUEUE, {"discard": "new", "max_msgs_per_subject": 5}, {"max_msgs_per_subject"}),
        (QUEUE, {"discard": "new", "max_msgs_per_subject": 5, "discard_new_per_subject": True}, set()),
    ],
)
def test_stream_settings(guarantees, changes, expected):
    assert keys(differences(guarantees, STREAM | changes, CONSUMER)) == expected


@pytest.mark.spec("O1640")
@pytest.mark.parametrize(
    "changes",
    [
        {"durable_name": ""},
        {"ack_policy": "none"},
        {"inactive_threshold": 5},
        {"mem_storage": True},
        {"headers_only": True},
        {"max_deliver": 5},
        {"num_replicas": 1},
    ],
)
def test_consumer_settings(changes):
    found = differences(CHANNEL._replace(replicas=3), STREAM | {"num_replicas": 3}, CONSUMER | changes)
    assert keys(found) == changes.keys()


def test_consumer_may_do_what_its_channel_does():
    guarantees = CHANNEL._replace(limits=replace(LIMITS, max_deliveries=5), is_on_disk=False)
    assert not differences(guarantees, STREAM, CONSUMER | {"max_deliver": 5, "mem_storage": True})


def test_way_out_is_an_edit_only_where_jetstream_allows_one():
    (fixed,), (editable,) = (differences(CHANNEL, STREAM | {key: True}) for key in ("deny_purge", "no_ack"))
    assert fixed == "the stream's deny_purge is true, but needs to be unset (this takes a new stream)"
    assert editable.endswith("(nats stream edit)")


def test_evictions_are_only_the_limits_and_the_retention():
    assert keys(evictions(QUEUE, STREAM | {"max_age": 1, "storage": "memory", "deny_purge": True})) == {"max_age"}


def test_settings_of_finish_count_only_once_they_have_changed():
    finished = {"max_bytes": 10, "retention": "interest"}
    assert not differences(CHANNEL._replace(finished=finished), STREAM | finished)
    assert keys(differences(CHANNEL._replace(finished=finished), STREAM | finished | {"max_bytes": 9})) == {"max_bytes"}
    assert keys(differences(QUEUE._replace(finished=finished), STREAM | finished)) == {"max_bytes"}
