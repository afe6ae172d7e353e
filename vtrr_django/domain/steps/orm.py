"""What steps and loops need from Django's ORM, which this layer cannot import."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar

from vtrr_django.domain.steps.items import ItemReader, LoopCall

Changes = dict[str, dict[str, tuple[int | None, str]]]
"""For each row and attribute, a checksum of the value to replace, and the new value's text."""


class Arguments:
    """The model instances among a step's arguments, as they were before the call.

    Attributes:
        keys: The model and the primary key of each one that has a row.
    """

    keys: Sequence[str] = ()

    def changes(self) -> Changes:
        """Return how the instances have changed since."""
        return {}

    def apply(self, changes: Changes) -> None:
        """Repeat the changes of an earlier run."""


class Orm:
    """The behavior in a program without models. The app sets ``installed`` when it is ready."""

    installed: ClassVar[Orm]

    def reader_of(self, call: LoopCall, items: object) -> ItemReader | None:
        """Return the reader of a queryset or a manager, or None for other items."""
        return None

    def arguments_in(self, inputs: Sequence[object]) -> Arguments:
        """Find the model instances among the objects that a step's function gets."""
        return Arguments()

    def dump_instances(self, name: str, result: object) -> tuple[object, str]:
        """Replace the model instances in a result with their keys, and describe them in a text."""
        return result, ""

    def load_instances(self, result: Any, text: str) -> Any:
        """Reverse :meth:`dump_instances`."""
        return result


Orm.installed = Orm()
