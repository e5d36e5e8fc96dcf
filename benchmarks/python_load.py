"""Runs the load of python_clients.py with the client library on PYTHONPATH, and prints messages per CPU second.

usage: python_load.py URL COUNT
"""

import asyncio
import importlib.util
import os
import sys
import time
import types
from collections.abc import Callable
from typing import Any

import nats.aio.client
import stan.aio.client

if importlib.util.find_spec("stan.aio.lane") is None:  # the old library passes `loop` where Python takes none any more

    def _without_loop(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, loop: object = None, **options: Any) -> Any:
            del loop
            return function(*args, **options)

        return call

    _names = ("Queue", "sleep", "wait_for", "open_connection")
    _asyncio = types.SimpleNamespace(**vars(asyncio) | {name: _without_loop(getattr(asyncio, name)) for name in _names})
    nats.aio.client.asyncio = stan.aio.client.asyncio = _asyncio


class Count:
    """A counter that completes when the given number of messages has arrived."""

    def __init__(self, number: int) -> None:
        self.left = number
        self.over = asyncio.Event()

    async def __call__(self, _one: object) -> None:
        """Count one message."""
        self.left -= 1
        if not self.left:
            self.over.set()


async def main(url: str, count: int) -> None:
    connection, client = nats.aio.client.Client(), stan.aio.client.Client()
    name = f"load-{os.getpid()}"
    await connection.connect(url)
    await client.connect("test-cluster", name, nats=connection, max_pub_acks_inflight=512)
    acked, received = Count(count), Count(count)
    began_s = time.process_time()
    for _ in range(count):
        await client.publish(name, b"x" * 128, ack_handler=acked)
    await acked.over.wait()
    await client.subscribe(name, cb=received, deliver_all_available=True)
    await received.over.wait()
    print(count / (time.process_time() - began_s))
    await client.close()
    await connection.close()


asyncio.run(main(sys.argv[1], int(sys.argv[2])))
