"""Display names for the admin. In this example, a tenant key is a user's primary key."""

from __future__ import annotations

from django.contrib.auth import get_user_model


def names(keys: list[str]) -> dict[int, str]:
    """Return the usernames for these tenant keys, in one query."""
    users = get_user_model().objects.filter(pk__in=[key for key in keys if key.isdecimal()])
    return dict(users.values_list("pk", "username"))
