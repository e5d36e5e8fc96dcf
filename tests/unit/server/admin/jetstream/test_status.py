"""The sentences and rows that `stan-admin jetstream status` derives from the servers' replies."""

import asyncio
from types import SimpleNamespace

import pytest

from server.admin.jetstream import status
from server.admin.jetstream.status import Inventory, describe_losses, not_running
from server.protocol.bridge_status import BridgeStatus
from server.protocol.data_requests import BridgeStatusPage, NamePage, ReadBridgeStatus, ServerInfo
from server.protocol.group_requests import MoveInfo, ReadGroup

MIRROR = BridgeStatus(channel="a", stream="A", direction="to", last_sequence=0, lag=0, trouble="")
SOURCE = MIRROR.model_copy(update={"direction": "from"})
EU, US = (ServerInfo(name=n, group=n, is_partitioned=True, known_groups=[], has_jetstream=True) for n in ("eu", "us"))


@pytest.mark.spec("O750")
@pytest.mark.parametrize(
    ("eu", "us", "rows", "reason"),
    [
        ({"source": ["a=A", "a=A"]}, {"source": ["a=A"]}, [SOURCE], ""),
        ({"source": ["a=B", "a=A"]}, {"source": ["a=A"]}, [SOURCE], 'lists the channel again, with stream "A"'),
        ({"source": ["a=B"]}, {"source": ["a=A"]}, [SOURCE], '"us", which copies it from stream "A"'),
        ({"source": ["a=A"]}, {"mirror": ["a"]}, [MIRROR], '"us", which copies it to stream "A"'),
        ({"source": ["a=A"]}, {}, [], '"us", which has no source for it'),
        ({"source": ["b=B"]}, {}, [], "does not own the channel"),
        ({}, {"source": ["a=A"]}, [], "is moving it"),
        ({"mirror": ["a"]}, {"mirror": ["*"]}, [MIRROR], ""),
        ({"mirror": ["a"]}, {"mirror": ["*"]}, [], ""),
        ({"mirror": ["*"]}, {"source": ["a=A"]}, [SOURCE], ""),
        ({"mirror": ["a"]}, {"source": ["a=A"]}, [SOURCE], '"us", which copies it from stream "A"'),
        ({"mirror": ["a"]}, {"mirror": ["a"]}, [SOURCE.model_copy(update={"phase": "source"})], ""),
        ({"mirror": ["*"]}, {"mirror": ["b"]}, [], '"us", which does not mirror it'),
    ],
)
def test_mirror_and_source_entries_that_no_server_runs_are_reported(eu, us, rows, reason) -> None:
    errors, warnings = not_running([Inventory(EU, **eu), Inventory(US, channels=["a"], **us)], rows)
    found, others = (warnings, errors) if eu == {"mirror": ["*"]} else (errors, warnings)
    assert others == []
    assert [reason in row.trouble for row in found] == [True] * bool(reason), found


def test_each_kind_of_loss_is_described_and_the_unlisted_rest_is_counted() -> None:
    losses = {"lost_sequences": [[1, 2]], "deleted_sequences": [[3, 5], [9, 9]], "opposite_sequences": [[7, 7]]}
    assert describe_losses(BridgeStatus.model_validate(MIRROR.document() | losses | {"lost": 10})) == (
        'channel "a": 2 messages could not be copied to stream "A"; stream sequences: 1 to 2;'
        ' stream "A" may lack 4 messages of a deleted channel of this name; channel sequences: 3 to 5, 9;'
        " 1 message could not be copied from the stream before the direction changed; stream sequences: 7;"
        " only the log lists 3 earlier lost messages"
    )


def test_table_has_the_phase_only_if_a_channel_has_one() -> None:
    changes = ({}, {"phase": "closed"}, {"phase": "source", "appending": 4})
    table = status.table([MIRROR.model_copy(update=change) for change in changes])
    assert [table.columns[2].heading, *(row[2] for row in table.rows)] == ["PHASE", "", "closed", "appending 4"]
    assert "PHASE" not in [column.heading for column in status.table([MIRROR]).columns]


class MovingChannel:
    """The data API of two cluster groups, while "eu" moves the mirrored channel "a" to "us".

    The donor has released the channel. The recipient adopts it once it has answered `adopted_after` requests.
    """

    def __init__(self, adopted_after: int) -> None:
        self.remaining = adopted_after

    async def request(self, request):
        is_recipient = request.server == "us"
        is_served = is_recipient and self.remaining <= 0
        self.remaining -= is_recipient
        if isinstance(request, ReadBridgeStatus):
            copies = [MIRROR.model_copy(update={"lost": 4})] * is_served
            return BridgeStatusPage(copies=copies, unmatched=["a"] * (not is_served), is_cut=False, is_stalled=False)
        if isinstance(request, ReadGroup):
            moves = [MoveInfo(channel="a", donor="eu", recipient="us")] * (is_recipient and not is_served)
            return SimpleNamespace(moves=moves, moves_count=len(moves))
        return NamePage(names={"source": [], "mirror": ["a"], "channels": ["a"] * is_served}[request.kind], after=0)


@pytest.mark.spec("O750")
@pytest.mark.parametrize("adopted_after", range(8))
def test_a_channel_that_moves_during_the_status_is_checked_or_has_an_error(monkeypatch, adopted_after) -> None:
    async def find_servers(*_arguments):
        return [EU, US], []

    monkeypatch.setattr(status, "find_servers", find_servers)
    report = asyncio.run(status.collect(MovingChannel(adopted_after), []))

    (row,) = report.rows
    assert (row.channel, row.group) == ("a", "us")
    if adopted_after <= 5:  # the sixth request is the second one for the status
        assert (report.is_clean, row.lost) == (True, 4)
    else:
        assert not report.is_clean
        assert "is moving" in row.trouble
    assert not any("matches no channel" in warning for warning in report.warnings)
