from unittest.mock import Mock

import pytest

from server.cluster.forwarding import Forwarding
from server.protocol.local_socket import NO_LEADER


@pytest.mark.spec("O871")
@pytest.mark.asyncio
@pytest.mark.parametrize(
    ("genesis", "secret", "is_leader", "expected"),
    [(b"g", b"s", True, b"done"), (b"x", b"s", True, b""), (b"g", b"", True, b""), (b"g", b"s", False, NO_LEADER)],
)
async def test_forwarded_requests_run_once_and_only_from_cluster_members(genesis, secret, is_leader, expected):
    link = Mock(connection=Mock(max_payload=1000))
    leader = Mock(is_leader=is_leader, submit=Mock(side_effect=lambda _request, respond: respond(b"done")))
    Forwarding(link, Mock(configuration=Mock(genesis=b"g")), b"s", leader)
    receive = link.listen.call_args.args[1]

    async def request(_subject, payload, _timeout_s):
        link.publish.reset_mock()
        receive(payload, b"inbox")
        receive(payload, b"inbox")
        return link.publish.call_args.args[1] if link.publish.called else None

    link.request = request
    follower = Forwarding(link, Mock(configuration=Mock(genesis=genesis)), secret, Mock())
    assert await follower.request(b"purge") == expected
    assert leader.submit.call_count == (expected == b"done")
