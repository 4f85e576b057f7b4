"""`submit` and `task_id` on each kind of connection."""

import asyncio
import inspect
import unittest
import uuid
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass
from typing import Any

import asyncpg
import psycopg
import psycopg2
import psycopg2.extras
import psycopg2.pool
import support
from danube_tasks import DanubeError, Refused, ResultExpired, outbox
from danube_tasks.outbox import _wake
from psycopg.rows import dict_row
from sqlalchemy import create_engine, orm
from sqlalchemy.ext import asyncio as sa_async
from support import outbox_database

PAYLOAD = b"\0\xff%s$1'"


@dataclass
class Opened:
    """What an application passes, and what ends its transaction."""

    given: Any
    owner: Any
    is_async: bool = False
    reports_commit: bool = False

    async def submit(self, *arguments: Any, **options: Any) -> str:
        return await settled((outbox.asubmit if self.is_async else outbox.submit)(self.given, *arguments, **options))

    async def task_id(self, ticket: Any) -> str | None:
        return await settled((outbox.atask_id if self.is_async else outbox.task_id)(self.given, ticket))


async def settled(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


class AsyncpgTransactions:
    """Keeps a transaction open, as the other drivers do."""

    def __init__(self, connection: Any) -> None:
        self.commit = lambda: connection.execute("COMMIT; BEGIN")
        self.rollback = lambda: connection.execute("ROLLBACK; BEGIN")


def with_driver(url: str, driver: str) -> str:
    return url.replace("postgresql://", f"postgresql+{driver}://")


async def connections(url: str) -> AsyncIterator[tuple[str, Opened]]:
    for factory in (psycopg.Cursor, psycopg.ClientCursor, psycopg.RawCursor):
        with psycopg.connect(url, row_factory=dict_row, cursor_factory=factory) as connection:
            yield f"psycopg with {factory.__name__}", Opened(connection, connection)
    with psycopg.connect(url) as connection:
        yield "psycopg cursor", Opened(connection.cursor(), connection)
    async with await psycopg.AsyncConnection.connect(url, row_factory=dict_row) as connection:
        yield "async psycopg", Opened(connection, connection, is_async=True)
        yield "async psycopg cursor", Opened(connection.cursor(), connection, is_async=True)
    with closing(psycopg2.connect(url, cursor_factory=psycopg2.extras.RealDictCursor)) as connection:
        yield "psycopg2", Opened(connection, connection)
        yield "psycopg2 cursor", Opened(connection.cursor(), connection)
    async with asyncpg.create_pool(url, min_size=1, max_size=1) as pool, pool.acquire() as connection:
        await connection.execute("BEGIN")
        yield "asyncpg", Opened(connection, AsyncpgTransactions(connection), is_async=True)
        await connection.execute("ROLLBACK")
    for driver in ("psycopg", "psycopg2"):
        engine = create_engine(with_driver(url, driver))
        with engine.connect() as connection:
            yield f"Connection on {driver}", Opened(connection, connection)
        with orm.Session(engine) as session:
            yield f"Session on {driver}", Opened(session, session, reports_commit=True)
        with closing(orm.scoped_session(orm.sessionmaker(engine))) as scoped:
            yield f"scoped_session on {driver}", Opened(scoped, scoped, reports_commit=True)
        engine.dispose()
    for driver in ("psycopg", "asyncpg"):
        async with async_engine(url, driver) as engine:
            async with engine.connect() as connection:
                yield f"AsyncConnection on {driver}", Opened(connection, connection, is_async=True)
            async with sa_async.AsyncSession(engine) as session:
                yield f"AsyncSession on {driver}", Opened(session, session, is_async=True, reports_commit=True)
            scoped = sa_async.async_scoped_session(sa_async.async_sessionmaker(engine), asyncio.current_task)
            yield f"async_scoped_session on {driver}", Opened(scoped, scoped, is_async=True, reports_commit=True)
            await scoped.remove()


@asynccontextmanager
async def async_engine(url: str, driver: str) -> AsyncIterator[sa_async.AsyncEngine]:
    engine = sa_async.create_async_engine(with_driver(url, driver))
    try:
        yield engine
    finally:
        await engine.dispose()


class Connections(unittest.TestCase):
    def on_each(self, url: str, check: Callable[[Opened], Any]) -> None:
        async def run() -> None:
            async for name, opened in connections(url):
                with self.subTest(name):
                    await check(opened)
                await settled(opened.owner.rollback())

        asyncio.run(asyncio.wait_for(run(), 300))

    def listen(self) -> list[bool]:
        heard: list[bool] = []
        listener = lambda is_committed: heard.append(is_committed)  # noqa: E731
        _wake.listeners.add(listener)
        self.addCleanup(_wake.listeners.discard, listener)
        return heard

    def test_a_task_shares_the_fate_of_its_transaction(self) -> None:
        url = outbox_database()
        other = self.enterContext(psycopg.connect(url, autocommit=True))
        heard = self.listen()

        def rows() -> list[tuple[Any, ...]]:
            columns = "ticket::text, topic, key, attributes, payload, schema_subject, track"
            return other.execute(f"SELECT {columns} FROM danube_outbox ORDER BY id").fetchall()

        async def check(opened: Opened) -> None:
            other.execute("DELETE FROM danube_outbox")
            await opened.submit("rolled-back")
            await settled(opened.owner.rollback())

            heard.clear()
            tracked = await opened.submit("jobs", PAYLOAD, key="é'%s\\", schema="s", track=True)
            with self.assertRaisesRegex(Refused, "NUL"):
                await opened.submit("jobs", key="\0")
            with self.assertRaisesRegex(Refused, "not a ticket"):
                await opened.task_id("jobs@1")
            plain = await opened.submit("a/b", "\0")
            self.assertIsNone(await opened.task_id(tracked))
            self.assertEqual((rows(), heard), ([], [] if opened.reports_commit else [False, False]))
            await settled(opened.owner.commit())
            self.assertEqual(heard, [True] if opened.reports_commit else [False, False])
            attributes = {"content-type": "application/octet-stream", "x-danube-fairness-key": "é'%s\\"}
            expected = [
                (tracked, "/default/jobs", None, attributes, PAYLOAD, "s", True),
                (plain, "/a/b", None, {"content-type": "application/json"}, b'"\\u0000"', None, False),
            ]
            self.assertEqual(rows(), expected)

            other.execute("UPDATE danube_outbox SET error = 'denied'")
            with self.assertRaisesRegex(Refused, "denied"):
                await opened.task_id(tracked)
            other.execute("UPDATE danube_outbox SET error = NULL, task = '/default/jobs@7'")
            self.assertEqual(await opened.task_id(uuid.UUID(tracked)), "/default/jobs@7")
            with self.assertRaises(ResultExpired):
                await opened.task_id(uuid.uuid4())

        self.on_each(url, check)

    def test_a_missing_table_is_explained(self) -> None:
        async def check(opened: Opened) -> None:
            for call in (lambda: opened.submit("jobs"), lambda: opened.task_id(uuid.uuid4())):
                with self.assertRaisesRegex(DanubeError, "danube-tasks outbox schema"):
                    await call()
                await settled(opened.owner.rollback())

        self.on_each(support.database(), check)

    def test_one_connection(self) -> None:
        heard = self.listen()
        with psycopg.connect(outbox_database(), autocommit=True) as connection:
            with self.subTest("outside a transaction the row is committed at once, and the caller's cursor keeps its rows"):
                cursor = connection.execute("SELECT 17")
                outbox.submit(cursor, "jobs")
                self.assertEqual((cursor.fetchall(), heard), ([(17,)], [True]))
            with self.subTest("other errors of the driver are passed on"):
                connection.execute("SET default_transaction_read_only = on")
                self.assertRaises(psycopg.errors.ReadOnlySqlTransaction, outbox.submit, connection, "jobs")

    def test_what_is_no_fitting_connection_is_explained(self) -> None:
        url = support.postgres().url("postgres")
        engine = create_engine(with_driver(url, "psycopg"))
        secret = url.replace("postgres@", "postgres:secret@")

        async def run() -> None:
            async with async_engine(url, "asyncpg") as asynchronous:
                blocking_cases = [
                    (engine, r"engine\.begin\(\)"),
                    (orm.sessionmaker(engine), r"Session\.begin\(\)"),
                    (psycopg2.pool.SimpleConnectionPool(0, 1, url), r"pool\.getconn\(\)"),
                    (sa_async.AsyncSession(asynchronous), "await outbox.asubmit"),
                    (self.enterContext(create_engine("sqlite://").connect()), "needs PostgreSQL"),
                    (secret, "not a str$"),
                    (None, "not a NoneType$"),
                ]
                for given, text in blocking_cases:
                    self.assertRaisesRegex(TypeError, text, outbox.submit, given, "jobs")
                async_cases = [
                    (asynchronous, r"engine\.begin\(\)"),
                    (asyncpg.create_pool(url), r"pool\.acquire\(\)"),
                    (orm.Session(engine), "blocks; use `outbox.submit`"),
                ]
                for given, text in async_cases:
                    with self.assertRaisesRegex(TypeError, text):
                        await outbox.asubmit(given, "jobs")

        asyncio.run(run())
