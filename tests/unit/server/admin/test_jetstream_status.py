"""The sentences and rows that `stan-admin jetstream status` derives from the servers' replies."""

from server.admin.jetstream_status import describe_losses
from server.protocol.data_requests import CopyInfo

MIRROR = CopyInfo(channel="a", stream="A", direction="to", last_sequence=0, lag=0, trouble="")


def test_each_kind_of_loss_is_described_and_the_unlisted_rest_is_counted() -> None:
    losses = {"lost_sequences": [[1, 2]], "deleted_sequences": [[3, 5], [9, 9]], "opposite_sequences": [[7, 7]]}
    assert describe_losses(CopyInfo.model_validate(MIRROR.document() | losses | {"lost": 10})) == (
        'channel "a": 2 messages could not be copied to stream "A"; stream sequences: 1 to 2;'
        ' stream "A" may lack 4 messages of a deleted channel of this name; channel sequences: 3 to 5, 9;'
        " 1 message could not be copied from the stream before the direction changed; stream sequences: 7;"
        " only the log lists 3 earlier lost messages"
    )
