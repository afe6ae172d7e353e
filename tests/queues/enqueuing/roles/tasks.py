from django.db import transaction

from tests.queues.enqueuing.roles import query
from vtrr_django import get_queue


@get_queue("default").task(atomic=True, max_retries=0)
def note(self, what, schema):
    query("INSERT INTO notes VALUES (%s)", [what])
    sql = f"INSERT INTO {schema}.notes VALUES ('callback')"
    transaction.on_commit(lambda: query(sql), using="postgres")
