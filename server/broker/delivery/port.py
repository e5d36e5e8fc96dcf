"""Defines what the components of a dispatcher may use of it. `Dispatcher` implements it, and documents each member."""

from typing import Protocol

from server.broker.delivery.context import DeliveryContext
from server.broker.delivery.progress import LogPosition
from server.broker.delivery.schedule import Schedule
from server.broker.delivery.subscriber import Subscriber
from server.broker.ingest.ack_windows import Window
from server.config.channel_limits import EffectiveLimits
from store.machine.state import Channel, Group, Subscription


class DispatcherPort(Protocol):
    """A dispatcher, as redelivery, retries, trials and dead-lettering see it. They assign none of its fields."""

    key: int
    channel: Channel
    context: DeliveryContext
    limits: EffectiveLimits
    subscribers: dict[int, Subscriber]
    schedule: Schedule
    log: LogPosition

    @property
    def record(self) -> Subscription | Group: ...
    @property
    def window(self) -> Window: ...
    def in_flight(self, subscriber: Subscriber, now_ns: int) -> int: ...
    def is_available(self, subscriber: Subscriber) -> bool: ...
    def has_available(self) -> bool: ...
    def is_congested(self) -> bool: ...
    def is_paused(self) -> bool: ...
    def refresh(self, subscriber: Subscriber) -> None: ...
    def read_pending(self, pending: list[int]) -> tuple[int, list[int], list[bytes]]: ...
    def resend(self, seqs: list[int], frames: list[bytes], subscriber: Subscriber | None) -> list[Subscriber]: ...
    def drop(self, seq: int) -> None: ...
