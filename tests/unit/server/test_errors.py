"""The server's exception classes."""

import inspect
import re

import pytest

from server import errors


def test_tree_in_the_docstring_matches_the_class_hierarchy() -> None:
    drawn: list[tuple[int, str]] = []
    for line in (errors.__doc__ or "").splitlines():
        found = re.match(r"[\s│├└─]*(\w+Error)\b", line)
        if found:
            drawn.append((found.start(1), found[1]))
    parents = {}
    for position, (depth, name) in enumerate(drawn):
        above = [other for other_depth, other in drawn[:position] if other_depth < depth]
        nearest = [other for other_depth, other in drawn[:position] if other_depth == depth - 4]
        parents[name] = nearest[-1] if nearest and above else "Exception"
    actual = {
        name: cls.__bases__[0].__name__
        for name, cls in inspect.getmembers(errors, inspect.isclass)
        if cls.__module__ == errors.__name__ and issubclass(cls, Exception)
    }
    assert parents == actual


@pytest.mark.spec("B120")
def test_request_error_keeps_details_out_of_the_wire_text() -> None:
    error = errors.RequestError("stan: invalid publish request", field="guid", value="x")
    assert error.wire_text == "stan: invalid publish request"
    assert str(error) == "stan: invalid publish request (guid='x')"
    assert (error.field, error.value) == ("guid", "x")


@pytest.mark.parametrize("size", [0, errors.LINE_SHOWN_MAX, errors.LINE_SHOWN_MAX + 1])
def test_protocol_error_truncates_a_long_line(size: int) -> None:
    error = errors.ProtocolError("unknown line", line=b"x" * size)
    assert error.line == b"x" * min(size, errors.LINE_SHOWN_MAX)
    assert str(error).endswith("...") is (size > errors.LINE_SHOWN_MAX)
