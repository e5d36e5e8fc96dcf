"""Generates functions that copy fields between a dataclass and the matching protobuf message. Pure.

A codec is built when the module that uses it is imported, so a mismatch in field names or types prevents startup. The
functions are compiled from source, like the methods of dataclasses, because a loop over the field names takes 50 %
longer.
"""

from collections.abc import Callable, Iterable, Mapping, MutableMapping
from dataclasses import MISSING, fields
from typing import NamedTuple, cast, get_args, get_origin, get_type_hints

from google.protobuf.message import Message


class Codec[V](NamedTuple):
    """The generated functions for one dataclass and its protobuf message.

    `read(message)` returns a dataclass instance. `write(message, value)` fills in the message, which may be nested in
    another message, and returns it.
    """

    read: Callable[..., V]
    write: Callable[..., Message]


def codec_of[V](value_class: type[V], message_class: type[Message], *manual: str, inside: str = "") -> Codec[V]:
    """Build the codec for a dataclass and a protobuf message whose fields have the same names.

    A dataclass field that the message lacks must have a default. `manual` names the fields, of either class, that the
    caller handles itself; the codec's `read` takes the values of manual dataclass fields as extra arguments. If
    `inside` is set, the codec's functions take an outer message that contains this message in the field of that name.

    Raises TypeError, naming the field that does not match.
    """
    types, hints = _field_types(message_class), get_type_hints(value_class)
    scope: dict[str, object] = {"value_class": value_class}
    parameters, arguments, statements = ["message"], list[str](), list[str]()
    for position, field in enumerate(fields(value_class)):  # type: ignore[arg-type]  # it is a dataclass
        name, hint = field.name, hints[field.name]
        kind = types.pop(name, None)
        source = f"message.{name}"
        if name in manual:
            parameters.append(name)
            source = name
        elif kind is hint:
            statements.append(f"message.{name} = value.{name}")
        elif get_origin(hint) is dict and kind is not None and issubclass(kind, MutableMapping):
            statements += [f"message.{name}.clear()", f"message.{name}.update(value.{name})"]
            source = f"dict(message.{name})"
        elif kind is not None and issubclass(kind, Message):
            nested_class, *optional = get_args(hint) or [hint]
            scope[f"read_{name}"], scope[f"write_{name}"] = codec_of(nested_class, kind)
            condition = f"if value.{name} is not None: " if optional else ""
            statements.append(f"{condition}write_{name}(message.{name}, value.{name})")
            source = f"read_{name}(message.{name})" + (f" if message.HasField('{name}') else None" if optional else "")
        elif kind is None and (field.default is not MISSING or field.default_factory is not MISSING):
            continue
        else:
            raise TypeError(
                f"{value_class.__name__}.{name} is {hint}, but in message {message_class.__name__} it is {kind}"
            )
        # Positional arguments are faster, so use them until a field has been skipped.
        arguments.append(f"{name}={source}" if field.kw_only or len(arguments) < position else source)
    if unmatched := types.keys() ^ set(manual).difference(hints):
        raise TypeError(
            f"{value_class.__name__} and message {message_class.__name__} differ in these fields: {sorted(unmatched)}"
        )
    enter = f" message = message.{inside}" if inside else ""
    lines = [
        f"def read({', '.join(parameters)}):",
        enter,
        f" return value_class({', '.join(arguments)})",
        "def write(message, value):",
        enter,
        *(f" {statement}" for statement in statements or ["message.SetInParent()"]),
        " return message",
    ]
    exec("\n".join(lines), scope)  # noqa: S102  # the source is built from field names only
    return Codec(cast("Callable[..., V]", scope["read"]), cast("Callable[..., Message]", scope["write"]))


def oneof_codecs[V](
    message_class: type[Message],
    classes: Iterable[type[V]],
    by_hand: Mapping[type, tuple[Callable[..., V], Callable[..., object]]],
) -> tuple[dict[str, Callable[..., V]], dict[type, Callable[..., object]]]:
    """Build the codecs for a protobuf `oneof` whose alternatives have the same type names as `classes`.

    Return the read functions keyed by field name and the write functions keyed by class. `by_hand` supplies
    hand-written (read, write) pairs for some classes. Raises TypeError or KeyError, naming the class or field that has
    no counterpart.
    """
    fields_by_type = {kind.__name__: (name, kind) for name, kind in _field_types(message_class).items()}
    readers, writers = {}, {}
    for value_class in classes:
        name, kind = fields_by_type[value_class.__name__]
        readers[name], writers[value_class] = by_hand.get(value_class) or codec_of(value_class, kind, inside=name)
    if unmatched := {field.name for field in message_class.DESCRIPTOR.oneofs[0].fields} - readers.keys():
        raise TypeError(f"message {message_class.__name__} has fields without a class: {sorted(unmatched)}")
    return readers, writers


def _field_types(message_class: type[Message]) -> dict[str, type]:
    empty = message_class()
    return {field.name: type(getattr(empty, field.name)) for field in empty.DESCRIPTOR.fields}
