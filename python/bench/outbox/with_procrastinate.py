"""Procrastinate, which is woken by `NOTIFY` and keeps finished jobs, as it does by default. It has no telemetry."""

import sys
from contextlib import AbstractContextManager, ExitStack

from procrastinate import App, PsycopgConnector, SyncPsycopgConnector
from psycopg import Connection

from .starts import record
from .system import CONCURRENCY, System, python


class Procrastinate(System):
    table = "procrastinate_jobs"

    def __init__(self, stack: ExitStack, url: str) -> None:
        super().__init__(stack, url)
        app = stack.enter_context(App(connector=SyncPsycopgConnector(conninfo=url)).open())
        app.schema_manager.apply_schema()
        self._task = app.task(name="noop")(noop)

    def submit(self, connection: Connection, queue: str, number: int) -> None:
        self._task.configure(queue=queue, connection=connection).defer(number=number)

    def worker(self) -> AbstractContextManager[None]:
        return python(__name__, self.url)


async def noop(number: int) -> None:
    record(number)


def work(url: str) -> None:
    app = App(connector=PsycopgConnector(conninfo=url, max_size=CONCURRENCY))
    app.task(name="noop")(noop)
    app.run_worker(concurrency=CONCURRENCY)


if __name__ == "__main__":
    work(sys.argv[1])
