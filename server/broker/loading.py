"""Lets tasks and callbacks wait for messages that the store reads in the background (see `NotLoadedError`)."""

from collections.abc import Awaitable, Callable, Iterator
from functools import partial

from server.broker.shell import Shell
from store.entries.operations import Operation
from store.errors import MessageLoad, NotLoadedError
from store.store import Store


def after_load(shell: Shell, load: MessageLoad, callback: Callable[[], object]) -> None:
    """Call `callback` when `load` is done, unless the leadership has ended by then."""

    def call(_load: MessageLoad) -> None:  # the reference keeps the result in memory
        callback()

    load.when_done(partial(shell.call_soon, partial(call, load)))


def loads_for(store: Store, operation: Operation) -> Iterator[MessageLoad]:
    """Yield the background reads of message sizes that `operation` needs in order to remove messages.

    The caller waits for each in turn before it proposes the operation, so that applying it does not delay other
    entries. There are at most two, of which the first may belong to another removal. Waiting for more might never end,
    because new publishes keep adding to what a limit must remove.
    """
    for _ in range(2):
        load = store.reads.measure_for(operation)
        if load is None:
            return
        yield load


async def wait_for_load(shell: Shell, load: MessageLoad) -> None:
    def begin(done: Callable[[None], None]) -> None:
        load.when_done(partial(done, None))

    await shell.wait(begin)


async def until_loaded[T](shell: Shell, work: Callable[[], Awaitable[T]]) -> T:
    """Repeat `work` until all the messages that it reads are in memory. It must be safe to repeat after any read."""
    loads: list[MessageLoad] = []  # they keep their blocks in memory, so every attempt gets further
    while True:
        try:
            return await work()
        except NotLoadedError as missing:
            loads.append(missing.load)
        await wait_for_load(shell, loads[-1])


async def read_loaded[T](shell: Shell, read: Callable[[], T]) -> T:
    """Return the result of `read()`. Whenever it raises NotLoadedError, wait for the messages and call it again."""

    async def work() -> T:
        return read()

    return await until_loaded(shell, work)
