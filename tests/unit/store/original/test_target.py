import pytest

from server.protocol.stan_pb2 import MsgProto
from store.lmdb.environment import StoreIdentity
from store.original.messages import Run
from store.original.target import TargetStore


@pytest.mark.spec("B203")
def test_import_records_the_timestamp_of_a_channels_last_message_rather_than_the_highest(tmp_path):
    """The two differ if the original server's clock was set back."""
    target = TargetStore(tmp_path, StoreIdentity("c", "a", "i"))
    try:
        channel = target.channel("foo", 1)
        for seq, timestamp_ns in enumerate((100, 900, 200), 1):
            message = MsgProto(sequence=seq, subject="foo", timestamp=timestamp_ns)
            target.append(channel, Run(seq, [message.SerializeToString()], 0))
        assert channel.last_timestamp_ns == 200
    finally:
        target.close()
