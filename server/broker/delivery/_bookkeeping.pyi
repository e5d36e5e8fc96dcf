from server.broker.delivery.bookkeeping import note_acks, note_sent_to_all, note_shared, take_caught_up

__all__ = ["note_acks", "note_sent_to_all", "note_shared", "take_caught_up"]
