"""Compares the JetStream model with a real nats-server."""

import asyncio
import json
import re
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.simulation.bridge.model import Model, Packet
from tests.simulation.clock import VirtualTime
from tests.support.network.nats_process import NatsProcess
from tests.support.network.raw_nats import NatsMessage, RawNats

TIMES = ("created", "ts", "time", "first_ts", "last_ts")
UNCOMPARED = ("_nats.ver", "ack_floor")
"""The model's ack floor is exact. A real one may lag behind it, which only makes the server keep more."""


def api(verb: str, **fields: object) -> Packet:
    return Packet(f"$JS.API.{verb}", data=json.dumps(fields).encode() if fields else b"")


def batch(random: Random, name: str, batch_id: int, last_seq: int) -> Iterator[Packet]:
    """Yield an atomic batch that expects the stream to end at `last_seq`. It may have a gap."""
    numbers = random.choice(((1, 2), (1, 2, 3), (1, 2, 3), (1, 3), (2, 3)))
    for number in numbers:
        lines = f"Nats-Batch-Id: {batch_id}\r\nNats-Batch-Sequence: {number}\r\n"
        lines += f"Nats-Expected-Last-Sequence: {last_seq}\r\n" * (number == 1)
        lines += "Nats-Batch-Commit: 1\r\n" * (number == numbers[-1])
        yield Packet(name, headers=f"NATS/1.0\r\n{lines}\r\n".encode())


def requests(random: Random, model: Model, name: str) -> Iterator[Packet]:
    """Yield random requests for the stream `name`. Each consumer is deleted before the stream changes again."""
    for number in range(80):
        last = model.streams[name].last_seq if name in model.streams else 0
        seq = max(2, last + random.randint(-4, 3))
        config = {"name": name, "subjects": [name], "max_msgs": random.choice((-1, 2, 6)), "metadata": {f"k{seq}": "v"}}
        config |= {"max_bytes": random.choice((-1, -1, 400)), "discard": random.choice(("old", "old", "new"))}
        config["allow_atomic"] = random.random() < 0.8
        expected = (
            f"Sequence: {random.choice((last, last, seq))}\r\nNats-Expected-Stream: {name * random.randint(1, 2)}"
        )
        choices = (
            *[Packet(name, headers=f"NATS/1.0\r\nNats-Expected-Last-{expected}\r\n\r\n".encode())] * 4,
            *[Packet(name, data=b"%d" % number)] * 4,
            *[Packet(name, headers=b"NATS/1.0\r\nNats-Msg-Id: %d\r\n\r\n" % (number % 3))] * 2,
            *[api(f"STREAM.CREATE.{name}", **config)] * 2,
            api(f"STREAM.UPDATE.{name}", **config),
            api(f"STREAM.PURGE.{name}", seq=seq),
            api(f"STREAM.MSG.GET.{name}", seq=seq, **random.choice(({}, {"next_by_subj": ">"}))),
            api("STREAM.NAMES", subject=name),
        )
        yield random.choice(choices)
        if random.random() < 0.2:
            yield from batch(random, name, number, random.choice((last, last, last, seq)))
        yield api(f"STREAM.INFO.{name}")
        if random.random() < 0.2:
            config = random.choice(
                ({"name": "c", "ack_policy": "none"}, {"durable_name": "c", "ack_policy": "explicit"})
            )
            config |= {"deliver_policy": "by_start_sequence", "opt_start_seq": seq}
            for action in random.choices(("create", "update"), k=2) if "durable_name" in config else ("",):
                config["headers_only"] = random.random() < 0.5
                yield api(f"CONSUMER.CREATE.{name}.c", stream_name=name, config=config, action=action)
            if name in model.streams and "c" in model.streams[name].consumers and random.random() < 0.3:
                yield from (api(f"CONSUMER.RESET.{name}.c", seq=seq + 1), api(f"CONSUMER.PAUSE.{name}.c"))
            yield api(f"CONSUMER.MSG.NEXT.{name}.c", batch=random.randint(1, 4), no_wait=True)
            if name in model.streams and (consumer := model.streams[name].consumers.get("c")) and consumer.unacked:
                yield Packet(f"$JS.ACK.{name}.c.1.{consumer.passed}.{consumer.delivered}.1.0", data=b"+ACK")
            yield from (api(f"CONSUMER.{verb}") for verb in (f"LIST.{name}", f"INFO.{name}.c", f"DELETE.{name}.c"))


def assert_alike(modelled: Any, real: Any, path: str) -> None:
    """Assert that the real reply matches every field of the modelled one. Timestamps need only both be set or unset."""
    if path.rpartition("/")[2] in TIMES:
        assert modelled.startswith("0001") == real.startswith("0001"), path
    elif isinstance(modelled, dict):
        for key in modelled.keys() - UNCOMPARED:
            assert key in real, (path, real)
            assert_alike(modelled[key], real[key], f"{path}/{key}")
    elif isinstance(modelled, list):
        for pair in zip(modelled, real, strict=True):
            assert_alike(*pair, path)
    else:
        assert modelled == real, path


def parsed(message: Packet | NatsMessage) -> list[object]:
    """Return a message without its timestamp, and without the status headers that the bridge ignores."""
    headers = re.sub(rb"Nats-(Pending-\w+|Last-Stream|Subject): .*\r\n", b"", message.headers)
    return [message.subject, re.sub(r"\d{19}", "", message.reply), headers, json.loads(message.data or b"null")]


async def assert_same_replies(tmp_path: Path) -> None:
    clock, modelled = VirtualTime(), defaultdict(list)
    model = Model(clock, 10**18, lambda inbox, packet: modelled[inbox].append(packet))

    async def exchange(packet: Packet, wait_s: float = 0.0) -> None:
        inbox, real = nats.new_inbox(), asyncio.Queue()
        nats.subscribe(inbox, real.put_nowait)
        body = packet.headers + packet.data
        nats.write(f"HPUB {packet.subject} {inbox} {len(packet.headers)} {len(body)}\r\n".encode() + body + b"\r\n")
        model.receive(packet._replace(reply=inbox))
        clock.run_until(lambda: False, clock.now + wait_s)
        assert modelled[inbox]
        for one in modelled[inbox]:
            assert_alike(parsed(one), parsed(await asyncio.wait_for(real.get(), 10)), str(packet))
        assert real.empty(), packet

    with NatsProcess(options=("-js", "-sd", str(tmp_path))) as server:
        async with await RawNats.connect(server.url) as nats:
            for seed in range(10):
                for packet in requests(Random(seed), model, f"s{seed}"):
                    await exchange(packet)
            await exchange(api("STREAM.CREATE.aged", name="aged", subjects=["aged"], max_age=10**8))
            await exchange(api("STREAM.CREATE.twin", name="twin", subjects=["aged"]))
            await exchange(Packet("aged", data=b"1"))
            await exchange(api("CONSUMER.CREATE.s0.c", stream_name="s0", config={"name": "c", "ack_policy": "none"}))
            await exchange(api("CONSUMER.MSG.NEXT.s0.c", batch=99, expires=15 * 10**8, idle_heartbeat=6 * 10**8), 2.0)
            await exchange(api("STREAM.INFO.aged"))


@pytest.mark.slow
def test_model_replies_as_nats_server_does(tmp_path: Path) -> None:
    asyncio.run(assert_same_replies(tmp_path))
