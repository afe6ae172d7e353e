"""Query a private PostgreSQL server, given its entry for DATABASES."""

from uuid import uuid4

import psycopg


def connect(database):
    login = {key.lower(): database[key] for key in ("HOST", "PORT", "USER")}
    return psycopg.connect(**login, dbname=database["NAME"], autocommit=True)


def query(database, sql):
    with connect(database) as connection:
        cursor = connection.execute(sql)
        return [row[0] for row in cursor] if cursor.description else None


def create_database(server):
    name = f"test_{uuid4().hex}"
    query(server.settings(), f"CREATE DATABASE {name}")
    return server.settings() | {"NAME": name}
