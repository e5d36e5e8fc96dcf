"""Refuses settings of the embedded NATS server that `nats-server -t` accepts but that cannot work (O622). Pure.

A value of the wrong type is left to nats-server, which reports it.
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

from server.config.syntax.nats_tree import MAX_PENDING_BYTES, lower_keys, max_payload
from server.config.units import parse_duration, quote
from server.errors import OptionError
from server.protocol.subjects import Subjects
lazy from server.protocol.connect_response import connect_response_bytes

_NATS_DEFAULTS: Final = {"max_payload": 1024 * 1024, "max_pending": 64 * 1024 * 1024}
"""The values that nats-server uses if `max_payload` or `max_pending` is 0, in bytes."""

PAYLOAD_MIN_BYTES: Final = 100
"""Minimum `max_payload`, however short the subjects in a connect response are."""

_RESPONSE_MAX_BYTES: Final = 32 * 1024
"""An upper bound on a connect response. It has six subjects, and NATS allows about 4 KiB for each."""

_LISTENERS: Final = ("cluster", "gateway", "leaf", "leafnodes", "websocket", "ws")
_ADVERTISE_KEYS: Final = ("advertise", "cluster_advertise", "leafnode_advertise")
_HOST_PORT: Final = re.compile(r"(\[[^\[\]]*\]|[^:\[\]]*)(:\s*[+-]?[0-9]+\s*)?")


def limits_connections(settings: Mapping[str, object]) -> bool:
    """Return whether the NATS settings include `max_connections`, under either of its names."""
    return any(key.lower() in ("max_connections", "max_conn") for key in settings)


def check_nats_settings(settings: Mapping[str, object], subjects: Subjects) -> None:
    """Raise OptionError if the size limits, the ping interval or an advertised address cannot work."""
    _check_sizes(settings, subjects)
    interval = settings.get("ping_interval")
    with suppress(ValueError):
        if isinstance(interval, str) and parse_duration(interval) < 0:
            raise OptionError(f"ping_interval must be positive, got {quote(interval)}", option="ping_interval")
    _check_advertised("client_advertise", settings.get("client_advertise"))
    for name in _LISTENERS:
        section = lower_keys(settings.get(name))
        if section.get("port") or section.get("listen"):
            for key in _ADVERTISE_KEYS:
                _check_advertised(f"{name}.{key}", section.get(key))


def payload_warnings(settings: Mapping[str, object], subjects: Subjects) -> list[str]:
    """Return a warning if `max_payload` lets only clients of protocol 0 connect, whose connect response is shorter."""
    payload = _small_payload(settings)
    if payload is None or payload >= (least := _least_payload(subjects, has_pings=True)):
        return []
    return [f"max_payload should be at least {least} bytes, got {payload}: clients that send pings cannot connect"]


def _small_payload(settings: Mapping[str, object]) -> int | None:
    """Return `max_payload` if a connect response may not fit. Measuring one imports protobuf, which delays a start."""
    payload = max_payload(settings)
    return payload if payload is not None and payload < _RESPONSE_MAX_BYTES else None


def _least_payload(subjects: Subjects, *, has_pings: bool) -> int:
    return max(PAYLOAD_MIN_BYTES, connect_response_bytes(subjects, has_pings=has_pings))


def _check_sizes(settings: Mapping[str, object], subjects: Subjects) -> None:
    payload = max_payload(settings)
    small = _small_payload(settings)
    if small is not None and small < _least_payload(subjects, has_pings=False):
        least = _least_payload(subjects, has_pings=True)
        raise OptionError(
            f"max_payload must be at least {least} bytes, got {payload}: clients could not connect",
            option="max_payload",
        )
    pending = settings.get("max_pending", MAX_PENDING_BYTES) or _NATS_DEFAULTS["max_pending"]
    if payload is None and settings.get("max_payload", 0) == 0:
        payload = _NATS_DEFAULTS["max_payload"]
    if payload is not None and type(pending) is int and payload > pending:
        raise OptionError(
            f"max_payload ({payload}) cannot be higher than max_pending ({pending}): "
            "lower max_payload or raise max_pending",
            option="max_payload",
        )


def _check_advertised(name: str, value: object) -> None:
    if isinstance(value, str) and _HOST_PORT.fullmatch(value) is None:
        shown = quote(value.rpartition("@")[2])
        raise OptionError(
            f"{name} must be host or host:port, without a scheme and with an IPv6 address in brackets, got {shown}",
            option=name,
        )
