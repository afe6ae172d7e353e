"""The seed and the length of a chaos run."""

import os
import random

import pytest


def choose_seed():
    """What decides everything that is left to chance, but not which process is faster.

    Environment:
        VTRR_CHAOS_SEED: the seed of another run.
    """
    chosen = os.environ.get("VTRR_CHAOS_SEED") or f"{random.SystemRandom().getrandbits(32):08x}"
    print(f"VTRR_CHAOS_SEED={chosen}")  # pytest shows this if the test fails.
    return chosen


@pytest.fixture
def seed():
    return choose_seed()


@pytest.fixture
def seconds(size):
    """How long chaos reigns.

    Environment:
        VTRR_CHAOS_SECONDS: if not 2, or 60 with VTRR_STRESS.
    """
    return float(os.environ.get("VTRR_CHAOS_SECONDS") or size(2, 60))
