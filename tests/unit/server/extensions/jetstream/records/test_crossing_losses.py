"""How a crossing changes the losses in its binding, and which messages count as its copies."""

from dataclasses import replace

import pytest

from server.extensions.jetstream.client.api import JetStreamError
from server.extensions.jetstream.directions.append_frames import appended_sequence, framed, subject_of
from server.extensions.jetstream.records.binding import Binding
from server.extensions.jetstream.records.crossing import begun, difference
from server.extensions.jetstream.records.mirror_pb2 import StoredMessage
from server.extensions.jetstream.records.status import Losses
from store.machine.extension_state import VALUE_MAX_BYTES

BINDING = Binding("S", offset=100, losses=Losses(3, ((103, 103), (106, 107)))).ended(10, 20)
CROSSING = begun(BINDING, ((7, 7), (10, 20)), 107)


@pytest.mark.spec("O1333")
def test_only_the_messages_that_were_given_up_or_never_owed_remain_losses() -> None:
    binding = CROSSING.advanced(21, [(12, 13)], 117).without_owed(BINDING)
    assert (binding.losses, binding.unmirrored) == (Losses(2, ((103, 103), (106, 106))), ((12, 13),))


@pytest.mark.spec("O1333")
def test_reopened_crossing_restores_the_losses() -> None:
    finished = replace(CROSSING.advanced(21, [(12, 13)], 117), channel_last=22)
    assert finished.with_owed(finished.without_owed(BINDING)) == BINDING
    assert finished.rewound(7, 107).remaining == CROSSING.owed


@pytest.mark.spec("O1333")
def test_largest_record_fits_the_extension_state_and_hides_no_loss() -> None:
    base = 2**40
    scattered = tuple((seq, seq) for seq in range(base, base + 300, 3))
    crossing = begun(Binding("S" * 255, reversed_at=base + 300), scattered, base)
    crossing = replace(crossing.advanced(base + 300, crossing.owed, base + 400), channel_last=base + 400)
    assert len(crossing.encode()) <= VALUE_MAX_BYTES
    assert not difference(crossing.owed, crossing.given_up)


@pytest.mark.spec("O1330")
def test_large_message_loses_optional_headers_before_it_is_given_up() -> None:
    message = StoredMessage(sequence=7, data=bytes(100), timestamp=5, reply=b"r").SerializeToString()
    full, short, none = (framed(7, message, "S", max_bytes) for max_bytes in (1000, 170, 140))
    assert (b"Nats-Msg-Id: stan.7.5\r\n" in full, b"Nats-Msg-Id" in short, none) == (True, False, None)
    assert appended_sequence(full) == appended_sequence(short) == 7


@pytest.mark.spec("O1330")
def test_subject_is_that_of_the_former_mirror_even_if_the_prefix_was_removed() -> None:
    assert subject_of({"subjects": ["js.>"]}, "js.", "orders") == "js.orders"
    assert subject_of({"subjects": ["js.orders", "other"]}, "", "orders") == "js.orders"
    with pytest.raises(JetStreamError, match=r"restore the earlier jetstream\.prefix"):
        subject_of({"subjects": ["js.>", "*.orders"]}, "", "orders")
