"""The relay's work depends on its batches, and not on the size of the table or on its statistics."""

import json
from collections.abc import Iterator, Sequence
from typing import Any

from danube_tasks.outbox._postgres import PostgresStore
from danube_tasks.outbox._store import Ending, Stored, Want
from relay_case import RelayCase

ROWS = 20_000


def nodes_of(plan: dict[str, Any]) -> Iterator[dict[str, Any]]:
    yield plan
    for child in plan.get("Plans", ()):
        yield from nodes_of(child)


class Explaining:
    """A connection on which PostgreSQL reports the plan of each statement that it has run."""

    def __init__(self, connection: Any) -> None:
        self.plans: list[dict[str, Any]] = []
        self.fileno, self.close, self._connection = connection.fileno, connection.close, connection
        connection.execute("LOAD 'auto_explain'")
        for setting in ("min_duration = 0", "analyze = on", "timing = off", "format = json", "level = notice"):
            connection.execute(f"SET auto_explain.log_{setting}")
        connection.add_notice_handler(lambda notice: self.plans.append(json.loads(notice.message_primary.partition("\n")[2])))

    def execute(self, sql: str, parameters: Sequence[object] | None = None) -> list[Any]:
        cursor = self._connection.execute(sql, parameters)
        while cursor.nextset():
            pass
        return cursor.fetchall() if cursor.description else []


class Plans(RelayCase):
    def check_visited_rows(self, connection: Explaining, statistics: str) -> None:
        for plan in connection.plans:
            for node in nodes_of(plan["Plan"]):
                visited = (node["Actual Rows"] + node.get("Rows Removed by Filter", 0)) * node["Actual Loops"]
                self.assertLess(visited, 200, f"with {statistics} statistics: {plan}")

    def test_a_poll_does_not_sort_a_backlog_that_follows_a_drained_one(self) -> None:
        self.sql("ALTER TABLE danube_outbox SET (autovacuum_enabled = false)")
        backlog = "INSERT INTO danube_outbox (topic) SELECT '/a/' || mod(n, 1000) FROM generate_series(1, %s) AS n"
        # The columns keep the statistics of the first backlog, while the table counts as empty.
        self.sql(backlog, 3_000)
        self.sql("ANALYZE danube_outbox; DELETE FROM danube_outbox")
        self.sql("VACUUM ANALYZE danube_outbox")
        self.sql(backlog, ROWS)
        connection = Explaining(self.connect(autocommit=True))
        store = PostgresStore(lambda: connection)
        self.addCleanup(store.close)
        self.assertEqual(store.waiting_topics("/a/'%\\", 3), ["/a/0", "/a/1", "/a/10"])
        self.assertEqual(len(connection.plans), 1)
        self.check_visited_rows(connection, "stale")

    def test_no_statement_scans_the_backlog_or_the_tracked_rows(self) -> None:
        self.sql("ALTER TABLE danube_outbox SET (autovacuum_enabled = false)")
        # The statistics of a drained queue: it has pages, and no rows.
        self.sql("INSERT INTO danube_outbox (topic) SELECT '/a/big' FROM generate_series(1, 1000); DELETE FROM danube_outbox")
        self.sql("VACUUM ANALYZE danube_outbox")
        relayed = f"SELECT '/a/big', true, 'task', now() + interval '1 day' FROM generate_series(1, {ROWS})"
        self.sql(f"INSERT INTO danube_outbox (topic, track, task, kept_until) {relayed}")
        self.sql(f"INSERT INTO danube_outbox (topic, track) SELECT '/a/big', n % 2 = 0 FROM generate_series(1, {ROWS}) AS n")
        self.insert(range(2), "/a/small")
        for statistics in ("stale", "fresh"):
            connection = Explaining(self.connect(autocommit=True))
            store = PostgresStore(lambda connection=connection: connection)
            self.addCleanup(store.close)
            topics = store.waiting_topics("", 10)
            wants = [Want(topic, 1, rows) for topic, rows in zip(topics, (100, 1), strict=True)]
            stamps = [batch.stamp for batch in store.claim(statistics, "", wants, 1 << 20, 0)]
            self.assertEqual(store.take_over([batch.stamp for batch in store.expired([], 10)], [], 1), stamps)
            store.renew(stamps, 1)
            store.pin_schema(stamps[0], range(1, 101), 1, 1)
            store.read(stamps, 1 << 20)
            store.finish([Ending(stamp, dict.fromkeys(range(1, 101), Stored("task"))) for stamp in stamps])
            store.purge({**store.overdue(10), 1_001: 0, 1_002: 60})
            store.requeue(0, 10)
            self.assertGreater(len(connection.plans), 10)
            self.check_visited_rows(connection, statistics)
            self.sql("ANALYZE danube_outbox")
