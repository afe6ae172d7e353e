"""Messages: dataclasses that are published, stored as JSON and handled elsewhere.

A field's annotation determines how it is stored:

=================================================  ======================================
annotation                                         JSON
=================================================  ======================================
``str int float bool None``, ``Literal``, ``Any``  as they are
``date time datetime``                             ISO 8601 text; a zone becomes its offset
``timedelta``                                      seconds
``Decimal UUID``                                   text
an ``Enum``                                        its member's value
a dataclass                                        an object
``list tuple set frozenset`` (of a type)           an array
``dict[str, T]``                                   an object
``T | None``, ``A | B``                            as its member; see below
=================================================  ======================================

The members of a union must be distinguishable in JSON, so ``str | datetime`` is rejected. If a
union has several dataclasses, the name is stored under ``$message``. The default is the first one.

A decoded message equals the original. Values that don't match their annotation are rejected, except
that choices, lazy strings and tuples are converted to their plain type. Decoding calls the class,
so ``__post_init__`` runs again. Fields with ``init=False`` are restored afterwards, unless they
also have ``compare=False``. ``ClassVar`` and ``InitVar`` are not stored, so an ``InitVar`` needs a
default.

To support rolling deploys, unknown keys are ignored and missing keys use the field's default. If
old workers must not ignore a new field, rename the message. Workers postpone unknown messages.
"""

from __future__ import annotations

import dataclasses
import enum
import inspect
import types
import typing
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, fields
from typing import Any, Final, Literal, NoReturn, TypeVar, Union

from vtrr_django.domain.payloads.payload import check_arguments
from vtrr_django.domain.payloads.sizes import json_contents
from vtrr_django.domain.settings.config import DEFAULT_MAX_PAYLOAD_BYTES
from vtrr_django.domain.values import check_task_name, child_path, with_article
from vtrr_django.exceptions import ValidationError
from vtrr_django.tasks.codecs import (
    KINDS,
    SCALARS,
    Codec,
    OnUnknown,
    Path,
    array_of,
    decode_value,
    dict_of,
    encode_value,
    kind_of,
    path_text,
    plain,
    tuple_of,
)

T = TypeVar("T")

TAG: Final = "$message"
"""The key that names the class where a union has several dataclasses."""

_SUPPORTED_TYPES = (
    "Use str, int, float, bool, None, Any, Literal, date, time, datetime, timedelta, Decimal, "
    "UUID, an Enum, a dataclass, list, tuple, set, frozenset, dict[str, ...] or a union of these."
)


@dataclass(frozen=True, slots=True)
class _Schema:
    name: str
    fields: list[tuple[dataclasses.Field[Any], Codec]]
    nested: list[type]
    has_containers: bool


@dataclass(frozen=True, slots=True)
class _Context:
    path: str
    nested: list[type]

    def error(self, problem: str) -> ValidationError:
        return ValidationError(self.path, problem)


def message_name(cls: type) -> str:
    """Return the class's own ``message_name`` attribute, or its ``__name__``.

    The module is omitted so that processes can define the class in different places. The attribute
    is not inherited, because two classes would then share a name.
    """
    own = cls.__dict__.get("message_name", cls.__name__)
    is_custom = "message_name" in cls.__dict__ and dataclasses.is_dataclass(cls)
    if is_custom and any(f.name == "message_name" for f in fields(cls)):
        own = cls.__name__
    return check_task_name(own, f"{cls.__name__}.message_name")


def check_message(cls: type) -> str:
    """Check that a dataclass and its nested classes can be stored, and return its name."""
    seen = {cls}
    waiting = [cls]
    while waiting:
        nested = set(_schema(waiting.pop()).nested) - seen
        seen |= nested
        waiting.extend(nested)
    return message_name(cls)


def encode(
    message: object, path: str | None = None, *, max_bytes: int = DEFAULT_MAX_PAYLOAD_BYTES
) -> dict[str, Any]:
    """Convert a message to JSON types, or raise ValidationError.

    ``path`` names the message in errors, such as ``messages[3]``. It defaults to the class's name.
    ``max_bytes`` stops the conversion of a huge message. ``dump_payload()`` checks the exact size.
    """
    schema = _schema(type(message))
    name = schema.name if path is None else path
    if schema.has_containers:
        values = _stored_values(schema, message)
        check_arguments(values, None, _contents, max_bytes=max_bytes, path=path or "", name=name)
    return _encode_fields(schema, message, name)


def _contents(value: object) -> str | int | Iterable[Any] | None:
    if isinstance(value, (set, frozenset)):
        return value
    contents = json_contents(value)
    if contents is None and dataclasses.is_dataclass(type(value)):
        return _stored_values(_schema(type(value)), value)
    return contents


def _stored_values(schema: _Schema, message: object) -> list[Any]:
    return [getattr(message, f.name) for f, _ in schema.fields if hasattr(message, f.name)]


def refuse_unknown(path: str) -> NoReturn:
    """Raise ValidationError for a key at ``path`` that is not a field of the message's class."""
    raise ValidationError(path, "The message has no field with this name.")


def decode(cls: type[T], data: Any, *, on_unknown: OnUnknown = lambda path: None) -> T:
    """Build a message of class ``cls`` from JSON data, or raise ValidationError.

    ``on_unknown`` is called with the path of each key that is not a field of the class.
    """
    schema = _schema(cls)
    try:
        message: T = decode_value(_dataclass_codec(cls), data, schema.name, on_unknown)
    except RecursionError:
        raise ValidationError(schema.name, "The message is nested too deeply.") from None
    return message


def _encode_fields(schema: _Schema, message: object, path: Path) -> dict[str, Any]:
    encoded = {}
    for field, codec in schema.fields:
        name = field.name
        if field.init or hasattr(message, name):  # A field with init=False may never have been set.
            encoded[name] = encode_value(codec, getattr(message, name), (path, name))
    return encoded


def _decode_fields(cls: type, data: dict[str, Any], path: Path, unknown: OnUnknown) -> Any:
    schema = _schema(cls)
    given: dict[str, Any] = {}
    later: dict[str, Any] = {}
    for field, codec in schema.fields:
        if field.name in data:
            value = decode_value(codec, data[field.name], (path, field.name), unknown)
            (given if field.init else later)[field.name] = value
        elif field.init and field.default is field.default_factory is dataclasses.MISSING:
            problem = f"This field is required by {schema.name}. It must be {codec.expected}."
            raise ValidationError(path_text((path, field.name)), problem)
    for key in data.keys() - given.keys() - later.keys():
        unknown(path_text((path, key)))
    message = cls(**given)
    for name, value in later.items():
        object.__setattr__(message, name, value)  # the class may be frozen
    return message


_SCHEMAS: dict[type, _Schema] = {}


def _schema(cls: type) -> _Schema:
    schema = _SCHEMAS.get(cls)
    if schema is None:
        schema = _SCHEMAS[cls] = _read_schema(cls)
    return schema


def _read_schema(cls: type) -> _Schema:
    if not dataclasses.is_dataclass(cls):
        raise ValidationError(cls.__name__, "A message must be a dataclass.")
    try:
        hints = typing.get_type_hints(cls)
    except (NameError, AttributeError, TypeError, SyntaxError) as exc:
        problem = (
            f"Could not resolve the type annotations: {exc}. Define or import their types at "
            "module level."
        )
        raise ValidationError(cls.__name__, problem) from exc
    _check_signature(cls)
    nested: list[type] = []
    try:
        codecs = [
            (field, _codec(hints[field.name], _Context(f"{cls.__name__}.{field.name}", nested)))
            for field in fields(cls)
            if field.init or field.compare
        ]
    except RecursionError:
        problem = "Recursive type aliases are not supported. Use Any instead."
        raise ValidationError(cls.__name__, problem) from None
    has_containers = any(codec.kinds & {"array", "object"} for _, codec in codecs)
    return _Schema(message_name(cls), codecs, nested, has_containers)


def _check_signature(cls: Any) -> None:
    names = {field.name for field in fields(cls)}
    for name, parameter in inspect.signature(cls).parameters.items():
        optional = parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD)
        if name not in names and not optional and parameter.default is parameter.empty:
            raise ValidationError(
                child_path(cls.__name__, name),
                "This argument needs a default because it is not a field, so its value is not "
                "stored.",
            )


def _codec(hint: Any, context: _Context) -> Codec:
    hint = _unwrap(hint)
    known = SCALARS.get(hint)
    if known is not None:
        return known
    build = _BUILDERS.get(typing.get_origin(hint) or hint)
    if build is not None:
        return build(hint, context)
    if isinstance(hint, type) and issubclass(hint, enum.Enum):
        return _enum_codec(hint, context)
    if isinstance(hint, type) and dataclasses.is_dataclass(hint):
        context.nested.append(hint)
        return _dataclass_codec(hint)
    raise context.error(f"The type {_show(hint)} is not supported. {_SUPPORTED_TYPES}")


_TypeAlias: Any = getattr(typing, "TypeAliasType", ())


def _unwrap(hint: Any) -> Any:
    while True:
        if isinstance(hint, typing.NewType):
            hint = hint.__supertype__
        elif isinstance(hint, _TypeAlias):
            hint = hint.__value__
        else:
            return hint


def _show(hint: Any) -> str:
    return hint.__name__ if isinstance(hint, type) else str(hint)


def _enum_codec(cls: type[enum.Enum], context: _Context) -> Codec:
    kinds = {kind_of(member.value) for member in cls}
    if not kinds <= {"null", "bool", "number", "string"}:
        raise context.error(
            f"The values of {cls.__name__} must be strings, numbers, booleans or None."
        )
    return Codec(
        with_article(cls.__name__),
        frozenset(kinds),
        lambda v: isinstance(v, cls),
        lambda v, _: v.value,
        lambda v, _p, _u: cls(v),
    )


def _literal_codec(hint: Any, context: _Context) -> Codec:
    values = typing.get_args(hint)
    for value in values:
        if isinstance(value, (enum.Enum, bytes)):
            raise context.error(
                f"{_show(hint)} is not supported because it contains bytes or Enum members. Use "
                "str or the Enum class instead."
            )
    return plain(
        f"one of {', '.join(map(repr, values))}",
        {kind_of(value) for value in values},
        # Equal is not enough: True == 1.
        lambda v: any(v == value and kind_of(v) == kind_of(value) for value in values),
    )


def _dataclass_codec(cls: type) -> Codec:
    # The schema is looked up lazily because a class can refer to itself. Subclasses are rejected
    # because their extra fields would be lost.
    return Codec(
        with_article(cls.__name__),
        frozenset({"object"}),
        lambda v: type(v) is cls,
        lambda v, path: _encode_fields(_schema(cls), v, path),
        lambda v, path, unknown: _decode_fields(cls, v, path, unknown),
        cls=cls,
    )


def _array_codec(hint: Any, context: _Context) -> Codec:
    args = typing.get_args(hint)
    return array_of(typing.get_origin(hint) or hint, _codec(args[0] if args else Any, context))


def _tuple_codec(hint: Any, context: _Context) -> Codec:
    args = typing.get_args(hint)
    if not args or args[1:] == (...,):
        return array_of(tuple, _codec(args[0] if args else Any, context))
    return tuple_of([_codec(arg, context) for arg in args])


def _dict_codec(hint: Any, context: _Context) -> Codec:
    key, item_hint = typing.get_args(hint) or (str, Any)
    if key not in (str, Any):
        raise context.error(
            f"Must be dict[str, ...], not {_show(hint)}, because JSON keys are strings."
        )
    return dict_of(_codec(item_hint, context))


def _union_codec(hint: Any, context: _Context) -> Codec:
    members = [_codec(arg, context) for arg in _members(hint)]
    classes = [member for member in members if member.cls is not None]
    if len(classes) > 1:
        members = [member for member in members if member.cls is None]
        members.append(_tagged_codec(classes, context))
    by_kind = {kind: [m for m in members if kind in m.kinds] for kind in KINDS.values()}
    for kind, same in by_kind.items():
        if len(same) > 1 and not all(member.plain for member in same):
            both = " and ".join(member.expected for member in same)
            raise context.error(
                f"This union is ambiguous because {both} have the same JSON type ({kind}). Keep "
                "only one of them."
            )

    def decode(value: Any, path: Path, unknown: OnUnknown) -> Any:
        same = by_kind[kind_of(value)]
        member = next((m for m in same if m.accepts(value)), same[0])
        return decode_value(member, value, path, unknown)

    return Codec(
        " or ".join(member.expected for member in members),
        frozenset().union(*(member.kinds for member in members)),
        lambda v: any(member.accepts(v) for member in members),
        lambda v, path: next(m for m in members if m.accepts(v)).encode(v, path),
        decode,
        plain=all(member.plain for member in members),
    )


def _members(hint: Any) -> Iterator[Any]:
    hint = _unwrap(hint)
    if typing.get_origin(hint) in (Union, types.UnionType):
        for arg in typing.get_args(hint):
            yield from _members(arg)
    else:
        yield hint


def _tagged_codec(classes: list[Codec], context: _Context) -> Codec:
    by_class: dict[Any, str] = {c.cls: message_name(c.cls) for c in classes if c.cls}
    by_name = {by_class[codec.cls]: codec for codec in classes}
    if len(by_name) < len(by_class):
        raise context.error(
            "The dataclasses in a union must have different names: "
            f"{', '.join(by_class.values())}. Rename one or set its message_name."
        )

    def decode(value: dict[str, Any], path: Path, unknown: OnUnknown) -> Any:
        name = value.get(TAG, next(iter(by_name)))
        if not isinstance(name, str) or name not in by_name:
            problem = f"Must be one of {', '.join(by_name)}."
            raise ValidationError(path_text((path, TAG)), problem)
        rest = {key: item for key, item in value.items() if key != TAG}
        return by_name[name].decode(rest, path, unknown)

    return Codec(
        " or ".join(codec.expected for codec in classes),
        frozenset({"object"}),
        lambda v: type(v) in by_class,
        lambda v, path: {TAG: by_class[type(v)], **_encode_fields(_schema(type(v)), v, path)},
        decode,
    )


_BUILDERS: dict[Any, Callable[[Any, _Context], Codec]] = {
    Union: _union_codec,
    types.UnionType: _union_codec,
    Literal: _literal_codec,
    list: _array_codec,
    set: _array_codec,
    frozenset: _array_codec,
    tuple: _tuple_codec,
    dict: _dict_codec,
}
