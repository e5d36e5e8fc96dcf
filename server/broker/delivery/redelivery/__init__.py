"""Redelivers unacknowledged messages, and applies backoffs, `max_deliveries` and dead-lettering to them."""
