"""Runs the application's statements on its own connection, whichever library made it.

A library is recognised by the names of its classes, and imported only once the application has passed one of its objects.
No adapter commits or rolls back, or uses a cursor of the caller, which may have unread rows.
"""

import uuid
from collections.abc import Callable, Sequence
from functools import lru_cache
from importlib import import_module
from typing import Any, Protocol

from . import _wake
from ._row import NewRow, insertion, lookup

Found = Sequence[Any] | None
"""The columns `task` and `error` of an outbox row, or None if there is no such row."""


class Adapter(Protocol):
    def insert(self, row: NewRow) -> None: ...

    def find(self, ticket: str) -> Found: ...


class AsyncAdapter(Protocol):
    async def insert(self, row: NewRow) -> None: ...

    async def find(self, ticket: str) -> Found: ...


def _wake_relays(is_in_transaction: Callable[[], object]) -> None:
    """Notifies this process's relays of an insert on a connection that has no commit hook."""
    if not _wake.listeners:
        return
    if is_in_transaction():
        _wake.inserted()
    else:
        _wake.committed()


def _tuples(_cursor: object) -> type[tuple[Any, ...]]:
    """A row factory of psycopg."""
    return tuple


@lru_cache(maxsize=64)
def _is_raw(cursor_class: type) -> bool:
    """Returns whether a cursor of psycopg takes `$1` instead of `%s`."""
    return not _names_of(cursor_class).isdisjoint(("psycopg.RawCursor", "psycopg.AsyncRawCursor"))


class _Psycopg:
    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def insert(self, row: NewRow) -> None:
        self._connection.execute(*insertion(row, _is_raw(self._connection.cursor_factory)))
        _wake_relays(lambda: self._connection.info.transaction_status)

    def find(self, ticket: str) -> Found:
        with self._connection.cursor(row_factory=_tuples) as cursor:
            found: Found = cursor.execute(*lookup(ticket, _is_raw(self._connection.cursor_factory))).fetchone()
        return found


class _AsyncPsycopg:
    def __init__(self, connection: Any) -> None:
        self._connection = connection

    async def insert(self, row: NewRow) -> None:
        await self._connection.execute(*insertion(row, _is_raw(self._connection.cursor_factory)))
        _wake_relays(lambda: self._connection.info.transaction_status)

    async def find(self, ticket: str) -> Found:
        async with self._connection.cursor(row_factory=_tuples) as cursor:
            await cursor.execute(*lookup(ticket, _is_raw(self._connection.cursor_factory)))
            found: Found = await cursor.fetchone()
        return found


class _Psycopg2:
    def __init__(self, connection: Any) -> None:
        self._connection = connection

    def insert(self, row: NewRow) -> None:
        with self._connection.cursor() as cursor:
            cursor.execute(*insertion(row))
        _wake_relays(self._connection.get_transaction_status)

    def find(self, ticket: str) -> Found:
        with self._connection.cursor(cursor_factory=import_module("psycopg2.extensions").cursor) as cursor:
            cursor.execute(*lookup(ticket))
            found: Found = cursor.fetchone()
        return found


class _Asyncpg:
    def __init__(self, connection: Any) -> None:
        self._connection = connection

    async def insert(self, row: NewRow) -> None:
        text, values = insertion(row, is_numbered=True)
        await self._connection.execute(text, *values)
        _wake_relays(self._connection.is_in_transaction)

    async def find(self, ticket: str) -> Found:
        text, values = lookup(ticket, is_numbered=True)
        found: Found = await self._connection.fetchrow(text, *values)
        return found


class _SqlAlchemy:
    def __init__(self, connection: Any) -> None:
        if connection.dialect.name != "postgresql":
            raise TypeError(f"the outbox needs PostgreSQL, and this SQLAlchemy connection uses {connection.dialect.name}")
        self._connection = connection
        self._is_numbered = connection.dialect.paramstyle == "numeric_dollar"

    def insert(self, row: NewRow) -> None:
        self._connection.exec_driver_sql(*insertion(row, self._is_numbered))
        if _wake.listeners:
            self._report()

    def _report(self) -> None:
        # Notify the relays at the insert. A SQLAlchemy connection's `commit` event is of no use, because it fires before the
        # commit.
        _wake.inserted()

    def find(self, ticket: str) -> Found:
        found: Found = self._connection.exec_driver_sql(*lookup(ticket, self._is_numbered)).first()
        return found


class _Session(_SqlAlchemy):
    def __init__(self, session: Any) -> None:
        super().__init__(session.connection())
        self._session = session

    def _report(self) -> None:
        event = import_module("sqlalchemy.event")
        if not self._session.info.get("danube_wakes_relays"):
            self._session.info["danube_wakes_relays"] = True
            event.listen(self._session, "after_commit", lambda _: _wake.committed())


class _AsyncSqlAlchemy:
    def __init__(self, connection_or_session: Any) -> None:
        self._run_sync = connection_or_session.run_sync

    async def insert(self, row: NewRow) -> None:
        await self._run_sync(lambda inner: adapter_of(inner).insert(row))

    async def find(self, ticket: str) -> Found:
        found: Found = await self._run_sync(lambda inner: adapter_of(inner).find(ticket))
        return found


class _Django:
    """The adapter for a Django connection. On SQLite, it writes values in the forms in which Django's fields store them."""

    def __init__(self, connection: Any) -> None:
        vendor = connection.vendor
        if vendor not in ("postgresql", "sqlite"):
            raise TypeError(f"the outbox needs PostgreSQL or SQLite, and this Django connection uses {vendor}")
        self._connection = connection
        self._is_sqlite = vendor == "sqlite"

    def insert(self, row: NewRow) -> None:
        with self._connection.cursor() as cursor:
            # The connection is taken from the cursor once, since each use of the proxy `django.db.connection` would look it up
            # again.
            database = cursor.db
            if self._is_sqlite:
                now = database.ops.adapt_datetimefield_value(import_module("django.utils.timezone").now())
                cursor.execute(
                    "INSERT INTO danube_outbox (ticket, topic, attributes, payload, schema_subject, track, created_at) "
                    "VALUES (%s, %s, %s, %s, %s, %s, %s)",
                    (*row._replace(ticket=uuid.UUID(row.ticket).hex), now),
                )
            else:
                cursor.execute(*insertion(row))
        if not _wake.listeners:
            return
        if database.in_atomic_block or database.get_autocommit():
            database.on_commit(_wake.committed)
        else:
            _wake.inserted()

    def find(self, ticket: str) -> Found:
        with self._connection.cursor() as cursor:
            cursor.execute(*lookup(uuid.UUID(ticket).hex if self._is_sqlite else ticket))
            found: Found = cursor.fetchone()
        return found


_BLOCKING: dict[str, Callable[[Any], Adapter]] = {
    "psycopg.Connection": _Psycopg,
    "psycopg.Cursor": lambda cursor: _Psycopg(cursor.connection),
    "psycopg2.connection": _Psycopg2,
    "psycopg2.cursor": lambda cursor: _Psycopg2(cursor.connection),
    "sqlalchemy.Connection": _SqlAlchemy,
    "sqlalchemy.Session": _Session,
    "sqlalchemy.scoped_session": lambda scoped: _Session(scoped()),
    "django.BaseDatabaseWrapper": _Django,
    "django.ConnectionProxy": _Django,
    "django.CursorWrapper": lambda cursor: _Django(cursor.db),
}
_ASYNC: dict[str, Callable[[Any], AsyncAdapter]] = {
    "psycopg.AsyncConnection": _AsyncPsycopg,
    "psycopg.AsyncCursor": lambda cursor: _AsyncPsycopg(cursor.connection),
    "asyncpg.Connection": _Asyncpg,
    "asyncpg.PoolConnectionProxy": _Asyncpg,
    "sqlalchemy.AsyncConnection": _AsyncSqlAlchemy,
    "sqlalchemy.AsyncSession": _AsyncSqlAlchemy,
    "sqlalchemy.async_scoped_session": lambda scoped: _AsyncSqlAlchemy(scoped()),
}
# The pools and engines that may be passed in place of a connection, each with the call that the error message suggests.
_SOURCES = {
    "psycopg_pool.BasePool": "pool.connection()",
    "psycopg2.AbstractConnectionPool": "pool.getconn()",
    "asyncpg.Pool": "pool.acquire()",
    "sqlalchemy.Engine": "engine.begin()",
    "sqlalchemy.AsyncEngine": "engine.begin()",
    "sqlalchemy.Pool": "engine.begin()",
    "sqlalchemy.sessionmaker": "Session.begin()",
    "sqlalchemy.async_sessionmaker": "Session.begin()",
    "django.ConnectionHandler": "connections[alias]",
}


def _names_of(kind: type) -> frozenset[str]:
    return frozenset(f"{base.__module__.partition('.')[0]}.{base.__name__}" for base in kind.__mro__)


@lru_cache(maxsize=64)
def _known_name(kind: type) -> str:
    return min(_names_of(kind) & {*_BLOCKING, *_ASYNC, *_SOURCES}, default="")


def adapter_of(connection: Any) -> Adapter:
    # Unlike `type`, `__class__` sees through the proxies of instrumentation.
    name = _known_name(connection.__class__)
    if name not in _BLOCKING:
        raise _unusable(connection, name)
    return _BLOCKING[name](connection)


def async_adapter_of(connection: Any) -> AsyncAdapter:
    name = _known_name(connection.__class__)
    if name not in _ASYNC:
        raise _unusable(connection, name)
    return _ASYNC[name](connection)


def _unusable(connection: object, name: str) -> TypeError:
    # The error names only the object's type, because its `repr` could contain a password.
    given = type(connection).__name__
    if name in _SOURCES:
        return TypeError(f"this {given} is not part of your transaction; pass what `{_SOURCES[name]}` has given you")
    if name in _ASYNC:
        return TypeError(f"this {given} is asynchronous; use `await outbox.asubmit` or `await outbox.atask_id`")
    if name in _BLOCKING:
        where = ", in `sync_to_async`" if name.startswith("django.") else ""
        return TypeError(f"this {given} blocks; use `outbox.submit` or `outbox.task_id`{where}")
    return TypeError(f"the first argument is a connection of psycopg, psycopg2, asyncpg, SQLAlchemy or Django, not a {given}")


def is_missing_table(error: BaseException) -> bool:
    """Returns whether the error of a driver, or the one that it wraps, says that the outbox does not exist."""
    cause = error.__cause__ or error
    code = getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None)
    return (code == "42P01" and "danube_outbox" in str(cause)) or str(cause) == "no such table: danube_outbox"
