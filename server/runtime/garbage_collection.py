"""Tunes Python's garbage collector so that it does not block the event loop.

A full collection visits every object. That takes 0.2 s with 100,000 subscriptions, during which no message from another
node is processed. The survivors of each full collection are therefore frozen (`gc.freeze`), and the next one visits
only newer objects.

A frozen object is freed only by reference counting. Objects that exist in large numbers must therefore leave no
reference cycles when they are dropped (see tests/unit/server/runtime/test_garbage_collection.py).
"""

import gc
from typing import Final

THRESHOLDS: Final = (5_000, 2, 1)
"""The arguments of `gc.set_threshold`.

The first is the number of new objects that triggers a collection of the youngest generation. Each of the others is the
number of collections of one generation that triggers a collection of the next older one.
"""


def pause() -> None:
    """Disable garbage collection while modules or the store are loaded, because hardly any new object is garbage."""
    gc.disable()


def resume() -> None:
    """Freeze all existing objects, and enable garbage collection for new ones."""
    gc.freeze()
    gc.set_threshold(*THRESHOLDS)
    if _freeze not in gc.callbacks:
        gc.callbacks.append(_freeze)
    gc.enable()


def _freeze(phase: str, info: dict[str, int]) -> None:
    if phase == "stop" and info["generation"] == 2:
        gc.freeze()
