"""Assertions about errors that don't depend on their wording."""

from contextlib import contextmanager

import pytest

from vtrr_django import ValidationError


@contextmanager
def invalid(path):
    """Assert that the block raises a ValidationError that names the field at ``path``."""
    with pytest.raises(ValidationError) as caught:
        yield caught
    assert caught.value.path == path
    # Encoding fails on a lone surrogate, which would also make the message impossible to log.
    assert path.encode() in str(caught.value).encode()
