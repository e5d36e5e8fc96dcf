"""The random channel settings of the model test."""

from dataclasses import replace
from typing import Final

from hypothesis import strategies as st

from tests.model.rules import Rules
from tests.support.clocks.moved_loop import NS

LIMITS: Final = (
    Rules(),
    Rules(max_msgs=20),
    Rules(max_bytes=600),
    Rules(max_age_ns=3 * NS),
    Rules(max_age_ns=20 * NS),
    Rules(max_inactivity_ns=4 * NS),
    Rules(max_subs=2, max_msgs=7, max_age_ns=5 * NS),
    Rules(backoff_ns=(2 * NS, NS // 2)),
    Rules(max_deliveries=1),
    Rules(max_deliveries=2),
    Rules(max_deliveries=3),
    Rules(max_deliveries=3, backoff_ns=(5 * NS // 2, NS // 2)),
    Rules(max_msgs=7, backoff_ns=(6 * NS,)),
)

CAPACITIES: Final = ((1, 0), (7, 0), (20, 0), (0, 600), (20, 2000))
"""The `max_msgs` and `max_bytes` of channels that refuse publishes."""

KEEP_FOR: Final = ((), (), (), ("d",), ("da",), ("d:g",), ("e", "d:g"))


@st.composite
def work_queues(draw: st.DrawFn) -> Rules:
    """Draw limits, and add some of the settings for work queues."""
    rules = replace(draw(st.sampled_from(LIMITS)), single_active=draw(st.booleans()))
    if draw(st.booleans()):
        rules = replace(rules, remove_acked=True, min_age_ns=draw(st.sampled_from([0, 0, 2 * NS])))
    if draw(st.booleans()):
        max_msgs, max_bytes = draw(st.sampled_from(CAPACITIES))
        rules = replace(
            rules, refuse_when_full=True, max_msgs=max_msgs, max_bytes=max_bytes, max_age_ns=0, max_inactivity_ns=0
        )
    return replace(rules, keep_for=draw(st.sampled_from(KEEP_FOR))) if rules.is_work_queue else rules


variants = st.one_of(st.sampled_from(LIMITS), work_queues())
