"""Computes exact delivery statistics. The server's own may lag, because it visits only a few dispatchers at a time."""

from server.broker.delivery.router import DeliveryRouter
from server.monitoring.source import DeliveryStatistics


def exact_statistics(delivery: DeliveryRouter) -> DeliveryStatistics:
    """Return the statistics summed over every dispatcher of `delivery`."""
    counts = [dispatcher.statistics() for dispatcher in delivery.dispatchers.values()]
    return DeliveryStatistics(
        subscriptions=delivery.subscription_count,
        pending=sum(pending for pending, _ in counts),
        delivered=delivery.context.totals.delivered,
        redelivered=delivery.context.totals.redelivered,
        stalled=sum(stalled for _, stalled in counts),
        waiting=sum(dispatcher.is_stuck() for dispatcher in delivery.dispatchers.values()),
    )
