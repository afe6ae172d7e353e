"""JSON Schema helpers, and the schemas that requests and responses share."""

from __future__ import annotations

from typing import Any, Final

from vtrr_django.domain import values

Schema = dict[str, Any]


def ref(name: str) -> Schema:
    """Return a reference to a component of the OpenAPI document."""
    return {"$ref": f"#/components/schemas/{name}"}


def doc(schema: Schema, description: str) -> Schema:
    """Return a copy of a schema with this description."""
    return {**schema, "description": description}


def nullable(schema: Schema) -> Schema:
    """Return a schema that also accepts ``null``."""
    if "type" not in schema:
        return doc({"anyOf": [schema, {"type": "null"}]}, schema.get("description", ""))
    types = [schema["type"]] if isinstance(schema["type"], str) else schema["type"]
    return schema if "null" in types else {**schema, "type": [*types, "null"]}


def printable(max_length: int, *, min_length: int = 1) -> Schema:
    """Return the schema of a string without control characters."""
    pattern = r"^[^\u0000-\u001F\u007F-\u009F]*$"
    return {"type": "string", "minLength": min_length, "maxLength": max_length, "pattern": pattern}


QUEUE_NAME: Final[Schema] = {
    "type": "string",
    "pattern": rf"^[A-Za-z0-9_-]{{1,{values.MAX_QUEUE_NAME_LENGTH}}}$",
    "description": "The queue's name in VTRR['QUEUES'].",
}
JOB_ID: Final[Schema] = {
    "type": "string",
    "pattern": rf"^[!-~]{{1,{values.MAX_ID_LENGTH}}}$",
    "description": "The job's id: 1 to 64 printable ASCII characters without spaces.",
}
PARTITION_KEY: Final = doc(
    printable(values.MAX_PARTITION_KEY_LENGTH, min_length=0),
    "The tenant's key. Jobs without a tenant use the empty string.",
)
TASK: Final = doc(
    printable(values.MAX_TASK_NAME_LENGTH), "The task's dotted name, or the message's class name."
)
MSG_ID: Final = printable(values.MAX_MSG_ID_LENGTH)
