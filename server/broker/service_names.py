"""Names the service to which a durable belongs. Pure."""

from store.entries.operations import Subscribe
from store.machine.state import Consumer


def full_name(record: Consumer | Subscribe) -> str:
    """Return a durable's name as `keep_for` and the monitoring endpoints spell it, or "" for any other consumer."""
    group = record.queue_group
    return f"{record.durable_name}:{group}" if record.durable_name and group else record.durable_name
