"""Programs that run under both asyncio-nats-streaming and this client. Usage: python programs.py NATS_URL

All programs run concurrently, each with its own connections and channel. The output is a JSON object with the result of
each. The server's tests/python_client/test_python_client_differences.py compares the two libraries' results.
"""

import asyncio
import gc
import json
import logging
import os
import sys
import time
import traceback
import uuid
from functools import partial
from urllib.parse import urlparse

from faststan.stan import FastSTAN
from nats.aio import errors as nats_errors
from nats.aio.client import Client as Nats
from pydantic import BaseModel

from stan.aio import errors
from stan.aio.client import Client, Msg
from stan.pb.protocol_pb2 import MsgProto

URL = urlparse(sys.argv[1])
CLUSTER = "test-cluster"
TIMEOUT_S = 40
SHORT_S = 0.3
"""The timeout of calls that cannot succeed, and the time for which a program watches for what must not happen."""

PROGRAMS = []
program = PROGRAMS.append


class Proxy:
    """A TCP proxy to NATS that can stall either direction, or hide the streaming server."""

    def __init__(self):
        self.requests, self.replies = asyncio.Event(), asyncio.Event()
        self.requests.set()
        self.replies.set()
        self.hides_server = self.hides_after_subscribe = False

    async def accept(self, reader, writer):
        nats_reader, nats_writer = await asyncio.open_connection(URL.hostname, URL.port)
        await asyncio.gather(
            self.forward(reader, nats_writer, self.requests), self.forward(nats_reader, writer, self.replies)
        )

    async def forward(self, reader, writer, is_open):
        while data := await reader.read(65536):
            await is_open.wait()
            writer.write(data.replace(b"PUB _STAN.", b"PUB _NONE.") if self.hides_server else data)
            if self.hides_after_subscribe and b"PUB _STAN.sub." in data:
                self.hides_server, self.hides_after_subscribe = True, False


class Context:
    """The channel, the proxy and the clients of one program."""

    def __init__(self):
        self.channel = uuid.uuid4().hex
        self.proxy = Proxy()

    async def connect(self, client_id=None, *, cluster=CLUSTER, **options):
        listener = await asyncio.start_server(self.proxy.accept, URL.hostname, 0)
        self.nc = Nats()
        await self.nc.connect(
            f"nats://{URL.hostname}:{listener.sockets[0].getsockname()[1]}", connect_timeout=TIMEOUT_S
        )
        sc = Client()
        # A ping would end the session at an arbitrary point in the programs that break their connection.
        options = {"connect_timeout": TIMEOUT_S, "ping_interval": 600, **options}
        await sc.connect(cluster, client_id or uuid.uuid4().hex, nats=self.nc, **options)
        return sc

    async def filled(self, count, **options):
        sc = await self.connect(**options)
        for number in range(1, count + 1):
            await sc.publish(self.channel, b"%d" % number)
        return sc

    async def first(self, sc, **options):
        """Return the first message of a new subscription."""
        received = Received()
        await sc.subscribe(self.channel, cb=received, **options)
        return (await received.wait(1))[0]


class Received(list):
    """A callback that collects its arguments."""

    async def __call__(self, item):
        self.append(item)

    async def wait(self, count):
        await until(lambda: len(self) >= count)
        return self[:count]


async def until(condition):
    while not condition():
        await asyncio.sleep(0.02)


async def outcome(call):
    """Return "ok", or the `except` clauses of an old program that catch the call's exception."""
    clauses = (
        errors.ErrConnectReqTimeout,
        nats_errors.ErrTimeout,
        nats_errors.ErrConnectionClosed,
        nats_errors.ErrMaxPayload,
        asyncio.TimeoutError,
    )
    try:
        await call
    except errors.StanError as error:
        return f"StanError: {error}"
    except Exception as error:  # noqa: BLE001  it is the result
        return " ".join(one.__name__ for one in clauses if isinstance(error, one)) or type(error).__name__
    return "ok"


async def unanswered(sc, call):
    """Return the outcome of a request that gets no reply. Only this request has a short timeout."""
    sc._connect_timeout = SHORT_S
    try:
        return await outcome(call)
    finally:
        sc._connect_timeout = TIMEOUT_S


def logged(text):
    """Collect the first line of each record of the library's logger that mentions `text`."""
    lines = []

    def emit(record):
        line = record.getMessage()
        if text in line or text in str(record.exc_info):
            lines.append(line.replace(text, "CHANNEL"))

    handler = logging.Handler()
    handler.emit = emit
    logging.getLogger("stan.aio.client").addHandler(handler)
    return lines


# ---- programs that behave the same


@program
async def publish_and_receive(c):
    sc = await c.connect()
    ack = await sc.publish(c.channel, b"tea")
    message = await c.first(sc, start_at="first")
    fields = message.seq, message.sequence, message.data.decode(), message.proto.redelivered, message.timestamp > 0
    return ack.error, bool(ack.guid), fields, message.sub.subject == c.channel, await outcome(sc.close())


@program
async def start_positions(c):
    sc = await c.filled(3)
    starts = (
        {"start_at": "last_received"},
        {"deliver_all_available": True},
        {"start_at": "sequence", "sequence": 2},
        {"start_at": "time", "time": time.time() - 600},
    )
    return [(await c.first(sc, **options)).seq for options in starts]


@program
async def names_for_new_messages(c):
    sc, received = await c.filled(1), Received()
    for start_at in (None, "new_only", "new", ""):
        await sc.subscribe(c.channel, cb=received, start_at=start_at)
    await sc.publish(c.channel, b"x")
    return [message.seq for message in await received.wait(4)]


@program
async def durable_resumes_until_unsubscribed(c):
    sc, sequences = await c.filled(3), []
    for end in ("close", "unsubscribe", "close"):
        received = Received()
        sub = await sc.subscribe(c.channel, cb=received, durable_name="d", start_at="first", manual_acks=True)
        (message,) = await received.wait(1)
        await sc.ack(message)
        await getattr(sub, end)()
        sequences.append(message.seq)
    return sequences


@program
async def refusals(c):
    sc = await c.connect()
    sub = await sc.subscribe(c.channel, cb=Received(), durable_name="d")
    return [
        await outcome(sc.subscribe(c.channel, cb=Received(), durable_name="d")),
        await outcome(sc.subscribe("a.*", cb=Received())),
        await outcome(sc.subscribe(c.channel, cb=Received(), max_inflight=0)),
        (await sc.publish("a.*", b"x")).error,
        await outcome(sc.publish(c.channel, "text")),
        await outcome(sc.publish(c.channel, bytes(2 << 20))),
        await outcome(sub.unsubscribe()),
        await outcome(sub.unsubscribe()),
        await outcome(c.connect("a.b")),
        await outcome(c.connect(cluster="nobody", connect_timeout=SHORT_S)),
    ]


@program
async def message_built_by_hand(c):
    message = Msg()
    empty = message.proto, message.sub
    message.proto = MsgProto(sequence=7, data=b"tea", timestamp=9)
    return empty, message.seq, message.data.decode(), repr(message)


@program
async def attributes_set_on_a_message(c):
    message = await c.first(await c.filled(1), start_at="first")
    message.trace, message.subject, message.redelivered = "a", "b", "c"
    return message.trace, message.subject, message.redelivered


@program
async def no_limit_on_publishes(c):
    sc, acks = await c.filled(1, max_pub_acks_inflight=0), Received()
    for _ in range(20):
        await sc.publish(c.channel, b"x", ack_handler=acks)
    return [ack.error for ack in await acks.wait(20)]


@program
async def no_timeouts(c):
    sc, acks = await c.connect(connect_timeout=None), Received()
    await sc.publish(c.channel, b"x", ack_handler=acks, ack_wait=None)
    ack = await sc.publish(c.channel, b"x", ack_wait=None)
    return ack.error, (await acks.wait(1))[0].error, await outcome(sc.close())


@program
async def connect_again_without_nats(c):
    sc = await c.connect()
    await sc.close()
    await sc.connect(CLUSTER, c.channel, connect_timeout=TIMEOUT_S, ping_max_out=100, loop=asyncio.get_running_loop())
    return (await sc.publish(c.channel, b"x")).error, await outcome(sc.close()), c.nc.is_connected


@program
async def error_callback_fails(c):
    sc, lines = await c.filled(1), logged(c.channel)

    async def fail(_):
        raise RuntimeError

    await sc.subscribe(c.channel, cb=fail, error_cb=fail, start_at="first")
    await until(lambda: lines)
    return lines[0]


@program
async def callbacks_stop_at_close(c):
    steps = []

    async def callback(_):
        steps.append("started")
        try:
            await asyncio.Event().wait()
        except asyncio.CancelledError:
            steps.append("cancelled")
            raise

    for end in (lambda sc, sub: sub.unsubscribe(), lambda sc, sub: sub.close(), lambda sc, sub: sc.close()):
        sc = await c.filled(2)
        before = len(steps)
        sub = await sc.subscribe(c.channel, cb=callback, start_at="first")
        await until(lambda before=before: len(steps) > before)
        await end(sc, sub)
        steps.append("closed")
    return steps


@program
async def slow_ack_handler_holds_back_the_publisher(c):
    sc, published, handled = await c.connect(max_pub_acks_inflight=5), [], Received()
    proceed = asyncio.Event()

    async def handler(ack):
        await proceed.wait()
        await handled(ack)

    async def publish():
        for _ in range(30):
            published.append(await sc.publish(c.channel, b"x", ack_handler=handler, ack_wait=TIMEOUT_S))

    publishing = asyncio.ensure_future(publish())
    await until(lambda: len(published) > 5)
    await asyncio.sleep(SHORT_S)
    while_blocked = len(published)
    proceed.set()
    await publishing
    return while_blocked, len(await handled.wait(30))


@program
async def outage(c):
    sc = await c.connect()
    one, other = [await sc.subscribe(f"{c.channel}.{name}", cb=Received()) for name in "ab"]
    c.proxy.hides_server = True
    return [
        await outcome(sc.publish(c.channel, b"x", ack_wait=SHORT_S)),
        await unanswered(sc, sc.subscribe(c.channel, cb=Received())),
        await unanswered(sc, one.unsubscribe()),
        await unanswered(sc, other.close()),
        await unanswered(sc, sc.close()),
    ]


@program
async def unsubscribe_is_retried_after_an_outage(c):
    sc = await c.connect()
    sub = await sc.subscribe(c.channel, cb=Received())
    c.proxy.hides_server = True
    first = await unanswered(sc, sub.unsubscribe())
    await c.nc.flush(TIMEOUT_S)  # the request must pass the proxy while it hides the server
    c.proxy.hides_server = False
    await asyncio.sleep(SHORT_S)
    return first, await outcome(sub.unsubscribe())


async def fill_buffers(c, sc):
    """Stop reading, and publish more than the sockets and the NATS client buffer. Return the outcomes."""
    c.proxy.requests.clear()
    calls = [outcome(sc.publish(c.channel, bytes(900_000), ack_wait=SHORT_S)) for _ in range(12)]
    outcomes = await asyncio.gather(*calls)
    for _ in range(3):  # the first ones are in the transport's buffer by now, so these stay in the NATS client's
        outcomes.append(await outcome(sc.publish(c.channel, bytes(900_000), ack_wait=0.01)))
    return sorted(set(outcomes))


@program
async def nats_stops_reading(c):
    sc = await c.connect()
    sub = await sc.subscribe(c.channel, cb=Received())
    return [
        await fill_buffers(c, sc),
        await outcome(sc.publish(c.channel, b"x", ack_handler=Received(), ack_wait=SHORT_S)),
        await unanswered(sc, sc.subscribe(c.channel, cb=Received())),
        await unanswered(sc, sub.close()),
        await unanswered(sc, sc.close()),
    ]


@program
async def loss_is_reported_while_nats_does_not_read(c):
    lost = Received()
    sc = await c.connect(ping_interval=1, ping_max_out=2, conn_lost_cb=lost)
    await fill_buffers(c, sc)
    return [(type(error).__name__, str(error)) for error in await lost.wait(1)]


@program
async def nats_connection_is_closed(c):
    sc = await c.filled(1)
    message = await c.first(sc, start_at="first", manual_acks=True)
    await c.nc.close()
    calls = sc.publish(c.channel, b"x"), sc.subscribe(c.channel), sc.ack(message), message.sub.close(), sc.close()
    return [await outcome(call) for call in calls]


class Order(BaseModel):
    item: str


@program
async def faststan(c):
    app, orders = (
        FastSTAN({"nats": {"host": URL.hostname, "port": URL.port}, "stan": {"client": c.channel}}),
        Received(),
    )
    for client in (app.client, app.nats.client):  # faststan has no settings for the timeouts
        client.connect = partial(client.connect, connect_timeout=TIMEOUT_S)

    @app.subscribe(c.channel)
    async def on_order(order: Order) -> None:
        await orders(order.item)

    await app.connect()
    await app.start()
    ack = await app.publish_json(c.channel, {"item": "tea"})
    received, subscribed = await orders.wait(1), len(app.subscriptions)
    await app.stop()
    stopped = len(app.subscriptions)
    await app.close()
    return ack.error, received, subscribed, stopped, app.is_connected


# ---- programs that behave differently


@program
async def durable_after_subscribe_timeout(c):
    sc = await c.connect()
    c.proxy.replies.clear()
    first = await unanswered(sc, sc.subscribe(c.channel, cb=Received(), durable_name="d"))
    c.proxy.replies.set()
    return first, await outcome(sc.subscribe(c.channel, cb=Received(), durable_name="d"))


@program
async def queue_group_after_subscribe_timeout(c):
    """Return whether the remaining queue member receives all messages after another one's subscribe timed out."""
    sc, received = await c.connect(), Received()
    c.proxy.replies.clear()
    c.proxy.hides_after_subscribe = True
    await unanswered(sc, sc.subscribe(c.channel, cb=Received(), queue="q"))
    await asyncio.sleep(SHORT_S)
    c.proxy.hides_server = c.proxy.hides_after_subscribe = False
    c.proxy.replies.set()
    await sc.subscribe(c.channel, cb=received, queue="q", ack_wait=600)
    for _ in range(10):
        await sc.publish(c.channel, b"x")
    await until(lambda: received and received[-1].seq >= 9)
    return [message.seq for message in received[:9]] == list(range(1, 10))


@program
async def publish_and_close(c):
    sc, acks = await c.connect(), Received()
    await sc.publish(c.channel, b"x")
    for _ in range(3):
        await sc.publish(c.channel, b"x", ack_handler=acks)
    await sc.close()
    return [ack.error for ack in acks], (await c.first(await c.connect(), start_at="last_received")).seq


@program
async def ack_handler_without_ack(c):
    sc, acks = await c.connect(), Received()
    c.proxy.replies.clear()
    await sc.publish(c.channel, b"x", ack_handler=acks, ack_wait=0.01)
    await sc.publish(c.channel, b"x", ack_handler=acks, ack_wait=600)
    await asyncio.sleep(SHORT_S)
    await unanswered(sc, sc.close())
    return [ack.error for ack in acks]


@program
async def callback_fails(c):
    sc, lines, calls = await c.connect(), logged(c.channel), Received()

    async def fail(item):
        await calls(item)
        raise RuntimeError(c.channel)

    await sc.publish(c.channel, b"x", ack_handler=fail)
    await sc.subscribe(c.channel, cb=fail, start_at="first", ack_wait=600)
    await calls.wait(2)
    return sorted(lines)


@program
async def callback_unsubscribes(c):
    sc, steps = await c.filled(1), Received()

    async def callback(message):
        try:
            await message.sub.unsubscribe()
            await steps("returned")
        except asyncio.CancelledError:
            await steps("cancelled")

    await sc.subscribe(c.channel, cb=callback, start_at="first")
    return await steps.wait(1)


@program
async def calls_after_close(c):
    sc = await c.connect()
    await sc.close()
    return await outcome(sc.publish(c.channel, b"x", ack_wait=SHORT_S)), await outcome(sc.close())


@program
async def invalid_arguments(c):
    sc = await c.connect()
    return [
        await outcome(sc.subscribe(c.channel, cb=Received(), start_at="oldest")),
        await outcome(sc.publish("a..b", b"x", ack_wait=SHORT_S)),
    ]


@program
async def loop_argument(c):
    nc = Nats()

    async def connect():
        await nc.connect(URL.geturl(), loop=asyncio.get_running_loop(), connect_timeout=TIMEOUT_S)

    return await outcome(connect())


@program
async def private_attributes(c):
    sc = await c.connect()
    sub = await sc.subscribe(c.channel, cb=Received())
    return sc._nc is c.nc, sc._sub_map == {sub.inbox: sub}, hasattr(sc, "_pub_ack_map"), isinstance(sub.sid, int)


async def run(function):
    task = asyncio.ensure_future(function(Context()))
    await asyncio.wait([task], timeout=TIMEOUT_S)
    try:
        return task.result() if task.done() else "FAILED: it hangs"
    except Exception:  # noqa: BLE001  the test reports it
        return f"FAILED: {traceback.format_exc()}"


async def main():
    gc.disable()  # asyncio keeps only weak references to the tasks of the proxies
    results = await asyncio.gather(*map(run, PROGRAMS))
    print(json.dumps({function.__name__: result for function, result in zip(PROGRAMS, results)}), flush=True)
    os._exit(0)  # stalled connections cannot be closed


asyncio.run(main())
