"""The invariants of the leader's dispatchers and their ack windows."""

from server.broker.delivery.dispatcher import Dispatcher
from server.broker.delivery.queue_group import QueueGroupDispatcher
from server.broker.delivery.router import DeliveryRouter
from server.broker.ingest.ack_windows import AckWindow
from store.constants import SEND_AHEAD_MAX


def check_delivery(router: DeliveryRouter) -> None:
    for key, dispatcher in router.dispatchers.items():
        assert dispatcher.key == key, f"dispatcher {dispatcher.key} is listed as {key}"
        _check_pending(dispatcher)
        _check_subscribers(dispatcher)
        if isinstance(dispatcher.window, AckWindow):
            _check_plain_window(key, dispatcher.window)
        else:
            _check_members(dispatcher)


def _check_pending(dispatcher: Dispatcher) -> None:
    key = dispatcher.key
    log = dispatcher.log
    window = dispatcher.window
    assert log.send_limit == log.last_sent + SEND_AHEAD_MAX, f"dispatcher {key} has the wrong send limit"
    if window.next_seq - 1 > log.send_limit:
        is_too_far = window.is_any_pending(log.send_limit + 1, window.next_seq - 1)
        assert not is_too_far, f"dispatcher {key} has sent too far ahead of the log"


def _check_subscribers(dispatcher: Dispatcher) -> None:
    online = dispatcher.context.probes.subscribers
    for slot, subscriber in dispatcher.subscribers.items():
        number = subscriber.record.subscription_id
        assert subscriber.record.slot == slot, f"subscriber {number} is in the wrong slot"
        assert subscriber.dispatcher is dispatcher, f"subscriber {number} refers to another dispatcher"
        assert online.get(number) is subscriber, f"subscriber {number} would not be probed"

    if dispatcher.role is not None and (active := dispatcher.role.active) is not None:
        number = active.record.subscription_id
        assert online.get(number) is active, f"subscriber {number} is active, but offline"


def _check_plain_window(key: int, window: AckWindow) -> None:
    window.check()
    acked = window.is_acked.count(1, window.floor - window.base)
    assert window.ahead == acked, f"dispatcher {key} has miscounted its acks"


def _check_members(group: QueueGroupDispatcher) -> None:
    key = group.key
    slots = group._members.keys()
    assert slots == group.subscribers.keys(), f"the members of queue group {key} differ from its subscribers"
    assert slots >= {*group._present, *group._congested, *group._choice.members}, f"queue group {key} uses a free slot"
    assert slots.isdisjoint(group._joining), f"two members of queue group {key} share a slot"
    assert group._ack_waits.total() == len(slots), f"queue group {key} has miscounted its ack waits"
