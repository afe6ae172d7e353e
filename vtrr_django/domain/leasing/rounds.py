"""Keep a stream of new tenants from starving the others. Lua and PL/pgSQL repeat this rule.

A new tenant starts at the queue's virtual time. If one is always waiting there, that time stands
still and never reaches the tenants that are ahead. The tenants that are served at one virtual time
are a *round*, which ends in two steps:

1. After ``ROUND_SIZE`` tenants, the time moves by a negligible amount. That only separates the
   tenants that are waiting from those that arrive later, so a single burst changes nothing.
2. After as many of those later tenants, it moves past the next tenants that are ahead.

Nothing stores the count. A tenant that joins a round or advances the time records that time as its
*leased tag*, and the round's members are those whose leased tag is at least :func:`round_start`.

Advancing the time with every job would need the number of waiting tenants, and would put new
tenants behind others even when none is starving.
"""

from __future__ import annotations

from collections.abc import Callable

ROUND_SIZE = 10

NUDGE = 1e-14
"""The negligible amount, as a fraction of the virtual time."""

ROUND_WIDTH = 1e-13
"""Virtual times that differ by less than this fraction are in the same round."""


def round_start(current: float) -> float:
    """Return the lowest virtual time that counts as the same round as ``current``."""
    return current * (1 - ROUND_WIDTH)


def without_nudge(tag: float, previous: float) -> float:
    """Round the last 12 bits off a tenant's tag after a lease, with Veltkamp's splitting.

    A tenant that kept the nudge of one round would look like a later arrival in every other. The
    tag stays as it is if rounding would undo its step from the ``previous`` one.
    """
    scaled = tag * (2**12 + 1)
    rounded = scaled - (scaled - tag)
    return rounded if rounded > previous else tag


def after_joining(current: float, members: int, end: Callable[[], float]) -> float:
    """Return the queue's virtual time after its round has grown to ``members`` tenants.

    ``end`` returns the time to move past. That is the new member's next tag. Run times aren't
    known yet, so with ``COST="runtime"`` it is the tag of the first waiting tenant after that.
    Passing more tenants would put their long jobs before every light user, and would forget how
    much time each has had for its share.
    """
    if members >= 2 * ROUND_SIZE:
        return end() * (1 + NUDGE)
    return current * (1 + NUDGE) if members == ROUND_SIZE else current
