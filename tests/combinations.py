"""Test each value of several parameters without testing all of their combinations."""

import itertools

import pytest


def combinations(*usual, **choices):
    """Parametrize a test with all combinations. Those that are not ``usual`` are marked as slow.

    Use it if the parameters affect separate code, such as a store and a runner::

        @combinations(
            ("postgres", "celery"),
            ("mariadb", "vtrr_worker"),
            store=["postgres", "mariadb"],
            runner=["celery", "vtrr_worker"],
        )
    """
    cases = list(itertools.product(*choices.values()))
    assert all(case in cases for case in usual), "A usual case is not among the choices."
    return pytest.mark.parametrize(
        tuple(choices),
        [pytest.param(*case, marks=() if case in usual else pytest.mark.slow) for case in cases],
        indirect=["store"] if "store" in choices else [],
    )
