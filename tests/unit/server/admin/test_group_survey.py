"""Covers server/admin/group_survey.py with servers that answer only some of its requests (O800)."""

import json
from types import SimpleNamespace

import pytest

from server.admin import group_survey, retries, servers
from server.cluster.machine import machine_reply
from server.errors import ServerError
from server.nats.link import NoRespondersError

OLD = {"error": 'unknown request "read.server", allowed: read.channels'}
SERVER = {"name": "eu", "is_partitioned": True, "group": "eu", "known_groups": ["old"], "has_jetstream": False}
GROUP = {"load": 0.5, "channels": 3, "configured": [], "configured_count": 0, "moves": [], "moves_count": 0}
GROUP |= {"unowned": [], "stale": []}
PEERS = {"leader": "a", "term": 1, "members": [{"node_id": "a", "state": "leader", "lag": 0}]}


class ScriptedLink:
    """Answers each request at once with the replies that are listed for the end of its subject."""

    def __init__(self, replies):
        self._replies = replies
        self._handlers = {}
        self.connection = SimpleNamespace(is_connected=True, client="", connected_url="", barrier=self._barrier)

    async def _barrier(self):
        pass

    def _replies_to(self, subject):
        return [
            json.dumps(one).encode() for end, all_ in self._replies.items() if subject.endswith(end) for one in all_
        ]

    def listen(self, subject, handler):
        self._handlers[subject] = handler
        return subject

    def unsubscribe(self, sid):
        del self._handlers[sid]

    def publish(self, subject, _payload, reply):
        for one in self._replies_to(subject) or [b""]:
            self._handlers[reply](one, b"")

    async def request_or_raise(self, subject, _payload, _timeout_s):
        if not (replies := self._replies_to(subject)):
            raise NoRespondersError
        return replies[0]


@pytest.fixture(autouse=True)
def without_waiting(monkeypatch):
    monkeypatch.setattr(servers, "ROUND_S", 0)
    monkeypatch.setattr(group_survey, "ROUND_S", 0)
    monkeypatch.setattr(group_survey, "MACHINES_TIMEOUT_S", 0)
    monkeypatch.setattr(retries, "NO_RESPONDERS_TIMEOUT_S", 0)


async def survey(replies):
    return await group_survey.survey(ScriptedLink(replies), "cluster", (), ())


@pytest.mark.asyncio
async def test_earlier_release_replies_first():
    """O800: its refusals do not hide the replies of the other cluster groups."""
    found = await survey(
        {"leader": [OLD], "server": [OLD, {"result": SERVER}], "group": [OLD, {"result": GROUP}], "peers": [PEERS]}
    )
    assert [(one.name, one.leader, one.document()["channels"], one.error) for one in found] == [
        ("eu", "a", 3, ""),
        ("old", "a", None, ""),
    ]
    assert any('group "old" are unknown: its leader is older' in line for line in group_survey.problems(found))


@pytest.mark.asyncio
async def test_groups_without_the_data_api():
    """O800: their nodes reveal them, even if they have no leader."""
    machines = [json.loads(machine_reply(group, "a")) for group in ("eu", "us")]
    found = await survey({"machines": machines, "eu.node.peers": [PEERS]})
    assert [(one.name, one.leader, bool(one.error)) for one in found] == [("eu", "a", False), ("us", None, True)]


@pytest.mark.asyncio
async def test_stated_machine_of_a_group_that_does_not_respond():
    """O800, O802: its nodes are unknown, which is no mistake in `--machine`."""
    link = ScriptedLink({"eu.node.peers": [PEERS]})
    found = await group_survey.survey(link, "cluster", ("eu", "us"), ["left=a,us/b"])
    assert [(one.machine, bool(one.error)) for one in found] == [("left", False), (None, True)]


@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("replies", "error"),
    [
        ({}, "servers started without -allow_data_requests"),
        ({"leader": [OLD], "server": [OLD]}, "older than release 0.4.0 .* name them with --groups"),
        ({"leader": [OLD], "server": [{"result": SERVER | {"is_partitioned": False, "group": ""}}]}, "has no cluster"),
    ],
)
async def test_no_group_is_found(replies, error):
    with pytest.raises(ServerError, match=error):
        await survey(replies)


@pytest.mark.asyncio
async def test_channels_in_trouble():
    """O800: a move whose donor is down, a channel without an owner, and a stale copy."""
    group = GROUP | {"moves": [{"channel": "z", "donor": "us", "recipient": "eu"}], "unowned": ["u"], "stale": ["s"]}
    replies = {"leader": [OLD], "server": [{"result": SERVER}], "group": [{"result": group}], "peers": [PEERS]}
    text = "\n".join(group_survey.problems(await survey(replies)))
    for part in ('"z" is moving to "eu" from "us"', '"u" has no owner', 'stale copy of channel "s"'):
        assert part in text
