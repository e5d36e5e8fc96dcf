"""The output buffer writes once per loop iteration, in order."""

from tests.support.bare_shell import BareShell


def made():
    bare = BareShell()
    return bare.shell.output, bare.loop, bare.nats.writes


def test_one_write_per_turn():
    """Frames that are not flushed explicitly are written together at the end of the loop iteration."""
    output, loop, writes = made()
    output.send("a", b"1")
    output.send(b"b", b"", b"reply")
    assert writes == []
    loop.run()
    assert writes == [b"PUB a 1\r\n1\r\nPUB b reply 0\r\n\r\n"]
    output.send("c", b"")
    loop.run()
    assert writes[1:] == [b"PUB c 0\r\n\r\n"]


def test_flush_writes_now_and_only_once():
    """Flushed data is not written again at the end of the loop iteration."""
    output, loop, writes = made()
    output.send("a", b"1")
    output.flush()
    output.flush()
    loop.run()
    assert writes == [b"PUB a 1\r\n1\r\n"]


def test_frames_collected_by_others_are_in_order():
    """`parts` is shared with the hot path: what is appended there leaves in its place."""
    output, loop, writes = made()
    output.send("a", b"1")
    output.parts += (b"PUB x 0\r\n", b"", b"\r\n")
    output.send("b", b"2")
    loop.run()
    assert writes == [b"PUB a 1\r\n1\r\nPUB x 0\r\n\r\nPUB b 1\r\n2\r\n"]


def test_no_reply_no_frame():
    """B18: the answer to a request without reply subject is dropped."""
    output, loop, writes = made()
    output.send(b"", b"answer")
    loop.run()
    assert writes == []


def test_what_is_taken_is_not_written():
    """B396: frames that are buffered when leadership ends are dropped, and later frames are sent."""
    output, loop, writes = made()
    output.send("a", b"1")
    assert b"".join(output.take()) == b"PUB a 1\r\n1\r\n"
    output.send("b", b"2")
    loop.run()
    assert writes == [b"PUB b 1\r\n2\r\n"]
    assert output.take() == []
