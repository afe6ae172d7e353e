"""Bulk actions that were started before migration 0009.

The fixture is a dump of what commit da83cb1 stored, with two jobs per batch:

- Entry 1 copies acme's five jobs. It crashed after its second batch, before recording it.
- Entry 3 has requeued two of globex's three jobs.
- Entry 5 was stopped after discarding two of initech's four jobs.
- Entry 7 has copied initech-3.
"""

from importlib import import_module
from pathlib import Path

import pytest
from django.apps import apps
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection

from tests.admin.helpers import RUN, error_message, failed_ids, log_in, logged

pytestmark = pytest.mark.extended


def test_a_migration_keeps_their_log_and_their_remaining_jobs(alias):
    call_command("loaddata", Path(__file__).with_name("bulk_before_0009.jsonl"), verbosity=0)
    other = LogEntry.objects.create(user=User.objects.get(), action_flag=2)
    LogEntry.objects.filter(pk=other.pk).update(change_message="Ours [run a b {}]")
    before = logged()

    migration = import_module("vtrr_django.migrations.0035_old_formats")
    migration.strip_progress(apps, connection.schema_editor())

    assert logged() == [text.partition(" [run ")[0] for text in before[:-1]] + before[-1:]
    message = error_message(log_in(User.objects.get()).post(f"{RUN}3/"))
    assert message.endswith("Not ended yet: 2 requeued.")
    assert "globex-2" in failed_ids()
