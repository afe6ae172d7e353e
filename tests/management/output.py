"""Read command output and error messages without depending on their wording."""

import re

import pytest
from django.core.management import CommandError

from tests.management.manage import call


def numbers(text):
    """Return the numbers in a text, in order. Digits that are part of a name don't count."""
    found = re.findall(r"(?<![\w.-])\d+(?:,\d{3})*(?:\.\d+)?(?![\w-])", str(text))
    return [float(number.replace(",", "")) for number in found]


def line_with(text, part):
    """Return the only line of a text that contains ``part``."""
    lines = [line for line in text.splitlines() if part in line]
    assert len(lines) == 1, text
    return lines[0]


def error_of(*arguments, **options):
    """Run a command that must fail, and return its error message."""
    with pytest.raises(CommandError) as caught:
        call(*arguments, **options)
    return str(caught.value)
