"""Reads the data directory that an import has written."""

import asyncio

from raft.membership import Member, decode_configuration
from server.config.models.encryption import EncryptionOptions
from server.config.models.model import Options
from server.storage.opening import open_data

QUIET = lambda _done, _total: None  # noqa: E731


def imported(directory, cluster_id="test-cluster", cluster=None, key=""):
    """Return the state and the messages by channel, as a starting server finds them."""
    loop = asyncio.new_event_loop()
    try:
        encryption = EncryptionOptions.from_fields({"key": key}, {})
        options = Options(
            cluster_id=cluster_id, store="FILE", dir=str(directory), cluster=cluster, encryption=encryption
        )
        data = open_data(options, loop=loop, on_durable=lambda _: None, on_fatal=lambda _: None)
        try:
            store, messages = data.store, {}
            configuration = decode_configuration(store.configuration())
            assert configuration.members == (Member(data.node_id, data.incarnation),)
            for name, channel in store.state.channels.items():
                messages[name] = {}
                seq = channel.first_seq
                while seq <= channel.last_seq:
                    first, found = store.reads.read_messages(channel, seq, 10_000, 1 << 24)
                    messages[name] |= dict(enumerate(found, first))
                    seq = first + len(found)
            return store.state, messages
        finally:
            data.close()
    finally:
        loop.close()
