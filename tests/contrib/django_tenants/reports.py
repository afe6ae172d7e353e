import json

from django.db import connection

from vtrr_django import current_job


def report(label):
    """Print the schema to which a job's queries go, and the tenant that the job is charged to."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT current_schema()")
        found = [label, cursor.fetchone()[0], getattr(current_job(), "partition_key", None)]
    print(f"REPORT {json.dumps(found)}", flush=True)  # noqa: T201


def read_reports(text):
    lines = (line.partition("REPORT ")[2] for line in text.splitlines())
    return {label: (schema, key) for label, schema, key in map(json.loads, filter(None, lines))}
