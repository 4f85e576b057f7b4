"""What an application with SQLAlchemy does before its first task: it migrates, and gives the relay a URL."""

import asyncio
import unittest
import uuid
from contextlib import closing

import psycopg
import support
from danube_tasks import SyncClient, outbox
from sqlalchemy import create_engine, make_url, orm, text
from sqlalchemy.ext.asyncio import create_async_engine


class Setup(unittest.TestCase):
    def test_the_schema_can_be_split_for_asyncpg(self) -> None:
        url = make_url(support.database())

        async def migrate() -> None:
            engine = create_async_engine(url.set(drivername="postgresql+asyncpg"))
            async with engine.begin() as connection:
                # As Alembic's `op.execute` does.
                for statement in outbox.SCHEMA.split(";")[:-1]:
                    await connection.execute(text(statement))
            await engine.dispose()

        asyncio.run(migrate())

        class Base(orm.DeclarativeBase):
            pass

        class Order(Base):
            __tablename__ = "orders"
            id: orm.Mapped[int] = orm.mapped_column(primary_key=True)

        engine = create_engine(url.set(drivername="postgresql+psycopg"))
        self.addCleanup(engine.dispose)
        with orm.Session(binds={Base: engine}) as session:
            outbox.submit(session.connection(bind_arguments={"mapper": Order}), "jobs")
            session.commit()
        with engine.connect() as connection:
            self.assertEqual(connection.scalar(text("SELECT count(*) FROM danube_outbox")), 1)

    def test_a_relay_takes_the_url_of_an_engine_with_its_password(self) -> None:
        url, role = support.outbox_database(), f"shop_{uuid.uuid4().hex}"
        with psycopg.connect(url) as connection:
            connection.execute(f"CREATE ROLE {role} LOGIN SUPERUSER PASSWORD 'a@b/c d+%'")
        given = make_url(url).set(drivername="postgresql+asyncpg", username=role, password="a@b/c d+%")
        with closing(outbox.Relay(given, SyncClient(support.broker().url))._store) as store:
            self.assertEqual(store.status().waiting, 0)

    def test_a_relay_says_which_argument_is_wrong(self) -> None:
        address = support.postgres().address
        url = f"postgresql://ann:secret@{address}/shop"
        for given, reason in (
            ("sqlite:///secret.db", "needs PostgreSQL"),
            (f"mysql+pymysql://ann:secret@{address}/shop", "needs PostgreSQL"),
            (f"jdbc:{url}", "starts with postgresql://"),
            (f"{url}?ssl=require", "sslmode"),
            (f"{url}?schema=public", "search_path"),
            (f"{url}?secret", "parameter"),
            (f"postgresql://ann:a/b?secret=c@{address}/shop", "percent-encode"),
        ):
            with self.subTest(given):
                with self.assertRaisesRegex(ValueError, reason) as raised:
                    outbox.Relay(given)
                self.assertNotIn("secret", str(raised.exception))
        self.assertRaisesRegex(TypeError, "SyncClient, not a str", outbox.Relay, url, support.broker().url)
