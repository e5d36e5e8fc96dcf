"""The sentences and rows that `stan-admin jetstream status` derives from the servers' replies."""

import pytest

from server.admin.jetstream.status import Inventory, describe_losses, not_running
from server.protocol.bridge_status import BridgeStatus
from server.protocol.data_requests import ServerInfo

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
