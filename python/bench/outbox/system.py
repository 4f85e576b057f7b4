"""What the benchmark needs from a queue."""

import os
import sys
from abc import ABC, abstractmethod
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

import psycopg
from brokers import Process

#: The tasks that a worker runs at a time.
CONCURRENCY = 32


class System(ABC):
    """A queue on an empty database. `stack` ends what it starts."""

    #: The table that `submit` inserts into.
    table: str

    def __init__(self, stack: ExitStack, url: str) -> None:
        self.url = url
        self.connection = stack.enter_context(psycopg.connect(url, autocommit=True))
        for table in ("orders", "notes"):
            self.connection.execute(f"CREATE TABLE {table} (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, number int)")

    @abstractmethod
    def submit(self, connection: psycopg.Connection, queue: str, number: int) -> None:
        """Adds a task to the connection's transaction."""

    @abstractmethod
    def worker(self) -> AbstractContextManager[None]:
        """Runs one worker process for all queues."""


@contextmanager
def python(*arguments: str) -> Iterator[None]:
    """Runs a module, and prints the end of its output if the block fails."""
    path = os.pathsep.join(map(os.path.abspath, sys.path))
    with Process() as child:
        child.spawn([sys.executable, "-m", *arguments], {**os.environ, "PYTHONPATH": path})
        try:
            yield
        except Exception:
            print(child.output()[-3000:], file=sys.stderr)
            raise
