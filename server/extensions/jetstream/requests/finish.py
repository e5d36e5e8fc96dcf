"""Handles the requests of `stan-admin jetstream finish`, which give a stream limits of its own (O1642 to O1644).

The settings are committed to the channel before the stream gets them, so that no leader takes them for somebody else's
edit. One update of the stream then applies them and ends this server's management. Until that update, the source and
the stream work as before, so an interrupted handover only needs to be repeated.
"""

import json
from contextlib import nullcontext, suppress
from typing import Any, Final

from server.config.models.channel_limits import EffectiveLimits
from server.config.syntax.nats_tree import lower_keys
from server.config.units import quote
from server.errors import Cause, ServerError
from server.extensions.jetstream.client import stream_limits, streams
from server.extensions.jetstream.client.api import RECORD_OVERHEAD_BYTES, JetStreamError, stream_info
from server.extensions.jetstream.client.reservations import reservations, server_limit
from server.extensions.jetstream.client.streams import Info
from server.extensions.jetstream.consumers.checks import first_needed, has_backlog, receives_all
from server.extensions.jetstream.consumers.creation import list_consumers
from server.extensions.jetstream.copying.guarantees import require_accepted
from server.extensions.jetstream.directions import crossing_sizes
from server.extensions.jetstream.leadership.bridge import Bridge
from server.extensions.jetstream.records.binding import binding_of
from server.extensions.jetstream.records.states import FINISHED_KEY, finished_settings
from server.extensions.jetstream.sources.source import Source
from server.extensions.port import BrokerPort
from server.protocol.migration_requests import HandOverStream, PlanHandover, StreamHandover, unreservable_text
from store.entries.operations import SetExtensionState
from store.machine.state import Channel, Refusal

ERASING_VERSIONS: Final = (((2, 11, 12), (2, 12)), ((2, 12, 4), (2, 14, 10)), ((2, 15), (2, 15, 3)))
"""The NATS versions that empty a replica of an `interest` stream if, at a restart, one consumer is ahead of it.

Each range has the first affected version, and the first later one that is not affected.
"""


def can_erase_jobs(config: Info, durable_count: int) -> bool:
    """Return whether `interest` retention could erase the jobs of a stream's slower consumers. Pure."""
    version = streams.nats_version(config)
    is_affected = any(first <= version < fixed for first, fixed in ERASING_VERSIONS)
    return is_affected and config["num_replicas"] > 1 and durable_count > 1


def settings_for(config: Info, limits: EffectiveLimits, earlier: Info, cap: int, *, has_source: bool) -> Info:
    """Return the settings that a stream gets. Pure.

    `earlier` are those of the last handover, and a `cap` of 0 means none. The operator's own `max_bytes` is kept.
    """
    settings: dict[str, Any] = {}
    is_repeated = earlier.get("max_bytes") == config["max_bytes"] and streams.is_released(config)
    if is_repeated and not cap:
        settings["max_bytes"] = config["max_bytes"]
    elif is_repeated or config["max_bytes"] <= 0 or stream_limits.is_managed(config, "max_bytes"):
        settings["max_bytes"] = min(filter(None, (limits.max_bytes, cap)), default=-1)

    if limits.refuse_when_full:
        settings["discard"] = "new"
    is_queue = limits.is_work_queue or "retention" in earlier
    if is_queue and has_source:  # a mirror would take the removed jobs for losses
        settings["retention"] = "interest"
    return settings


async def hand_over(bridge: Bridge, request: PlanHandover | HandOverStream) -> StreamHandover:
    """Carry out or preview the handover of a channel's stream. Raises ServerError."""
    port, jetstream = bridge.port, bridge.jetstream
    channel = port.admin.channel(request.channel)
    bridge.runners.switches.require_here(channel)
    runner, binding = bridge.runners.running(channel), binding_of(channel)
    has_source = isinstance(runner, Source)
    is_ready = runner is not None and (has_source or port.receives_dead_letters(channel.name))
    if runner is None or not is_ready or runner.bridge_status().is_switching:
        raise ServerError("its publishers have not moved: see `stan-admin jetstream progress`", Cause.PREREQUISITE)

    info = await stream_info(jetstream, runner.stream)
    config, limits = info["config"], port.configured_limits(channel.name)
    require_accepted(bridge.differences(channel.name, config), accept_loss=request.accept_loss)
    reply = StreamHandover(channel=channel.name, stream=runner.stream, channel_max_bytes=limits.max_bytes)
    if binding is None or binding.stream != runner.stream:  # it may serve other channels and applications too
        reply.is_foreign = True
        return reply

    earlier = finished_settings(channel.extension_state)
    settings = settings_for(config, limits, earlier, request.max_bytes, has_source=has_source)
    result = config | settings
    reply.max_bytes = max(result["max_bytes"], 0)
    reply.former_max_bytes = max(config["max_bytes"], 0)
    reply.retention = result["retention"]
    reply.was_done = settings == earlier and result == config and streams.is_released(config)
    if reply.was_done:
        return reply

    await _check_consumers(bridge, info, result, limits)
    if isinstance(request, PlanHandover):
        with suppress(JetStreamError):  # the handover itself does not need the account's information
            await _add_reservations(bridge, config, reply)
        return reply

    await record_settings(port, channel, settings)
    try:
        async with runner.paused() if isinstance(runner, Source) and "retention" in settings else nullcontext():
            await streams.hand_over(jetstream, await stream_info(jetstream, runner.stream), settings)
    except JetStreamError as error:
        if error.code:  # JetStream has refused, so the stream is known to be unchanged
            await record_settings(port, channel, earlier)
        if error.code != stream_limits.INSUFFICIENT_STORAGE:
            raise
        raise ServerError(unreservable_text(reply.max_bytes)) from error
    return reply


async def _add_reservations(bridge: Bridge, config: Info, plan: StreamHandover) -> None:
    options = bridge.port.options
    max_file_store = server_limit(options)
    plan.reservations = reservations(await bridge.jetstream.request("INFO"), config, plan.max_bytes, max_file_store)

    # Other accounts reserve the same server's storage, but their streams are invisible here.
    is_only_account = not lower_keys(options.nats_settings).keys() & {"accounts", "operator"}
    plan.knows_storage = max_file_store is not None and is_only_account and config["storage"] == "file"


async def record_settings(port: BrokerPort, channel: Channel, settings: Info) -> None:
    """Commit the settings of a handover, or remove the record if there are none. Raises ServerError."""
    if settings != finished_settings(channel.extension_state):
        value = json.dumps(settings).encode() if settings else b""
        if isinstance(result := await port.commit(SetExtensionState(channel.channel_id, FINISHED_KEY, value)), Refusal):
            raise ServerError(f"{result.text}: run the command again", Cause.TRANSIENT)


async def _check_consumers(bridge: Bridge, info: Info, result: Info, limits: EffectiveLimits) -> None:
    """Refuse to give a stream the configuration `result` if that would remove a message that is still needed.

    `--accept-loss` does not waive this, because it applies to all channels, and is meant for the listed losses.
    """
    state, name = info["state"], result["name"]
    gets_interest = result["retention"] != info["config"]["retention"]
    evicts = result["discard"] == "old" and 0 < result["max_bytes"] < state["bytes"]
    if not (gets_interest or evicts):
        return

    consumers = (await list_consumers(bridge.jetstream, name)).values()
    durables = [one for one in consumers if one["config"].get("durable_name")]
    workers = sum(receives_all(one, info) for one in durables)
    if gets_interest and workers < (needed := max(len(limits.keep_for), 1)):
        raise ServerError(
            f"stream {quote(name)} has {workers} of the {needed} durable consumers that its queue needs for all"
            ' subjects, so the retention policy "interest" would drop unfinished jobs: create them first. If a'
            " service is retired, take it out of keep_for",
            Cause.PREREQUISITE,
        )

    if gets_interest and can_erase_jobs(result, len(durables)):
        raise ServerError(
            f'with the retention policy "interest", this version of NATS can erase the jobs of the slower consumers'
            f" of stream {quote(name)} at a restart: upgrade every NATS server to 2.14.10, 2.15.3 or later (for an"
            " embedded one, set NATS_SERVER_BINARY). Until then, keep this server running, which manages the stream",
            Cause.PREREQUISITE,
        )

    if evicts and (slowest := min(filter(has_backlog, consumers), key=first_needed, default=None)):
        first = max(first_needed(slowest), state["first_seq"])
        count = state["last_seq"] + 1 - first
        backlog = await crossing_sizes.stream_bytes(bridge.jetstream, info, first, count)
        if backlog.most + count * RECORD_OVERHEAD_BYTES > result["max_bytes"]:
            raise ServerError(
                f"a max_bytes of {result['max_bytes']} may remove messages that consumer {quote(slowest['name'])} has"
                f" not acknowledged, because stream {quote(name)} has {state['bytes']} bytes: let it catch up, give the"
                " stream a max_bytes of your own (nats stream edit), or delete the consumer if it is unused",
                Cause.PREREQUISITE,
            )
