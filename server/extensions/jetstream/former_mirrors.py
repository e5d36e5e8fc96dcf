"""Reports what is lost when a channel is deleted after its mirror was removed from the configuration (O727).

Every leader has this hook, even one without a `jetstream` section, so the module must be cheap to import.
"""

from dataclasses import dataclass
from typing import Final

from server.broker.channels import ChannelBridge
from server.extensions.jetstream.status import BINDING_KEY, MirrorOrSource
from server.extensions.port import BrokerPort
from server.protocol.bridge_status import BridgeStatus
from store.entries.operations import SetExtensionState
from store.machine.state import Channel

_NO_PROGRESS: Final = {"direction": "to", "last_sequence": 0, "lag": 0, "trouble": ""}


@dataclass(frozen=True, slots=True)
class _Report:
    """The final status of a former mirror."""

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
        return list(self._reports.values())

    def deleting(self, channel: Channel, last_seq: int, /) -> None:
        name, state = channel.name, self.port.state
        is_moved = (name in state.arriving or not self.port.serves(name)) and not state.stale.get(name)
        if BINDING_KEY not in channel.extension_state or is_moved:
            return
        from server.extensions.jetstream import binding  # noqa: PLC0415  most servers never need it

        remains = binding.abandoned(channel, last_seq, self.port.shell.wall_ns())
        if remains is None:
            return
        record = remains.SerializeToString()
        self.port.propose(SetExtensionState(channel.channel_id, binding.REMAINS_KEY, record))
        if remains.lost:
            status = binding.Binding().status({binding.REMAINS_KEY: record}, name, remains.stream, **_NO_PROGRESS)
            self._reports[name] = _Report(status)
