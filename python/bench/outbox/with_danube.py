"""The outbox, with the default settings of the relay, the broker and the queues."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

from brokers import Broker
from danube_tasks import Context, SyncClient, outbox, worker
from psycopg import Connection

from .starts import record
from .system import CONCURRENCY, System, python


@worker("/default/*", concurrency=CONCURRENCY)
async def noop(ctx: Context[int]) -> None:
    record(ctx.data)


class Danube(System):
    table = "danube_outbox"

    def __init__(self, stack: ExitStack, url: str) -> None:
        super().__init__(stack, url)
        self.broker = stack.enter_context(Broker())
        self.connection.execute(outbox.SCHEMA)

    def submit(self, connection: Connection, queue: str, number: int) -> None:
        outbox.submit(connection, queue, number)

    def worker(self) -> AbstractContextManager[None]:
        return python("danube_tasks", "worker", __name__, "--url", self.broker.url, "--log-level", "warning")

    def relay(self) -> AbstractContextManager[None]:
        return python("danube_tasks", "outbox", "relay", "--quick-poll", "--database", self.url, "--url", self.broker.url)

    @contextmanager
    def relay_in_process(self) -> Iterator[None]:
        with SyncClient(self.broker.url) as client, outbox.Relay(self.url, client):
            yield
