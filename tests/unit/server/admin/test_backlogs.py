"""The warnings about consumers that still need the messages to be removed."""

import asyncio

import pytest

from server.admin.access.retries import NoLeaderError
from server.admin.backlogs import CONCURRENT_READS_MAX, NAMED_MAX, RemovalBacklogs, read_backlogs
from server.protocol.backlog_requests import Backlog, ConsumerBacklog


def consumer(messages, durable="", client="", group="", state="online"):
    return ConsumerBacklog(durable=durable, client=client, group=group, state=state, messages=messages)


@pytest.mark.spec("O947")
def test_consumers_of_all_channels_are_named_in_the_order_of_their_losses():
    first = [consumer(5, "d", "c", state="offline"), consumer(3, client="c"), consumer(1, "d", state="awaited")]
    second = [consumer(4, "d", group="g"), consumer(2, group="g")]
    backlogs = RemovalBacklogs({"a": Backlog(consumers=3, largest=first), "b": Backlog(consumers=2, largest=second)})
    assert list(backlogs.notices()) == [
        'warning: channel "a": durable "d" of client "c" (offline) would lose 5 unprocessed messages',
        'warning: channel "b": durable "d" of queue group "g" (online) would lose 4 unprocessed messages',
        'warning: channel "a": a subscription of client "c" (online) would lose 3 unprocessed messages',
        'warning: channel "b": queue group "g" (online) would lose 2 unprocessed messages',
        'warning: channel "a": durable "d" (awaited by the work queue) would lose 1 unprocessed message',
    ]


@pytest.mark.spec("O947")
def test_output_is_bounded_and_counts_the_rest():
    found = {str(number): Backlog(consumers=100, largest=[consumer(7, client="c")] * 50) for number in range(100)}
    assert list(RemovalBacklogs(found).notices())[NAMED_MAX:] == [
        "warning: 9,980 more consumers would lose up to 7 unprocessed messages each"
    ]


@pytest.mark.spec("O948")
def test_check_is_given_up_once_the_leader_does_not_respond():
    requests = []

    class Data:
        async def request(self, request):
            requests.append(request)
            await asyncio.sleep(0)
            raise NoLeaderError("no leader")

    backlogs = asyncio.run(read_backlogs(Data(), {str(number): range(1, 3) for number in range(100)}))
    assert len(requests) == CONCURRENT_READS_MAX
    assert backlogs.fields("99") == {"backlog": {"error": "no leader"}}
    (line,) = backlogs.notices()
    assert "could not check whether consumers of 100 channels still need the messages: no leader" in line
