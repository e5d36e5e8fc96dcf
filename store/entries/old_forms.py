"""The forms in which SetMark and RecordGroupToken are logged below feature level 5. Pure.

SetMark flags a client that may have lost subscriptions. RecordGroupToken stores another cluster group's random token.
An old form logs the same change as extra fields of another operation:

| operation | old form |
|---|---|
| SetMark | CloseClient without a client ID, with `added_mark` or `removed_mark` |
| RecordGroupToken | a repetition of the log's InitCluster, with `other_group` and `other_token` |

The old forms must stay readable, because journals contain them (O696).
A store from before 0.5.0 may lack the marks and tokens of entries that it has applied. That is tolerable only
because no operation's result depends on either. Do not add another form: give a new meaning a new operation.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar, Final

from store.codec import codec_of
from store.entries import entry_pb2 as pb
from store.entries.operations import CloseClient, InitCluster, Operation, RecordGroupToken, SetMark


@dataclass(frozen=True, slots=True)
class OldSetMark(SetMark):
    """A SetMark that is logged in its old form."""

    level: ClassVar[int] = CloseClient.level


@dataclass(frozen=True, slots=True)
class OldRecordGroupToken(RecordGroupToken):
    """A RecordGroupToken that is logged in its old form."""

    level: ClassVar[int] = InitCluster.level
    cluster_id: str
    ack_inbox_token: str
    """The token from this log's InitCluster. The old form repeats it, together with the cluster ID."""


MEANINGS: Final = {OldSetMark: SetMark, OldRecordGroupToken: RecordGroupToken}
"""Maps each old form to the operation that it stands for, so that both are applied by the same handler."""

_CLOSE: Final = codec_of(CloseClient, pb.CloseClient, "added_mark", "removed_mark", inside="close_client")
_INIT: Final = codec_of(InitCluster, pb.InitCluster, "other_group", "other_token", inside="init_cluster")


def _read_close(target: pb.Operation) -> CloseClient | OldSetMark:
    message = target.close_client
    if mark := message.added_mark or message.removed_mark:
        return OldSetMark(mark, is_set=bool(message.added_mark))
    return _CLOSE.read(target)


def _write_mark(target: pb.Operation, operation: OldSetMark) -> None:
    if operation.is_set:
        target.close_client.added_mark = operation.mark
    else:
        target.close_client.removed_mark = operation.mark


def _read_init(target: pb.Operation) -> InitCluster | OldRecordGroupToken:
    message = target.init_cluster
    if not message.other_group:
        return _INIT.read(target)
    return OldRecordGroupToken(message.other_group, message.other_token, message.cluster_id, message.ack_inbox_token)


def _write_token(target: pb.Operation, operation: OldRecordGroupToken) -> None:
    _INIT.write(target, operation)
    target.init_cluster.other_group = operation.group
    target.init_cluster.other_token = operation.token


SHARED_CODECS: Final[dict[type, tuple[Callable[..., Operation], Callable[..., object]]]] = {
    CloseClient: (_read_close, _CLOSE.write),
    InitCluster: (_read_init, _INIT.write),
}
"""The (read, write) functions for CloseClient and InitCluster. `read` returns an old form if the message holds one."""

WRITERS: Final[dict[type, Callable[..., object]]] = {OldSetMark: _write_mark, OldRecordGroupToken: _write_token}
