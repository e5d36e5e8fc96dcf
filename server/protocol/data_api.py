"""The wire format of the data API, through which administration tools read and change stored data. Pure.

A request is a JSON object on the subject of its verb. The reply is `{"result": …}` or `{"error": "text", "code": …}`.
An error of the JetStream bridge may also have a `cause`, which is a value of `server.errors.Cause`.
The server and `stan-admin` share one model for each request and result, in `server/protocol/data_requests.py`.
"""

import json
from collections.abc import Callable, Mapping
from functools import cache
from typing import Annotated, Any, ClassVar, Final, NamedTuple, Self

from pydantic import (
    AfterValidator,
    BaseModel,
    ConfigDict,
    Field,
    TypeAdapter,
    ValidationError,
    WrapValidator,
    model_validator,
)

from server.errors import Cause, RequestError, ServerError
from server.protocol.error_codes import CodedRequestError, ErrorCode

PREFIX: Final = "_STAN.data"

VALUE_MAX_CHARS: Final = 200

INTEGER_MAX: Final = 2**63 - 1

SEARCH_MAX_BYTES: Final = 1024


def subject(cluster_id: str, verb: str) -> str:
    return f"{PREFIX}.{cluster_id}.{verb}"


def format_value(value: object) -> str:
    """Return `value` as truncated JSON for an error or a log line. Only unprintable characters are escaped."""
    start = json.dumps(value, ensure_ascii=False)[: VALUE_MAX_CHARS + 1]
    line = "".join(char if char.isprintable() else json.dumps(char)[1:-1] for char in start)
    return line if len(line) <= VALUE_MAX_CHARS else f"{line[:VALUE_MAX_CHARS]}..."


def allowed_sequences(channel: str, first: int, last: int) -> str:
    if first > last:
        return f"none, since channel {format_value(channel)} is empty"
    return f"{first} to {last}, the sequences in channel {format_value(channel)}"


class InvalidValueError(RequestError):
    """A field of a request is invalid. The message names the field, its value and the allowed values."""

    def __init__(self, name: str, value: object, allowed: str) -> None:
        text = f"{name} cannot be {format_value(value)}, allowed: {allowed}"
        super().__init__(text, Cause.ARGUMENT, field=name, value=value)

    def __str__(self) -> str:
        return self.wire_text


def allowed(description: str) -> WrapValidator:
    """Return a field annotation that makes validation errors cite `description` as the allowed values."""

    def check(value: object, validate: Callable[[object], object]) -> object:
        try:
            return validate(value)
        except ValidationError:
            raise ValueError(description) from None

    return WrapValidator(check)


def _not_empty(value: str) -> str:
    if not value:
        raise ValueError("a string that is not empty")
    return value


Text = Annotated[str, allowed("a string"), AfterValidator(_not_empty)]
Number = Annotated[int, Field(ge=0, le=INTEGER_MAX), allowed("a non-negative integer")]
Flag = Annotated[bool, allowed("true, false")]
SearchedHex = Annotated[
    str,
    Field(pattern="^(?:[0-9a-fA-F]{2})+$", max_length=2 * SEARCH_MAX_BYTES),
    allowed(f"1 to {SEARCH_MAX_BYTES} bytes in hexadecimal"),
]


class Reply(BaseModel):
    """Base class of the objects in a result. A field that has its default value is not sent.

    A field that was added after a release needs a default, because older servers omit it. Unknown fields from a newer
    server are kept, so that `--json` shows them.
    """

    model_config = ConfigDict(strict=True, extra="allow", defer_build=True)

    def document(self, *omitted: str) -> dict[str, Any]:
        """Return the JSON object as it is sent, without the fields named in `omitted`."""
        return self.model_dump(exclude_defaults=True, exclude=set(omitted))


class Requester(NamedTuple):
    """The sender of a request, for the log."""

    name: str = ""
    """The request's `from` field. It is the sender's own claim."""
    via: str = ""
    """How the request has reached the server: `local` or `nats`."""


class Request[Result](BaseModel):
    """Base class of the requests. The type argument is the type of the result.

    The type of each field must have an `allowed` annotation, as `Text`, `Number` and `Flag` do. Constructing a request
    with an invalid value raises InvalidValueError.
    """

    model_config = ConfigDict(frozen=True, strict=True, extra="forbid", defer_build=True)

    verb: ClassVar[str]
    """The end of the subject. It begins with `read.` or `change.`, so that NATS permissions can grant read access."""
    is_idempotent: ClassVar[bool] = False
    """Whether repeating the change has no further effect, so that it may be retried when its outcome is unknown."""
    keeps_data: ClassVar[bool] = False
    """Whether the change destroys neither messages nor durables' positions."""

    _requester: Requester = Requester()

    @property
    def requester(self) -> Requester:
        return self._requester

    def sent_by(self, requester: Requester) -> Self:
        """Record who has sent this request, and return it."""
        self._requester = requester
        return self

    @classmethod
    def destroys_data(cls) -> bool:
        """Return whether the request destroys data, in which case unknown or conflicting fields are refused (O671)."""
        return cls.verb.startswith("change.") and not cls.keeps_data

    def reports_change(self, _result: Result, /) -> bool:
        """Return whether the result claims that a change has been made, so that it must be durable first (O1200)."""
        return self.verb.startswith("change.")

    @model_validator(mode="wrap")
    @classmethod
    def _explain(cls, fields: object, validate: Callable[[object], Self]) -> Self:
        try:
            return validate(fields)
        except ValidationError as error:
            first = min(error.errors(), key=lambda detail: detail["input"] is ...)  # a wrong value before a missing one
            value = None if first["input"] is ... else first["input"]
            raise InvalidValueError(str(first["loc"][0]), value, str(first["ctx"]["error"])) from None

    @classmethod
    def parse(cls, fields: Mapping[str, object]) -> Self:
        """Validate the JSON object of a request, which is untrusted input (O671). Raises RequestError.

        A request that destroys data is refused if it has an unknown field, which may be meant to limit it. The field
        `from` may have any value. It only names the operator in the log, because NATS does not identify senders.
        """
        names = [*cls.model_fields, "from"]
        for name, value in fields.items():
            if name not in names and cls.destroys_data():
                text = f"unknown field {format_value(name)}, allowed: {', '.join(names)}"
                raise CodedRequestError(ErrorCode.UNKNOWN_FIELD, text, field=name, value=value)
        # No type accepts the ellipsis, so a null or a missing field gets the same error as a value of the wrong type.
        checked = [name for name, field in cls.model_fields.items() if name in fields or field.is_required()]
        return cls.model_validate({name: ... if fields.get(name) is None else fields[name] for name in checked})

    def document(self) -> dict[str, Any]:
        """Return the JSON object to send. It has only the fields that were set, since older servers lack newer ones."""
        return self.model_dump(exclude_unset=True, exclude_none=True)

    def dump_result(self, result: Result) -> object:
        return _result_type(type(self)).dump_python(result, exclude_defaults=True)

    def parse_result(self, value: object) -> Result:
        """Convert the JSON value in a reply to this request's result. Raises ServerError if it has another form."""
        try:
            result: Result = _result_type(type(self)).validate_python(value)
        except ValidationError as error:
            first = error.errors()[0]
            name = ".".join(map(str, ("result", *first["loc"])))
            problem = "is missing" if first["type"] == "missing" else f"cannot be {format_value(first['input'])}"
            raise ServerError(f"unrecognised reply to {self.verb}: {name} {problem}") from None
        return result


@cache
def _result_type(request: type[BaseModel]) -> TypeAdapter[Any]:
    (base,) = request.__bases__
    assert issubclass(base, Request)
    return TypeAdapter(base.__pydantic_generic_metadata__["args"][0])
