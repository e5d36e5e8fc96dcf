"""How a mirror interprets JetStream's publish acks."""

from server.extensions.jetstream.mirrors.writing import BATCH_TOO_LARGE, BatchSize, Window
from server.nats.reader import Received

REJECTED = b'{"error":{"code":400,"err_code":10071,"description":"wrong last sequence: 11"},"stream":"error","seq":0}'


def after(*acks: int | bytes) -> Window:
    """Return a window that has sent 11 to 14 to the stream `error`, and has received `acks`."""
    window = Window(10, 14)
    window.on_acks(Received([b'{"stream":"error","seq":%d}' % one if isinstance(one, int) else one for one in acks]))
    return window


def test_replies_of_other_subscribers_are_ignored() -> None:
    window = after(b"ok", b"", b'"error":', b'{"seq":14}', b'["error"]', 99)
    assert (window.acked, window.error) == (10, None)
    assert after(b"ok", 14).acked == 14


def test_a_rejected_write_has_stored_nothing_but_an_unanswered_one_may_have() -> None:
    window = after(REJECTED)
    assert (window.acked, str(window.error), window.written) == (10, "wrong last sequence: 11", 10)
    assert after().written == 14


def test_sequence_0_is_an_error() -> None:
    window = after(b'{"stream":"error","seq":0,"duplicate":true}')
    assert window.acked == 10
    assert "sequence 0" in str(window.error)


def test_batches_shrink_after_a_refusal_but_stay_small_only_at_the_limit_of_the_server() -> None:
    size = BatchSize()
    for count, code in ((1, 10077), (1000, 10071), (1000, 0)):
        size.note_refusal(count, code)
    assert size.count == 1000

    size.note_refusal(600, BATCH_TOO_LARGE)
    size.note_refusal(300, 10077)
    assert size.count == 150
    size.note_caught_up()
    assert size.count == 300
