"""The registry of the functions that apply operations. Pure."""

from collections.abc import Callable
from inspect import signature
from typing import Final

from store.machine.state import Result

HANDLERS: Final[dict[type, tuple[Callable[..., Result], list[str]]]] = {}
"""For each class of operation, its handler and the names of the handler's parameters after the operation."""


def applies[Handler: Callable[..., Result]](kind: type) -> Callable[[Handler], Handler]:
    """Register the decorated function as the handler of the operations of class `kind`.

    A handler takes the state and the operation. It may also take `reader`, a LengthReader, and `time_ns`, the leader's
    clock when it created the entry.
    """

    def register(handler: Handler) -> Handler:
        assert kind not in HANDLERS
        HANDLERS[kind] = handler, list(signature(handler).parameters)[2:]
        return handler

    return register
