"""Reports what is lost when a channel is deleted after its mirror was removed from the configuration (O727).

A leader without JetStream also reports the channels whose publishers have moved, since it cannot run their sources.
Every leader has this hook, even one without a `jetstream` section, so the module must be cheap to import.
"""

from dataclasses import dataclass
from typing import Final

from server.broker.channels import ChannelBridge
from server.extensions.jetstream.leadership import stopped_sources
from server.extensions.jetstream.records import binding
from server.extensions.jetstream.records.status import BINDING_KEY, MirrorOrSource
from server.extensions.port import BrokerPort
from server.protocol.bridge_status import BridgeStatus
from store.entries.operations import SetExtensionState, SetPublishers
from store.machine.state import Channel

_NO_PROGRESS: Final = {"direction": "to", "last_sequence": 0, "lag": 0, "trouble": ""}


@dataclass(frozen=True, slots=True)
class _Report:
    """The unchanging status of a mirror or source that is not running."""

    status: BridgeStatus

    def bridge_status(self) -> BridgeStatus:
        return self.status.model_copy()

    async def refresh(self) -> None:
        """Do nothing, because the stream is checked only when the channel is mirrored again."""


class FormerMirrors(ChannelBridge):
    """Records the losses of deleted channels that have a binding but no configured mirror, for one leadership."""

    def __init__(self, port: BrokerPort) -> None:
        self.port = port
        self._reports: dict[str, _Report] = {}

    def mirrors_and_sources(self) -> list[MirrorOrSource]:
        reports: list[MirrorOrSource] = list(self._reports.values())
        port = self.port
        if port.state.used_level >= SetPublishers.level and not port.options.jetstream.is_used:
            channels = (one for one in stopped_sources.switched_channels(port.state) if port.serves(one.name))
            reports += (_Report(stopped_sources.stopped_status(channel)) for channel in channels)
        return reports

    def deleting(self, channel: Channel, last_seq: int, /) -> None:
        name = channel.name
        if BINDING_KEY not in channel.extension_state or self._is_kept_elsewhere(name):
            return
        remains = binding.abandoned(channel, last_seq, self.port.shell.wall_ns())
        if remains is None:
            return
        record = remains.SerializeToString()
        self.port.propose(SetExtensionState(channel.channel_id, binding.REMAINS_KEY, record))
        if remains.lost:
            status = binding.Binding().status({binding.REMAINS_KEY: record}, name, remains.stream, **_NO_PROGRESS)
            self._reports[name] = _Report(status)

    def _is_kept_elsewhere(self, name: str) -> bool:
        """Return whether another cluster group has the channel's messages and binding, so that none is lost here."""
        state = self.port.state
        may_have_unique_messages = state.stale.get(name, False)
        if may_have_unique_messages:
            # This stale copy may have acknowledged messages that the channel's owner never received.
            return False

        is_still_with_donor = name in state.arriving
        has_another_owner = not self.port.serves(name)
        return is_still_with_donor or has_another_owner
