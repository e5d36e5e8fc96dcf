"""The settings that `finish` chooses for a stream."""

from dataclasses import replace

import pytest

from server.config.models.channel_limits import EffectiveLimits
from server.extensions.jetstream.requests.finish import can_erase_jobs, settings_for

LIMITS = EffectiveLimits(max_subs=0, max_msgs=0, max_bytes=100, max_age_ns=0, max_inactivity_ns=0)
UNLIMITED = {"max_bytes": -1}


@pytest.mark.spec("O1642")
@pytest.mark.parametrize(
    ("config", "channel_bytes", "earlier", "cap", "expected"),
    [
        (UNLIMITED, 100, {}, 0, 100),
        (UNLIMITED, 100, {}, 50, 50),
        (UNLIMITED, 100, {}, 500, 100),
        (UNLIMITED, 0, {}, 0, -1),
        (UNLIMITED, 0, UNLIMITED, 50, 50),
        ({"max_bytes": 200, "metadata": {"stan.max_bytes": "200"}}, 100, {}, 0, 100),
        ({"max_bytes": 50}, 100, {"max_bytes": 50}, 0, 50),
        ({"max_bytes": 50}, 100, {"max_bytes": 50}, 70, 70),
        ({"max_bytes": 700}, 100, {"max_bytes": 50}, 70, None),
        ({"max_bytes": 700}, 100, {}, 0, None),
    ],
)
def test_size_limit(config, channel_bytes, earlier, cap, expected):
    settings = settings_for(config, replace(LIMITS, max_bytes=channel_bytes), earlier, cap, has_source=True)
    assert settings.get("max_bytes") == expected


def test_queue_refuses_when_full_and_gets_interest_retention_unless_it_is_mirrored():
    queue = replace(LIMITS, refuse_when_full=True)
    mirrored, sourced = (settings_for(UNLIMITED, queue, {}, 0, has_source=has_source) for has_source in (False, True))
    assert mirrored == {"max_bytes": 100, "discard": "new"}
    assert sourced == mirrored | {"retention": "interest"}


@pytest.mark.spec("O1643")
@pytest.mark.parametrize(
    ("versions", "is_affected"),
    [
        (("", "2.11.11", "2.12.0", "2.12.3", "2.14.10", "2.15.3", "2.16.0"), False),
        (("2.11.12", "2.11.20", "2.12.4", "2.14.0", "2.14.9", "2.15.0", "2.15.2", "2.15.3-RC.1"), True),
    ],
)
def test_interest_retention_endangers_only_several_consumers_of_a_replicated_stream(versions, is_affected):
    for version in versions:
        config = {"num_replicas": 3, "metadata": {"_nats.ver": version}}
        assert can_erase_jobs(config, 2) is is_affected, version
        assert not can_erase_jobs(config, 1)
        assert not can_erase_jobs(config | {"num_replicas": 1}, 2)
