"""What steps and loops need from Django's ORM, which this layer cannot import."""

from __future__ import annotations

from typing import Any, ClassVar

from vtrr_django.domain.steps.items import LoopCall, Reader


class Orm:
    """The behavior in a program without models. The app sets ``installed`` when it is ready."""

    installed: ClassVar[Orm]

    def reader_of(self, call: LoopCall, items: object) -> Reader | None:
        """Return the reader of a queryset or a manager, or None for other items."""
        return None

    def dump_instances(self, name: str, result: object) -> tuple[object, str]:
        """Replace the model instances in a result with their keys, and describe them in a text."""
        return result, ""

    def load_instances(self, result: Any, text: str) -> Any:
        """Reverse :meth:`dump_instances`."""
        return result


Orm.installed = Orm()
