"""Read bulk actions from before migration 0009, which kept their progress in the admin log."""

from __future__ import annotations

import json
import re

from django.core import signing

from vtrr_django.admin.bulk import audit_log
from vtrr_django.models import BulkAction

_SALT = "vtrr_django.admin.bulk"
_FORMAT = re.compile(r"(?P<text>.*) \[run \S+ (?P<plan>\S+) (?P<progress>\{.*\})\]", re.DOTALL)


def strip_progress(message: str) -> str:
    """Return a log message without the data at its end."""
    match = _FORMAT.fullmatch(message)
    return match["text"] if match else message


def load(log_entry: int) -> BulkAction:
    """Return an unsaved action, or raise DoesNotExist if the entry has no verifiable data."""
    match = _FORMAT.fullmatch(audit_log.read(log_entry))
    if match is None:
        raise BulkAction.DoesNotExist
    try:
        plan = signing.loads(match["plan"], salt=_SALT)
    except signing.BadSignature as error:
        raise BulkAction.DoesNotExist from error
    progress = json.loads(match["progress"])
    return BulkAction(
        key=plan["key"],
        action=plan["action"],
        user=plan["user"],
        selection=plan["selection"],
        description=plan["words"],
        list_query=plan["back"],
        selected=plan["counts"],
        excluded=plan["left"],
        last_seq=plan["upto"],
        log_entry=log_entry,
        queue_log_entries=progress["entries"],
        state=progress["state"],
        cursor=progress["reached"],
        visited=progress["taken"],
        done=progress["done"],
        skipped=progress["refused"],
        errors=progress["kept"],
    )
