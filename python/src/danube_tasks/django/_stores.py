"""Gives the relay the outbox of one of Django's databases."""

from collections.abc import Sequence
from functools import partial
from typing import Any

from django.db import connections

from ..outbox._postgres import PostgresStore
from ..outbox._store import Store
from ._sqlite import SqliteStore

_CONNECT_TIMEOUT_S = 10


def store_of(database: str) -> Store:
    if connections[database].vendor == "sqlite":
        return SqliteStore(partial(_connect, database))
    return PostgresStore(lambda: _PostgresConnection(_wrapper_of(database)))


def _connect(database: str) -> Any:
    wrapper = _wrapper_of(database)
    wrapper.ensure_connection()
    return wrapper


def _wrapper_of(database: str) -> Any:
    """Returns an unopened connection with the database's settings, which neither requests nor tasks use or close."""
    wrapper = connections.create_connection(database)
    options = dict(wrapper.settings_dict["OPTIONS"])
    if wrapper.vendor == "postgresql":
        # The relay bypasses Django's connection pool, because it would keep one of the pool's connections for ever.
        options.pop("pool", None)
        options.setdefault("connect_timeout", _CONNECT_TIMEOUT_S)
        if "prepare_threshold" in options:
            options["prepare_threshold"] = None
    wrapper.settings_dict = {**wrapper.settings_dict, "OPTIONS": options, "AUTOCOMMIT": True}
    wrapper.inc_thread_sharing()
    return wrapper


class _PostgresConnection:
    """The relay's connection. It uses the driver's cursor, because with `DEBUG` Django would log and keep every poll."""

    def __init__(self, wrapper: Any) -> None:
        self._wrapper = wrapper
        self._connection = wrapper.get_new_connection(wrapper.get_connection_params())
        # Django's statements that set a connection up can hang too, so they run in `execute`, which the store can interrupt.
        wrapper.get_new_connection = lambda _: self._connection
        self._descriptor: int = self._connection.fileno()

    def execute(self, sql: str, parameters: Sequence[object] | None = None) -> list[tuple[object, ...]]:
        if self._wrapper.connection is None:
            self._wrapper.ensure_connection()
        with self._connection.cursor() as cursor:
            cursor.execute(sql, parameters)
            # psycopg2 keeps only the last result, and its `nextset` raises.
            while self._wrapper.Database.__name__ == "psycopg" and cursor.nextset():
                pass
            return cursor.fetchall() if cursor.description else []

    def fileno(self) -> int:
        return self._descriptor

    def close(self) -> None:
        self._connection.close()
