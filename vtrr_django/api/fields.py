"""The types that requests and responses share, and the validation of a request with pydantic."""

import re
from collections.abc import Callable
from functools import cache, reduce
from typing import Annotated, Any, TypeVar, get_args

import pydantic
from pydantic import AfterValidator, BeforeValidator, ConfigDict, Field, TypeAdapter
from pydantic_core import PydanticOmit
from typing_extensions import TypedDict, get_type_hints, is_typeddict

from vtrr_django.api.tokens import MAX_TOKEN_LENGTH
from vtrr_django.domain import values
from vtrr_django.domain.hints import name_hint
from vtrr_django.exceptions import ValidationError

T = TypeVar("T")
Schema = dict[str, Any]

STRICT = ConfigDict(strict=True, extra="forbid", allow_inf_nan=False)

_NUMBER = re.compile(r"-?[0-9]{1,15}(\.[0-9]{1,30})?([eE][+-]?[0-9]{1,3})?")


@pydantic.with_config(STRICT)
class Request(TypedDict):
    """The base of queries and bodies. It rejects unknown keys, and converts no types."""


def validate(kind: Any, data: object) -> Any:
    """Return the cleaned data, or raise a ValidationError that doesn't quote it."""
    try:
        return _adapter(kind).validate_python(data)
    except pydantic.ValidationError as failure:
        errors = failure.errors(include_url=False, include_input=False)
    # A misspelled key also makes the right one missing, and explains more.
    error = next((one for one in errors if one["type"] == "extra_forbidden"), errors[0])
    path = reduce(values.child_path, error["loc"], "")
    if error["type"] == "extra_forbidden":
        raise ValidationError(path, _describe_unknown_key(kind, *error["loc"]))
    if isinstance(cause := error.get("ctx", {}).get("error"), ValidationError):
        raise ValidationError(path or cause.path, cause.problem)
    raise ValidationError(path, f"{error['msg']}.")


@cache
def _adapter(kind: Any) -> TypeAdapter[Any]:
    return TypeAdapter(kind)


def _describe_unknown_key(kind: Any, *location: str | int) -> str:
    keys = get_type_hints(kind)
    for name in location[:-1]:
        if isinstance(name, str):
            keys = get_type_hints(_find_request(keys[name]))
    valid = f"Valid keys: {', '.join(keys)}." if keys else "This route takes none."
    return f"Unknown key. {valid}{name_hint(location[-1], keys)}"


def _find_request(kind: Any) -> Any:
    """Return the ``Request`` in a type such as ``list[Job] | None``."""
    if is_typeddict(kind):
        return kind
    return next(filter(None, map(_find_request, get_args(kind))), None)


def doc(description: str) -> Any:
    """Return the annotation that describes a field in the OpenAPI document."""
    return Field(description=description)


def checked(check: Callable[[Any, str], Any]) -> AfterValidator:
    """Return the annotation for a function that takes a value and its path, and cleans it."""
    return AfterValidator(lambda value: check(value, ""))


def one_of(forms: Any, select: Callable[[dict[str, Any]], Any]) -> Any:
    """Return the type of a body with several forms. Errors only concern the selected form."""
    validator = pydantic.PlainValidator(lambda body: validate(select(body), body), forms)
    return Annotated[Any, validator]


def _omit_null(value: T | None) -> T:
    if value is None:
        raise PydanticOmit
    return value


def _whole_to_int(value: object) -> object:
    return int(value) if isinstance(value, float) and value.is_integer() else value


def _parse_number(value: str) -> object:
    return float(value) if _NUMBER.fullmatch(value) else value


Maybe = Annotated[T | None, AfterValidator(_omit_null)]
"""A field for which ``null`` is the same as omitting it."""

WHOLE = BeforeValidator(_whole_to_int)
"""The annotation for an integer. As in JSON Schema, 2.0 is one."""

IN_QUERY = BeforeValidator(_parse_number)
"""The annotation for a number in a query, where it is text."""


def printable(max_length: int, *, min_length: int = 1) -> Schema:
    """Return the schema of a string without control characters."""
    pattern = r"^[^\u0000-\u001F\u007F-\u009F]*$"
    return {"type": "string", "minLength": min_length, "maxLength": max_length, "pattern": pattern}


QUEUE_NAME: Schema = {
    "type": "string",
    "pattern": rf"^[A-Za-z0-9_-]{{1,{values.MAX_QUEUE_NAME_LENGTH}}}$",
    "description": "The queue's name in VTRR['QUEUES'].",
}
JOB_ID: Schema = {
    "type": "string",
    "pattern": rf"^[!-~]{{1,{values.MAX_ID_LENGTH}}}$",
    "description": "The job's id: 1 to 64 printable ASCII characters without spaces.",
}
PARTITION_KEY: Schema = printable(values.MAX_PARTITION_KEY_LENGTH, min_length=0) | {
    "description": "The tenant's key. Jobs without a tenant use the empty string."
}

Token = Annotated[
    str,
    Field(min_length=1, max_length=MAX_TOKEN_LENGTH),
    doc("An opaque value that identifies one lease. Send it back unchanged."),
]
