"""The configurations that would stop the source of a channel whose publishers have moved."""

import pytest

from server.config.models.jetstream import JetStreamOptions
from server.extensions.jetstream.leadership.stopped_sources import NOT_CONFIGURED, startup_refusal
from server.extensions.jetstream.records.binding import Binding
from server.extensions.jetstream.records.states import SOURCED
from server.extensions.jetstream.records.status import BINDING_KEY
from store.entries.operations import CreateChannel, Operation, SetExtensionState, SetPublishers
from tests.support.leader.harness import leading
from tests.unit.store.builders import SETUP, UNLIMITED, Machine

pytestmark = pytest.mark.spec("O1373")


def switch(channel_id: int) -> list[Operation]:
    binding = Binding(stream="FOO", reversed_at=1)
    return [SetExtensionState(channel_id, BINDING_KEY, binding.encode()), SetPublishers(channel_id, SOURCED)]


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        (JetStreamOptions(), "has no `jetstream.mirror`"),
        (JetStreamOptions(source=("foo=OTHER",)), "selects another stream or a subject"),
        (JetStreamOptions(source=("foo=FOO/foo",)), "selects another stream or a subject"),
        (JetStreamOptions(source=("foo=FOO",)), ""),
        (JetStreamOptions(source=("bar=BAR/bar",)), ""),
        (JetStreamOptions(mirror=("bar",)), ""),
    ],
)
def test_start_is_refused_only_if_the_source_would_stop(options: JetStreamOptions, reason: str) -> None:
    machine = Machine(*SETUP)
    assert startup_refusal(machine.state, options) == ""

    machine.apply(*switch(1))
    refusal = startup_refusal(machine.state, options)
    if reason:
        assert refusal.startswith('the publishers of channel "foo" have moved')
        assert reason in refusal
    else:
        assert refusal == ""


def test_refusal_names_only_some_channels_and_no_stale_copy() -> None:
    machine = Machine(*SETUP, *switch(1))
    machine.state.stale["foo"] = True
    assert startup_refusal(machine.state, JetStreamOptions()) == ""

    for number in range(2, 9):
        machine.apply(CreateChannel(number, f"c{number}", UNLIMITED), *switch(number))
    assert 'channels "c2", "c3", "c4", "c5", "c6" and 2 more have' in startup_refusal(machine.state, JetStreamOptions())


def test_leader_that_learns_of_a_switch_after_its_start_reports_the_stopped_source() -> None:
    with leading() as leader:
        leader.client().publish("foo")
        components = leader.leadership.components
        for operation in switch(1):
            components.batches.add(operation)
        leader.loop.move(1)

        (source,) = components.channels.bridge.mirrors_and_sources()
        status = source.bridge_status()
        assert (status.channel, status.stream, status.direction) == ("foo", "FOO", "from")
        assert (status.trouble, status.lag, status.phase) == (NOT_CONFIGURED, None, "source")
