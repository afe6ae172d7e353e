"""Turn a tenant's displayed name into its key, for every filter and search."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from django.utils.translation import gettext

from vtrr_django.admin import markup
from vtrr_django.admin.tenant_names import TenantNames, keys_in_label
from vtrr_django.conf import get_settings
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.reports.tenant_lookup import all_keys, is_known

MAX_CHOICES: Final = 10


class AmbiguousTenant(ValidationError):
    """Several tenants have the given name."""

    def __str__(self) -> str:
        return self.problem


def find_named_tenant(queues: Sequence[Queue], text: str) -> str | None:
    """Return the key for a name or ``Name (key)``. Return None for a known key or any other text.

    Raises:
        AmbiguousTenant: Several tenants have this name.
        StoreUnavailable: A queue's store or database is unavailable.
    """
    if get_settings().tenant_names is None and not TenantNames().with_name([""], text):
        return None
    if any(is_known(queue, text) for queue in queues):
        return None
    for keys in _candidates(queues, text):
        if text in keys:
            return None
        names = TenantNames(keys)
        if len(found := names.with_name(keys, text)) > 1:
            raise AmbiguousTenant("partition", _describe_choices(names, text, sorted(found)))
        if found:
            return found[0]
    return None


def _candidates(queues: Sequence[Queue], text: str) -> Iterator[list[str]]:
    """Yield the keys whose names to compare, fewest first. A function cannot list its keys."""
    source = get_settings().tenant_names
    if callable(source):
        yield [key for key in keys_in_label(text) if any(is_known(one, key) for one in queues)]
        yield list({"", *(key for queue in queues for key in all_keys(queue))})
    else:
        yield list({"", *map(str, source or ())})


def _describe_choices(names: TenantNames, text: str, keys: list[str]) -> str:
    return gettext("Several tenants are named “%(name)s”. Enter one of these: %(tenants)s") % {
        "name": markup.plain_name(text),
        "tenants": markup.listing([names.text(key) for key in keys[:MAX_CHOICES]], len(keys)),
    }
