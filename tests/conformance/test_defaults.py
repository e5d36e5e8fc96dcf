"""B425."""

import pytest

from server.broker.delivery.redelivery_deadlines import SLACK_NS
from server.broker.requests.clients import DUPLICATE_PROBE_S
from server.config.models.model import Options, StoreLimits
from server.nats.connection import RECONNECT_WAIT_S
from server.node.leader.leadership import SECOND_SERVER_PROBE_S


@pytest.mark.spec("B425")
def test_settings_have_the_specified_defaults() -> None:
    options = Options()
    assert (options.hb_interval_ns, options.hb_timeout_ns, options.hb_fail_count) == (30 * 10**9, 10 * 10**9, 10)
    assert options.limits == StoreLimits(
        max_channels=100, max_msgs=1_000_000, max_bytes=1_024_000_000, max_subs=1000, max_age_ns=0, max_inactivity_ns=0
    )
    assert not options.replace_durable
    assert (DUPLICATE_PROBE_S, SECOND_SERVER_PROBE_S, RECONNECT_WAIT_S, SLACK_NS) == (0.5, 0.25, 0.25, 15 * 10**6)
