"""Covers server/monitoring/endpoints/json_text.py."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from server.monitoring.chunks import Fragment
from server.monitoring.endpoints.json_text import (
    array,
    boolean,
    close_object,
    closed_object,
    more_fields,
    open_object,
    string,
)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", '""'),
        ("foo.bar", '"foo.bar"'),
        ("foo.>", '"foo.\\u003e"'),
        ("<a href='x'>&amp;", "\"\\u003ca href='x'\\u003e\\u0026amp;\""),
        ("\u2028\u2029", '"\\u2028\\u2029"'),
        ('"\\/', '"\\"\\\\/"'),
        ("\n\r\t\b\f", '"\\n\\r\\t\\b\\f"'),
        ("\x00\x1b\x7f", '"\\u0000\\u001b\x7f"'),
        ("caf\u00e9 \U0001f600 \ufffd", '"caf\u00e9 \U0001f600 \ufffd"'),
    ],
)
def test_strings_are_those_of_go(text, expected):
    """O324: what HTML could take for its own is escaped, other text beyond ASCII is not."""
    assert string(text) == expected


@given(st.text())
def test_strings_mean_what_they_meant(text):
    """Escaping does not change the value that a JSON parser reads."""
    assert json.loads(string(text)) == text


def test_booleans():
    """In the words of JSON."""
    assert (boolean(value=True), boolean(value=False)) == ("true", "false")


@pytest.mark.parametrize("pad", ["", "    "])
def test_objects_have_a_field_on_each_line(pad):
    """O306: as the indenting encoder has them, also in parts."""
    fields = [("a", "1"), ("b", '"x"'), ("c", "[]")]
    expected = json.dumps({"a": 1, "b": "x", "c": []}, indent=2).replace("\n", "\n" + pad)
    assert closed_object(fields, pad) == expected
    assert open_object(fields[:1], pad) + more_fields(fields[1:], pad) + close_object(pad) == expected


@pytest.mark.parametrize("values", [[], [7], [7, 8, 9]])
def test_arrays_have_an_item_on_each_line(values):
    """O306: as the indenting encoder has them; an empty one is `[]`."""
    items = [[Fragment(str(value)[:1], 0), Fragment("", 0)] for value in values]
    assert "".join(part.text for part in array(items, "")) == json.dumps(values, indent=2)


def test_items_are_made_when_their_turn_comes():
    """O311: an array does not know its later items."""
    made = []

    def items():
        for number in range(3):
            made.append(number)
            yield [Fragment(str(number), 0)]

    parts = array(items(), "")
    assert next(parts).text == "[\n  "
    assert made == [0]
