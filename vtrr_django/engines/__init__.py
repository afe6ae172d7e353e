"""Storage engines. ``sql`` and ``redis`` implement ``base``, and both use ``shared``'s tables."""

from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest, Wait
from vtrr_django.engines.base import Engine

__all__ = ["Engine", "LeaseReply", "LeaseRequest", "Wait"]
