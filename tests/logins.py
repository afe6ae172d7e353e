"""Database users that a test can restrict without affecting other tests."""

from contextlib import contextmanager
from uuid import uuid4

from django.db import connections

PASSWORD = "only-for-tests"


class Login:
    def __init__(self, alias):
        self._connection, self.name = connections[alias], f"vtrr_{uuid4().hex[:20]}"
        self.settings = {"USER": self.name, "PASSWORD": PASSWORD}

    def execute(self, **statements):
        """Run the statements for this kind of database. {0} stands for the user's name."""
        with self._connection.cursor() as cursor:
            for sql in statements[self._connection.vendor].format(self.name).split(";"):
                cursor.execute(sql)

    def refuse_new_connections(self):
        """Answer as a full server does. The user must already have a connection."""
        self.execute(
            postgresql="ALTER ROLE {0} CONNECTION LIMIT 0",
            mysql="ALTER USER {0} WITH MAX_USER_CONNECTIONS 1",
        )

    def accept_new_connections(self):
        self.execute(
            postgresql="ALTER ROLE {0} CONNECTION LIMIT -1",
            mysql="ALTER USER {0} WITH MAX_USER_CONNECTIONS 100",
        )


@contextmanager
def new_login(alias):
    """On PostgreSQL, it switches to a role that cannot see the login's sessions."""
    login = Login(alias)
    login.execute(
        postgresql="CREATE ROLE {0}_owner IN ROLE pg_read_all_data, pg_write_all_data;"
        f"CREATE ROLE {{0}} LOGIN PASSWORD '{PASSWORD}' IN ROLE {{0}}_owner;"
        "ALTER ROLE {0} SET role = {0}_owner",
        mysql=f"CREATE USER {{0}} IDENTIFIED BY '{PASSWORD}' WITH MAX_USER_CONNECTIONS 100;"
        "GRANT ALL ON * TO {0}",
    )
    try:
        yield login
    finally:
        login.execute(postgresql="DROP ROLE {0}, {0}_owner", mysql="DROP USER {0}")
