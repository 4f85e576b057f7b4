"""The servers that the tests share. Each starts when a test first asks for it, and ends with the run."""

import atexit
import functools
from contextlib import ExitStack

import psycopg
from brokers import Broker
from danube_tasks.outbox import SCHEMA
from postgres import PgBouncer, Postgres

_servers = ExitStack()
atexit.register(_servers.close)


@functools.cache
def postgres() -> Postgres:
    return _servers.enter_context(Postgres())


@functools.cache
def pgbouncer() -> PgBouncer:
    return _servers.enter_context(PgBouncer(postgres()))


@functools.cache
def broker() -> Broker:
    return _servers.enter_context(Broker())


def database(*, pooled: bool = False) -> str:
    """Returns the URL of a new, empty database, which leads through PgBouncer if `pooled`."""
    name = postgres().create_database()
    return (pgbouncer() if pooled else postgres()).url(name)


def outbox_database() -> str:
    """Returns the URL of a new database with an empty outbox."""
    url = database()
    with psycopg.connect(url) as connection:
        connection.execute(SCHEMA)
    return url
