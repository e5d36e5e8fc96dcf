"""Makes a received snapshot usable although some of its messages are damaged (O961).

A lagging member may be needed for a quorum, and so even for the purge that would remove those messages. It keeps its
own copies of them, and lacks only those that neither node has.
"""

import logging
from collections.abc import Iterator

from store.entries import block
from store.errors import CorruptionError, DamagedBlockError
from store.lmdb import layout, placement, records, stored
from store.lmdb.environment import Environment
from store.machine.reading import BlockAt
from store.machine.state import Recount, State

logger = logging.getLogger(__name__)


def mend(copy: Environment, state: State, own: BlockAt) -> None:
    """Replace the damaged blocks of `copy` with what `own` has. Raises CorruptionError if intact ones are misplaced."""
    damaged: list[bytes] = []
    gaps = list(placement.gaps(_intact_spans(copy, state, damaged), state.channels_by_id))
    with copy.handle.begin(write=True, db=copy.databases[layout.MESSAGES]) as transaction:
        for key in damaged:
            transaction.delete(key)
        for channel, seqs in gaps:
            logger.warning('the snapshot lacks messages %d to %d of channel "%s"', seqs[0], seqs[-1], channel.name)
            for seq, data in _own_blocks(own, channel.channel_id, seqs):
                key = layout.MESSAGE_KEY.pack(channel.channel_id, seq)
                transaction.put(key, stored.to_stored(key, data, copy.keyring))

            # A recount reports what is still missing. Its flag is committed with the gap, so that it survives a crash.
            state.recounts[channel.channel_id] = Recount(channel.first_seq)
            key = layout.RECOUNT_KEY + layout.ID_KEY.pack(channel.channel_id)
            transaction.put(key, records.seal(key, b"1"), db=copy.databases[layout.META])


def _intact_spans(copy: Environment, state: State, damaged: list[bytes]) -> Iterator[placement.Span]:
    end = placement.START
    with copy.handle.begin(db=copy.databases[layout.MESSAGES]) as transaction:
        for key, value in transaction.cursor():
            try:
                stored.verify(key, value, None)
            except CorruptionError:
                damaged.append(key)
                continue
            stored.verify(key, value, copy.keyring)  # the wrong data keys must not make every block count as damaged
            span = placement.span(key, value)
            placement.check_order(end, span.start, copy.data_path)
            end = span.end
            channel = state.channels_by_id.get(end[0])
            if channel is None or end[1] > channel.last_seq + 1:
                raise CorruptionError(copy.data_path, "blocks within their channels", f"one at {span.start}")
            yield span


def _own_blocks(own: BlockAt, channel_id: int, seqs: range) -> Iterator[tuple[int, bytes]]:
    seq = seqs.start
    while seq in seqs:
        try:
            first_seq, data = own(channel_id, seq)
        except DamagedBlockError as error:
            seq = error.next_seq if error.next_seq > seq else seqs.stop
            continue
        messages = block.split(data)[seq - first_seq : seqs.stop - first_seq]
        yield seq, block.encode(messages)
        seq += len(messages)
