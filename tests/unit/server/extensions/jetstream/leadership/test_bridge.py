"""When mirrors run, with a JetStream that is unreachable."""

import pytest

from server.broker.channels import Uncopied
from server.config.models.jetstream import JetStreamOptions
from server.extensions.jetstream.client.api import RETRY_DELAYS_S, JetStream
from server.extensions.jetstream.records.binding import CHECKPOINT_KEY, Binding, binding_of
from server.extensions.jetstream.records.crossing import CROSSING_KEY, Crossing
from server.extensions.jetstream.records.mirror_pb2 import Checkpoint
from server.extensions.jetstream.records.status import BINDING_KEY
from tests.support.leader.bridged_leader import extension, leader
from tests.support.leader.harness import Leader

__all__ = ["leader"]


def mirrored(leader: Leader) -> list[str]:
    return [one.bridge_status().channel for one in extension(leader).mirrors_and_sources()]


def test_a_channel_that_receives_messages_while_the_leader_starts_is_mirrored(leader: Leader) -> None:
    client = leader.client()
    leader.lose()
    leader.nats.is_answering = False
    beginning = leader.begun()
    leader.loop.move(1)
    client.publish("foo")
    assert (leader.channel("foo").last_seq, beginning.done()) == (1, False)
    leader.nats.answer_barriers()
    leader.loop.run()
    assert mirrored(leader) == ["foo"]


def test_a_mirror_that_fails_unexpectedly_is_restarted_without_a_new_message(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    verbs: list[str] = []

    async def reply_with_nonsense(_jetstream: JetStream, verb: str) -> object:
        verbs.append(verb)
        return {"unexpected": True}

    monkeypatch.setattr(JetStream, "request", reply_with_nonsense)
    leader.client().publish("foo")
    leader.loop.move(RETRY_DELAYS_S[-1])
    assert (verbs, mirrored(leader), leader.fatal) == (["STREAM.INFO.foo"] * 2, ["foo"], [])


@pytest.mark.spec("O727")
def test_mirror_state_is_stored_when_the_channel_is_created(leader: Leader) -> None:
    """The state records that the channel is to be mirrored to a JetStream stream.

    A later leader needs this record even if no message has been mirrored yet.
    """
    leader.client().subscribe("foo", "inbox")
    assert binding_of(leader.channel("foo")) == Binding(is_new=True)


@pytest.mark.spec("O1324")
@pytest.mark.parametrize("leader", [JetStreamOptions(source=("foo=S",), refuse_publishes=False)], indirect=True)
@pytest.mark.parametrize(
    ("binding", "crossing", "uncopied"),
    [
        pytest.param(Binding("other"), {}, Uncopied(), id="another stream"),
        pytest.param(Binding("S", offset=100), {}, Uncopied("S", 2), id="after the checkpoint"),
        pytest.param(Binding("S").ended(3, 5), {}, Uncopied("S", 3), id="owed"),
        pytest.param(Binding("S").ended(3, 5), {"next": 5}, Uncopied("S", 5), id="partly appended"),
        pytest.param(Binding("S").ended(3, 5), {"next": 6}, Uncopied("S", 6), id="appended"),
        pytest.param(Binding("S").ended(3, 5), {"next": 6, "channel_last": 5}, Uncopied(), id="finished"),
    ],
)
def test_work_queue_behind_a_source_holds_the_jobs_that_the_stream_may_lack(
    leader: Leader, binding: Binding, crossing: dict[str, int], uncopied: Uncopied
) -> None:
    leader.client().publish("foo", 5)
    channel = leader.channel("foo")
    channel.extension_state[BINDING_KEY] = binding.encode()
    channel.extension_state[CHECKPOINT_KEY] = Checkpoint(confirmed=1).SerializeToString()
    channel.extension_state[CROSSING_KEY] = Crossing("S", 3, ((3, 5),), **crossing).encode()
    assert extension(leader).uncopied(channel) == uncopied
