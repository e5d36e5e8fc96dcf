"""Computes exact delivery statistics. The server's own may lag, because it visits only a few dispatchers at a time."""

from server.broker.delivery.engine import DeliveryStatistics, Engine


def exact_statistics(engine: Engine) -> DeliveryStatistics:
    """Return the statistics summed over every dispatcher of `engine`."""
    counts = [dispatcher.statistics() for dispatcher in engine.dispatchers.values()]
    return DeliveryStatistics(
        subscriptions=engine.subscription_count,
        pending=sum(pending for pending, _ in counts),
        delivered=engine.context.delivered,
        redelivered=engine.context.redelivered,
        stalled=sum(stalled for _, stalled in counts),
        waiting=sum(dispatcher.is_stuck() for dispatcher in engine.dispatchers.values()),
    )
