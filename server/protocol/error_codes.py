"""The codes of the data API's errors, on which tools branch instead of on the texts (O1275). Pure."""

from enum import StrEnum
from typing import Final

from server.errors import Cause, RequestError, ServerError
from server.protocol import responses


class ErrorCode(StrEnum):
    """The `code` of a reply that has an `error`. A released value never changes."""

    UNKNOWN_REQUEST = "unknown_request"
    UNKNOWN_FIELD = "unknown_field"
    NO_CHANNEL = "no_channel"
    NO_DURABLE = "no_durable"
    NOT_SERVED = "not_served"
    CHANNEL_DELETING = "channel_deleting"
    NOT_LEADER = "not_leader"
    OUTCOME_UNKNOWN = "outcome_unknown"
    REFUSED = "refused"


LOST: Final = frozenset((ErrorCode.NOT_LEADER, ErrorCode.OUTCOME_UNKNOWN))
"""The codes that mean that the leadership ended, rather than that the request was refused."""

_PROTOCOL_CODES: Final = {
    responses.NOT_LEADER: ErrorCode.NOT_LEADER,
    responses.OUTCOME_UNKNOWN: ErrorCode.OUTCOME_UNKNOWN,
    responses.CHANNEL_IS_BEING_DELETED: ErrorCode.CHANNEL_DELETING,
}


class CodedRequestError(RequestError):
    """The server refuses a request for a reason that has its own code."""

    def __init__(self, code: ErrorCode, wire_text: str, *, field: str, value: object) -> None:
        super().__init__(wire_text, field=field, value=value)
        self.code = code


class RefusedError(ServerError):
    """A tool has received an error reply. `code` is a plain string, because a newer server may have more codes."""

    def __init__(self, text: str, code: str, cause: Cause | None = None) -> None:
        super().__init__(text, cause)
        self.code = code


def protocol_code(text: str) -> ErrorCode:
    """Return the code of an error that the data API shares with the streaming protocol, whose texts are fixed."""
    return _PROTOCOL_CODES.get(text, ErrorCode.REFUSED)
