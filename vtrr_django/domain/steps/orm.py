"""What steps and loops need from Django's ORM, which this layer cannot import."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, ClassVar

from vtrr_django.domain.steps.items import ItemReader, LoopCall

Changes = dict[str, dict[str, tuple[int | None, str]]]
"""For each row and attribute, a checksum of the value to replace, and the new value's text."""


class Arguments:
    """Tracks how a step changes the model instances passed to it. ``keys`` names their rows."""

    keys: Sequence[str] = ()

    def changes(self) -> Changes:
        """Return how the instances have changed since the call began."""
        return {}

    def apply(self, changes: Changes) -> None:
        """Repeat on the instances the changes that an earlier run saved."""


class Orm:
    """Model support for steps. This default has none, and the app replaces ``installed``."""

    installed: ClassVar[Orm]

    def reader_of(self, call: LoopCall, items: object) -> ItemReader | None:
        """Return the object that fetches a queryset's or manager's rows for a loop, or None."""
        return None

    def is_loaded(self, items: object) -> bool:
        """Return whether ``items`` is a queryset that has already been evaluated."""
        return False

    def arguments_in(self, inputs: Sequence[object]) -> Arguments:
        """Find the model instances among a step's inputs."""
        return Arguments()

    def dump_instances(self, name: str, result: object) -> tuple[object, str]:
        """Return the result with keys in place of model instances, and a text to restore them."""
        return result, ""

    def load_instances(self, result: Any, text: str) -> Any:
        """Put the model instances that ``text`` describes back into a step's saved result."""
        return result


Orm.installed = Orm()
