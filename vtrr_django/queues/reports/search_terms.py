"""Decide whether a job matches what an operator has typed."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.celery_ids import celery_task_id, converted_job_id, converted_msg_id
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.queues.reports.errors import split_class, unquote
from vtrr_django.queues.reports.retry_errors import RetryError
from vtrr_django.queues.reports.task_terms import TaskTerm
from vtrr_django.redact import visible_arguments

_NAMED = re.compile(r"(\w+)\s*=\s*(.+)", re.DOTALL)

# Underscores separate words. A decimal number or a time of day is one word.
_WORD_START = r"(?<![^\W_])(?!(?<=\d[.:])\d)"
_WORD_END = r"(?![^\W_])(?!(?<=\d)[.:]\d)"


class SearchTerms:
    """A task, and an ID, value or error. Each matches every job if it is empty.

    Only what the admin would show is compared, so a search cannot confirm a hidden value.

    Attributes:
        has_errors: Whether the text is compared with error messages.
        job_ids: The IDs that the text may stand for.
        hidden: The number of jobs whose arguments could not be compared, because ``REDACT`` failed.
    """

    def __init__(self, task: TaskTerm, text: str, *, see_payloads: bool) -> None:
        self.task, self._text = task, text.strip()
        self.has_errors = bool(see_payloads and self._text)
        self.job_ids = [self._text, converted_job_id(self._text)] if self._text else []
        self._msg_ids = (self._text, converted_msg_id(self._text))
        self._values = [_Value(None, self._text)] if see_payloads else []
        if see_payloads and (named := _NAMED.fullmatch(self._text)):
            self._values.append(_Value(*named.groups()))
        error_class, message = split_class(unquote(text)) or ("", self._text)
        self._error_class, self._message = error_class, _Value(None, message)
        self.hidden = 0

    def match(self, job: JobInfo | JobStatus, error: JobStatus | RetryError | None) -> bool:
        """Compare a job, and its last error."""
        return self.match_task(job) and (
            not self._text or self._has_id(job) or self.match_error(error) or self._has_value(job)
        )

    def match_error(self, error: JobStatus | RetryError | None) -> bool:
        if not (error and error.reason and self.has_errors):
            return False
        has_class = error.error_class == self._error_class
        return (self._message if has_class else self._values[0]).match("", error.reason)

    def match_task(self, job: JobInfo | JobStatus) -> bool:
        return self.task.match(job.task_name)

    def _has_id(self, job: JobInfo | JobStatus) -> bool:
        if job.id in self.job_ids or job.msg_id in self._msg_ids:
            return True
        return self._text in job.payload and celery_task_id(load_options(job.payload)) == self._text

    def _has_value(self, job: JobInfo | JobStatus) -> bool:
        if not self._values:
            return False
        arguments = visible_arguments(job.task_name, job.payload, log=not self.hidden)
        if arguments is None:
            self.hidden += 1
            return False
        return any(one.match(*leaf) for leaf in _leaves(arguments) for one in self._values)


class _Value:
    """Equals a number, or is a whole word of a string, so that 42 doesn't find 142."""

    def __init__(self, name: str | None, text: str) -> None:
        self._name = name and name.casefold()
        self._text = (text.strip("\"'“”\u2018\u2019").removeprefix("#").strip() or text).casefold()
        before = _WORD_START if _is_word(self._text[:1]) else ""
        after = _WORD_END if _is_word(self._text[-1:]) else ""
        words = r"\s+".join(map(re.escape, self._text.split()))
        self._word = re.compile(before + words + after)

    def match(self, name: str, value: object) -> bool:
        if self._name and name and self._name != name.casefold():  # A positional one may be it.
            return False
        if isinstance(value, str):
            return self._word.search(value.casefold()) is not None
        if isinstance(value, int):  # Its JSON is the same text, but takes longer.
            return self._text == str(value).casefold()
        return self._text in (json.dumps(value), str(value).casefold())


def _is_word(character: str) -> bool:
    """Chinese, Japanese and Thai have no spaces between words, so any part of them matches."""
    return character.isalnum() and character < "\u0e00"


def _leaves(arguments: tuple[list[Any], dict[str, Any]]) -> Iterator[tuple[str, object]]:
    """Yield each value at any depth, with the nearest key, or "" if it is positional."""
    pending: list[tuple[str, Any]] = [("", list(arguments))]
    while pending:
        name, value = pending.pop()
        if isinstance(value, dict):
            pending += value.items()
        elif isinstance(value, list):
            pending += ((name, item) for item in value)
        else:
            yield name, value
