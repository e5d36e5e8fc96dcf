"""The output buffer writes once per loop iteration, in order."""

import pytest

from tests.support.leader.bare_shell import BareShell


def made():
    bare = BareShell()
    return bare.shell.output, bare.loop, bare.nats.writes


def test_frames_are_written_once_per_loop_iteration():
    output, loop, writes = made()
    output.send("a", b"1")
    output.send(b"b", b"", b"reply")
    assert writes == []
    loop.run()
    assert writes == [b"PUB a 1\r\n1\r\nPUB b reply 0\r\n\r\n"]
    output.send("c", b"")
    loop.run()
    assert writes[1:] == [b"PUB c 0\r\n\r\n"]


def test_flush_writes_at_once_and_only_once():
    output, loop, writes = made()
    output.send("a", b"1")
    output.flush()
    output.flush()
    loop.run()
    assert writes == [b"PUB a 1\r\n1\r\n"]


def test_frames_appended_directly_to_parts_keep_their_order():
    output, loop, writes = made()
    output.send("a", b"1")
    output.parts += (b"PUB x 0\r\n", b"", b"\r\n")
    output.send("b", b"2")
    loop.run()
    assert writes == [b"PUB a 1\r\n1\r\nPUB x 0\r\n\r\nPUB b 1\r\n2\r\n"]


@pytest.mark.spec("B18")
def test_response_without_a_reply_subject_is_dropped():
    output, loop, writes = made()
    output.send(b"", b"answer")
    loop.run()
    assert writes == []


@pytest.mark.spec("B396")
def test_frames_taken_out_of_the_buffer_are_not_written():
    output, loop, writes = made()
    output.send("a", b"1")
    assert b"".join(output.take()) == b"PUB a 1\r\n1\r\n"
    output.send("b", b"2")
    loop.run()
    assert writes == [b"PUB b 1\r\n2\r\n"]
    assert output.take() == []
