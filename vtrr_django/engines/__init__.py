"""Storage engines. ``base`` defines the contract that ``sql`` and ``redis`` implement."""

from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest, Wait
from vtrr_django.engines.base import Engine

__all__ = ["Engine", "LeaseReply", "LeaseRequest", "Wait"]
