"""Finds the objects of a process whose invariants are checked."""

from tests.simulation.host import Process
from tests.simulation.violation import ViolationError

from .channels import check_channels
from .delivery import check_deferred_acks, check_delivery
from .sender import check_sender
from .store import check_store


def check_invariants(process: Process) -> None:
    """Raise ViolationError if an object of a process that is up breaks one of its invariants."""
    try:
        if process.data is not None:
            check_store(process.store)
        check_sender(process.node._replica)
        _check_broker(process)
    except AssertionError as error:
        raise ViolationError("invariant", f"{process.host.node_id}: {error}") from error


def _check_broker(process: Process) -> None:
    leadership = process._stages.router.leadership
    if leadership is None or leadership.shell.is_ended:  # the state of an ended leadership is discarded in steps
        return
    check_channels(leadership.components.channels)
    check_delivery(leadership.components.delivery)
    check_deferred_acks(leadership)
