"""Carries the code and the cause of a data API error from a request's handler to its reply."""

from dataclasses import dataclass

from server.errors import Cause, RequestError
from server.protocol.error_codes import CodedRequestError, ErrorCode, protocol_code
from store.machine.state import Refusal


@dataclass(frozen=True, slots=True)
class CodedRefusal(Refusal):
    """A refusal that has a cause, or whose code cannot be found from one of the streaming protocol's fixed texts."""

    code: ErrorCode
    cause: Cause | None = None


def refusal_of(error: RequestError) -> Refusal:
    if isinstance(error, CodedRequestError):
        return CodedRefusal(error.wire_text, error.code)
    return Refusal(error.wire_text)


def code_of(refusal: Refusal) -> ErrorCode:
    return refusal.code if isinstance(refusal, CodedRefusal) else protocol_code(refusal.text)


def error_reply(refusal: Refusal) -> dict[str, object]:
    cause = refusal.cause if isinstance(refusal, CodedRefusal) else None
    return {"error": refusal.text, "code": code_of(refusal)} | ({"cause": cause} if cause else {})
