"""Handles the data API's requests that pause or resume a service on one channel, or preview that (O1720)."""

from collections.abc import Iterator, Sequence
from functools import partial

from server.broker import pauses
from server.broker.service_names import full_name
from server.errors import Cause, RequestError
from server.extensions.port import BrokerPort, Handlers, Respond, replying
from server.extensions.refusals import refusal_of
from server.protocol.data_api import format_value
from server.protocol.durable_requests import Pause, PlanPause, SetPause
from server.protocol.error_codes import CodedRequestError, ErrorCode
from server.version import VERSION
from store.machine.extension_state import VALUE_MAX_BYTES
from store.machine.state import Channel, Consumer


def handlers(port: BrokerPort) -> Handlers:
    return {PlanPause: partial(_handle, port), SetPause: partial(_handle, port)}


def _handle(port: BrokerPort, request: PlanPause | SetPause, done: Respond[Pause]) -> None:
    channel = port.admin.channel(request.channel)
    name, _, _ = request.service.partition(":")

    def steps() -> Iterator[None]:
        # The durables whose names begin alike are collected too, so that a refusal can suggest one.
        similar: list[Consumer] = []
        for key in (*channel.group_ids, *channel.subscription_ids):
            yield
            durable = port.state.durable(key)
            if durable is not None and (durable.durable_name == name or full_name(durable) == request.service):
                similar.append(durable)

        try:
            _decide(port, request, channel, similar, done)
        except RequestError as error:
            done(refusal_of(error))

    port.shell.schedule_in_slices(steps())


def _decide(
    port: BrokerPort, request: PlanPause | SetPause, channel: Channel, similar: Sequence[Consumer], done: Respond[Pause]
) -> None:
    """Check the request and propose its change in one step, so that no other change can intervene."""
    service = request.service
    durables = [durable for durable in similar if full_name(durable) == service]
    paused = port.admin.paused_services(channel)
    if not durables and service not in paused:
        raise _no_durable(request, similar)

    is_change = request.paused != (service in paused)
    if is_change and request.paused:
        _check_not_moved(port, service, durables)
        _check_room(service, paused)

    result = Pause(
        is_changed=is_change,
        moved=sum(durable.moved is not None for durable in durables),
        other_releases={node: release for node, release in port.member_releases().items() if release != VERSION},
    )
    if isinstance(request, PlanPause):
        done(result)
    elif port.admin.channel_to_change(channel.name, channel.channel_id) is None:  # raises if the channel is frozen
        text = "the channel was deleted or moved in the meantime: run the command again"
        raise RequestError(text, Cause.TRANSIENT, field="channel", value=channel.name)
    elif is_change:
        reply = replying(done, lambda: result)
        port.admin.set_pause(channel, service, request.requester, reply, is_paused=request.paused)
    else:
        done(result)


def _no_durable(request: PlanPause | SetPause, similar: Sequence[Consumer]) -> RequestError:
    text = f"channel {format_value(request.channel)} has no durable {format_value(request.service)}"
    if similar:
        text += f": did you mean {format_value(full_name(similar[0]))}?"
    return CodedRequestError(ErrorCode.NO_DURABLE, text, field="service", value=request.service)


def _check_not_moved(port: BrokerPort, service: str, durables: Sequence[Consumer]) -> None:
    """Refuse a pause that would have no effect, because JetStream delivers the service's messages."""
    if any(map(port.admin.may_change_mark, durables)):
        text = f"durable {format_value(service)} is moving to or from JetStream: try again"
        raise RequestError(text, Cause.TRANSIENT, field="service", value=service)
    if all(durable.moved is not None for durable in durables):
        text = f"durable {format_value(service)} has moved to JetStream: pause its consumer with `nats consumer pause`"
        raise RequestError(text, field="service", value=service)


def _check_room(service: str, paused: Sequence[str]) -> None:
    if (size := len(pauses.encode([*paused, service]))) > VALUE_MAX_BYTES:
        text = (
            f"the names of the channel's paused durables would take {size} bytes, allowed: {VALUE_MAX_BYTES}."
            " Resume another durable, or stop this one's clients"
        )
        raise RequestError(text, field="service", value=service)
