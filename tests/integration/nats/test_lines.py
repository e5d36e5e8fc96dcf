"""No subject can break a NATS protocol line, or the connection that it is sent on."""

import asyncio
import re

import pytest

from server.errors import SubjectError
from server.extensions.jetstream.client.api import JetStream, JetStreamError
from server.nats.dial import Security
from server.nats.lines import hpub_head
from server.nats.link import Link
from server.nats.output_buffer import OutputBuffer
from server.nats.subject_arguments import ARGUMENTS_MAX_BYTES
from tests.support.network.nats_process import NatsProcess
from tests.support.servers.server_process import REPOSITORY

INVALID = ("a b", "a\tb", "a\rb", "a\nb", "a 0\r\n\r\nPUB b", "a" * ARGUMENTS_MAX_BYTES)


@pytest.mark.spec("O763")
def test_invalid_subjects_are_rejected_before_nats_sees_them(caplog: pytest.LogCaptureFixture) -> None:
    """NATS would close the connection for a malformed or overlong subject. The longest valid one is delivered."""

    async def run(url: str) -> None:
        lost: list[str] = []
        received: list[bytes] = []
        link = Link(name="test", servers=(url,), security=Security(), on_disconnected=lost.append, on_closed=None)
        await link.connect()
        link.listen(">", lambda payload, _reply: received.append(payload))
        output = OutputBuffer(lambda: None, lambda: None)
        for subject in INVALID:
            assert not link.publish(subject, b"subject")
            assert not link.publish("a", b"reply", subject)
            output.send(subject, b"subject")
            output.send("a", b"reply", subject.encode())
            with pytest.raises(SubjectError, match=r"invalid NATS subject 'a.*: it must be 1 to \d+ bytes without"):
                link.listen(subject, lambda _payload, _reply: None)
            with pytest.raises(SubjectError):
                await link.request(subject, b"request", 60)
            with pytest.raises(SubjectError):
                hpub_head("a", subject)
            with pytest.raises(JetStreamError, match="invalid NATS subject"):
                await JetStream(link).request(f"CONSUMER.INFO.s.{subject}")
        assert output.take() == []
        assert link.publish("a" * 2042, b"longest", "b" * 2042)
        assert not link.publish("a" * 2042, b"too long", "b" * 2043)
        await link.connection.barrier()
        assert (received, lost) == ([b"longest"], [])
        await link.close()

    with NatsProcess() as nats:
        asyncio.run(run(nats.url))
    assert "A message was not sent: invalid NATS subject" in caplog.text


@pytest.mark.spec("O763")
def test_only_the_modules_that_check_subjects_build_nats_pub_and_sub_lines() -> None:
    """A NATS protocol line that is built anywhere else would bypass the validation of subjects."""
    literal = re.compile(r"""["'](?:H?PUB|SUB) """)
    files = [file for package in ("server", "raft") for file in (REPOSITORY / package).rglob("*.py")]
    builders = sorted(file.name for file in files if literal.search(file.read_text()))
    assert builders == ["lines.py", "subject_arguments.py"]
