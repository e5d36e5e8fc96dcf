"""Finds the channels whose publishers have moved, but whose source a node's configuration would stop (O1373). Pure.

Such a channel refuses publishes by its state alone. Without its source, its subscribers would receive nothing more.
"""

from collections.abc import Iterator
from typing import Final

from server.config.models.jetstream import JetStreamOptions
from server.config.units import quote
from server.errors import Cause
from server.extensions.jetstream.records.binding import Binding, binding_of
from server.extensions.jetstream.records.position import position_in
from server.extensions.jetstream.records.states import is_switched, phase_of
from server.protocol.bridge_status import BridgeStatus
from store.machine.state import Channel, State

NAMED_MAX: Final = 5
"""Maximum number of channels that an error names."""

NOT_CONFIGURED: Final = "the publishers have moved to JetStream, but the leader has no `mirror` option: restore it"


def switched_channels(state: State) -> Iterator[Channel]:
    """Yield the channels whose publishers have moved, except copies of another cluster group's channels."""
    for name, channel in state.channels.items():
        if is_switched(channel) and name not in state.arriving and name not in state.stale:
            yield channel


def startup_refusal(state: State, options: JetStreamOptions) -> str:
    """Return why a node with these options must not serve `state`, or ""."""
    switched = list(switched_channels(state))
    if switched and not options.is_used:
        return (
            f"the publishers of {_names(switched)} have moved to JetStream, but the configuration has no "
            "`jetstream.mirror`, so subscribers would receive nothing more: restore that setting. Before you remove "
            "it, run `stan-admin jetstream move-publishers CHANNEL --back`, with --force if the stream no longer exists"
        )

    streams = options.sources()
    subjects = options.source_subjects()
    replaced = [
        channel
        for channel in switched
        if channel.name in subjects or streams.get(channel.name) not in (None, _binding(channel).stream)
    ]
    if replaced:
        return (
            f"the publishers of {_names(replaced)} have moved to JetStream, but `jetstream.source` selects another "
            "stream or a subject, so subscribers would miss their messages: remove that entry. Before you add it, "
            "run `stan-admin jetstream move-publishers CHANNEL --back`"
        )
    return ""


def stopped_status(channel: Channel) -> BridgeStatus:
    """Return the status of a switched channel on a leader that has learnt of the switch only after it had started."""
    binding, values = _binding(channel), channel.extension_state
    return binding.status(
        values,
        channel.name,
        binding.stream,
        direction="from",
        last_sequence=position_in(values, binding.stream).passed,
        lag=None,
        trouble=NOT_CONFIGURED,
        cause=Cause.SETTING.value,
        phase=phase_of(channel).decode(),
    )


def _binding(channel: Channel) -> Binding:
    return binding_of(channel) or Binding()


def _names(channels: list[Channel]) -> str:
    names = sorted(channel.name for channel in channels)
    noun = "channel" if len(names) == 1 else "channels"
    rest = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    return f"{noun} {', '.join(map(quote, names[:NAMED_MAX]))}{rest}"
