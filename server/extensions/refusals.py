"""Carries the code of a data API error from a request's handler to its reply."""

from dataclasses import dataclass

from server.errors import RequestError
from server.protocol.error_codes import CodedRequestError, ErrorCode, protocol_code
from store.machine.state import Refusal


@dataclass(frozen=True, slots=True)
class CodedRefusal(Refusal):
    """A refusal whose code cannot be found from one of the streaming protocol's fixed texts."""

    code: ErrorCode


def refusal_of(error: RequestError) -> Refusal:
    if isinstance(error, CodedRequestError):
        return CodedRefusal(error.wire_text, error.code)
    return Refusal(error.wire_text)


def error_reply(refusal: Refusal) -> dict[str, object]:
    code = refusal.code if isinstance(refusal, CodedRefusal) else protocol_code(refusal.text)
    return {"error": refusal.text, "code": code}
