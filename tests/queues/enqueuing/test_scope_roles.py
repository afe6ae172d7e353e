"""Atomic jobs under a TENANT_SCOPE that sets a PostgreSQL role and search path."""

import uuid

import pytest
from django.db import ProgrammingError, transaction

from tests.management.manage import run
from tests.queues.enqueuing.roles import query, set_local_role, set_role
from tests.queues.enqueuing.roles.tasks import note
from vtrr_django import get_queue
from vtrr_django.signals import job_finished

pytestmark = [
    pytest.mark.service("postgres"),
    pytest.mark.django_db(transaction=True, databases=["default", "postgres"]),
]

QUEUES = {"default": {"DATABASE": "postgres", "PARTITION_LIMIT": 1}}


@pytest.fixture
def tenant():
    """A role that can only use its own schema. A deferred trigger records who commits."""
    name = f"tenant_{uuid.uuid4().hex[:8]}"
    for statement in (
        f"CREATE ROLE {name}",
        f"CREATE ROLE {name}_worker",
        f"GRANT ALL ON ALL TABLES IN SCHEMA public TO {name}_worker",
        f"CREATE SCHEMA {name}",
        f"CREATE TABLE {name}.notes (what text, who text DEFAULT current_user)",
        (
            f"CREATE FUNCTION {name}.check_note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
            "IF NEW.what = 'invalid' THEN RAISE 'The note is invalid.'; END IF; "
            "INSERT INTO notes VALUES ('trigger'); RETURN NULL; END $$"
        ),
        (
            f"CREATE CONSTRAINT TRIGGER checked AFTER INSERT ON {name}.notes INITIALLY DEFERRED "
            "FOR EACH ROW WHEN (NEW.what IN ('job', 'invalid')) "
            f"EXECUTE FUNCTION {name}.check_note()"
        ),
        f"GRANT USAGE ON SCHEMA {name} TO PUBLIC",
        f"GRANT INSERT ON {name}.notes TO PUBLIC",
    ):
        query(statement)
    yield name
    query(f"DROP SCHEMA {name} CASCADE")
    query(f"DROP OWNED BY {name}, {name}_worker")
    query(f"DROP ROLE {name}, {name}_worker")


def notes(tenant):
    return sorted(query(f"SELECT what, who FROM {tenant}.notes"))


@pytest.mark.extended
@pytest.mark.parametrize("scope", [set_role, set_local_role])
def test_only_the_queue_uses_the_workers_role(settings, tenant, scope, request, caplog):
    settings.VTRR = {"QUEUES": QUEUES, "TENANT_SCOPE": scope}
    queue, finished, [(user,)] = get_queue(), [], query("SELECT current_user")

    def receiver(status, **_):
        finished.append((status, *query("SELECT current_user")[0]))

    job_finished.connect(receiver)
    request.addfinalizer(lambda: job_finished.disconnect(receiver))
    ids = [note.enqueue(what, tenant, partition_key=tenant) for what in ("job", "invalid", "job")]
    queue.worker(poll_interval=0.005).run_burst()
    assert [queue.find(job_id).status for job_id in ids] == ["completed", "failed", "completed"]
    assert finished == [("completed", user), ("failed", user), ("completed", user)]
    after_commit = tenant if scope is set_role else user  # SET LOCAL ends with the transaction.
    expected = [("callback", after_commit), ("job", tenant), ("trigger", tenant)]
    assert notes(tenant) == sorted(expected * 2)
    assert "permission denied" not in caplog.text
    assert "does not exist" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("scope", ["set_role", "set_local_role"])
def test_the_workers_role_may_come_from_assume_role(settings, tenant, scope, tmp_path):
    settings.VTRR = vtrr = {
        "QUEUES": QUEUES,
        "TENANT_SCOPE": f"tests.queues.enqueuing.roles.{scope}",
    }
    ids = [note.enqueue("job", tenant, partition_key=tenant) for _ in range(2)]
    query(
        "ALTER TABLE vtrr_django_completedjob ADD COLUMN who text DEFAULT current_user",
    )
    try:
        env = {
            "DJANGO_SETTINGS_MODULE": "tests.queues.enqueuing.roles.settings",
            "VTRR_TEST_EXTRA_APP": "tests.queues.enqueuing.roles",
            "VTRR_TEST_ROLE": f"{tenant}_worker",
        }
        ended = run(tmp_path, "vtrr_worker", "--burst", vtrr=vtrr, env=env)
        completed = query("SELECT id, who FROM vtrr_django_completedjob")
    finally:
        query("ALTER TABLE vtrr_django_completedjob DROP COLUMN who")
    assert dict(completed) == dict.fromkeys(ids, f"{tenant}_worker"), ended.err
    assert notes(tenant).count(("trigger", tenant)) == 2


@pytest.mark.slow
def test_enqueuing_with_a_tenants_role_needs_the_documented_grants(settings, tenant, caplog):
    settings.VTRR = {"QUEUES": QUEUES}

    def enqueue():
        query(f"SET ROLE {tenant}")
        try:
            with transaction.atomic(using="postgres"):
                for number, options in enumerate([{}, {"msg_id": "once"}, {"delay": 60}]):
                    note.enqueue("job", tenant, partition_key=number + 1, **options)
                note.queue(partition_key="many", tasks=[{"args": ["job", tenant]}] * 2)
        finally:
            query("RESET ROLE")

    with pytest.raises(ProgrammingError, match="permission denied"):
        enqueue()
    query(f"GRANT SELECT, INSERT ON vtrr_django_job TO {tenant}")
    query(f"GRANT SELECT ON vtrr_django_completedjob, vtrr_django_failedjob TO {tenant}")
    query(
        f"GRANT SELECT, INSERT, UPDATE ON vtrr_django_partition, vtrr_django_queuestate TO {tenant}"
    )
    enqueue()
    assert (get_queue().stats()["ready"], caplog.text) == (4, "")
