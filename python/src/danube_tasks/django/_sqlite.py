"""The outbox relay's storage on SQLite. `Store` describes the methods.

This store takes SQLite's single write lock only when it has a row to change. While the lock is held, any application transaction
that tries to write after reading fails at once.
"""

import json
import sqlite3
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

from django.conf import settings
from django.utils import timezone

from .._errors import DanubeError
from ..outbox._connections import is_missing_table
from ..outbox._naming import NAMED_ROW_COST, NAMED_TASK
from ..outbox._store import KEPT_S, RETRY_S_MAX, RETRY_S_MIN, Batch, Ending, Refusal, Requeued, Row, Stamp, Status, Want
from ..outbox._table import WAITING
from ._call import TASK_ATTRIBUTE

_BATCH = "producer = ? AND topic = ? AND sequence BETWEEN ? AND ?"
_ROW = "producer = ? AND topic = ? AND sequence = ?"
_SIZE = "length(CAST(payload AS blob)) + length(CAST(attributes AS blob)) + coalesce(length(CAST(key AS blob)), 0)"
_CLAIMED_SIZE = f"{_SIZE} + {NAMED_ROW_COST} * (instr(attributes, '{NAMED_TASK}') > 0)"
_UNSTAMPED = (
    "producer = NULL, sequence = NULL, principal = NULL, claimed_until = NULL, taken_over = NULL, "
    "schema_id = NULL, schema_version = NULL"
)


def _time(after_s: float = 0, not_before: float = 0) -> str:
    """Returns a time in UTC, as text that sorts and that Django's field can read."""
    start = max(datetime.now(UTC), datetime.fromtimestamp(not_before, UTC))
    return f"{start + timedelta(seconds=after_s):%Y-%m-%d %H:%M:%S.%f}"


def _batch_values(stamp: Stamp, *preceding: object) -> list[tuple[object, ...]]:
    """Returns the parameters of a statement that ends with `_BATCH`, for each part of a batch."""
    return [(*preceding, part.producer, part.topic, part.first, part.last) for part in stamp.parts()]


def _marks(values: Sequence[object]) -> str:
    return ", ".join("?" * len(values))


class SqliteStore:
    """The outbox store on SQLite. `connect` returns a Django connection in autocommit mode.

    Statements go straight to the driver, since with `DEBUG` Django would log each poll.
    """

    allows_quick_polls = False

    def __init__(self, connect: Callable[[], Any]) -> None:
        self._connect = connect
        self._wrapper: Any = None

    def waiting_topics(self, start: str, limit: int) -> list[str]:
        # This loop costs one index lookup for each topic, however long the topic's backlog is.
        topics: list[str] = []
        while len(topics) < limit:
            condition, bound = ("topic > ?", topics[-1]) if topics else ("topic >= ?", start)
            found = self._query(f"SELECT topic FROM danube_outbox WHERE {WAITING} AND {condition} ORDER BY topic LIMIT 1", bound)
            if not found:
                break
            topics.append(found[0][0])
        return topics

    def claim(self, producer: str, principal: str, wants: Sequence[Want], size: int, claim_s: float) -> list[Batch]:
        if not wants:
            return []
        batches = []
        with self._writing() as database:
            until = _time(claim_s)
            for want in wants:
                query = f"SELECT id, {_CLAIMED_SIZE} FROM danube_outbox WHERE {WAITING} AND topic = ? ORDER BY id LIMIT ?"
                ids: list[int] = []
                claimed_size = 0
                for row_id, row_size in self._query(query, want.topic, want.rows):
                    if ids and claimed_size + row_size > size:
                        break
                    ids.append(row_id)
                    claimed_size += row_size
                stamp = want.stamp(producer, len(ids))
                database.executemany(
                    "UPDATE danube_outbox SET producer = ?, sequence = ?, principal = ?, claimed_until = ?, taken_over = 0 "
                    "WHERE id = ?",
                    [
                        (stamp.producer_of(number), number, principal, until, row_id)
                        for number, row_id in enumerate(ids, want.first)
                    ],
                )
                if ids:
                    batches.append(Batch(stamp, principal, claimed_size))
        return batches

    def expired(self, producers: Sequence[str], limit: int) -> list[Batch]:
        found = self._query(
            f"SELECT producer, topic, min(sequence), max(sequence), min(principal), sum({_SIZE}) FROM danube_outbox "
            f"WHERE producer IS NOT NULL AND (claimed_until < ? OR producer IN ({_marks(producers)})) "
            "GROUP BY producer, topic ORDER BY min(id) LIMIT ?",
            *(_time(), *producers, limit),
        )
        return [Batch(Stamp(*stamp), principal, size) for *stamp, principal, size in found]

    def take_over(self, stamps: Sequence[Stamp], producers: Sequence[str], claim_s: float) -> list[Stamp]:
        is_free = f"(claimed_until < ? OR producer IN ({_marks(producers)}))"
        change = f"SET claimed_until = ?, taken_over = 1 WHERE {is_free} AND"
        return self._update_batches(stamps, change, _time(claim_s), _time(), *producers)

    def renew(self, stamps: Sequence[Stamp], claim_s: float) -> list[Stamp]:
        return self._update_batches(stamps, "SET claimed_until = ? WHERE", _time(claim_s))

    def read(self, stamps: Sequence[Stamp], row_size_max: int) -> list[list[Row]]:
        fits = f"{_SIZE} <= {int(row_size_max)}"
        query = (
            f"SELECT sequence, ticket, iif({fits}, key, NULL), iif({fits}, attributes, ''), "
            f"iif({fits}, CAST(payload AS blob), x''), {_SIZE}, schema_subject, schema_id, schema_version "
            f"FROM danube_outbox WHERE {_BATCH} ORDER BY sequence"
        )
        return [
            [Row(sequence, _ticket(ticket), *others) for sequence, ticket, *others in self._query_batch(query, stamp)]
            for stamp in stamps
        ]

    def pin_schema(self, stamp: Stamp, sequences: Sequence[int], schema_id: int, version: int) -> None:
        is_chosen = "sequence IN (SELECT value FROM json_each(?))"
        change = f"SET schema_id = ?, schema_version = ? WHERE {is_chosen} AND schema_id IS NULL AND"
        self._update_batches([stamp], change, schema_id, version, json.dumps(list(sequences)))

    def finish(self, endings: Sequence[Ending]) -> list[Stamp]:
        if not endings:
            return []
        left = []
        with self._writing() as database:
            for ending in endings:
                taken = f"SELECT 1 FROM danube_outbox WHERE {_BATCH} AND taken_over LIMIT 1"
                if ending.needs_first_claim and self._query_batch(taken, ending.stamp):
                    left.append(ending.stamp)
                else:
                    retries = self._retry_times(ending)
                    _end(database, ending)
                    database.executemany("UPDATE danube_outbox SET claimed_until = ? WHERE id = ?", retries)
        return left

    def overdue(self, limit: int) -> dict[int, str]:
        return dict(self._query("SELECT id, coalesce(task, '') FROM danube_outbox WHERE kept_until < ? LIMIT ?", _time(), limit))

    def purge(self, kept_s: Mapping[int, float]) -> None:
        if not kept_s:
            return
        deleted = [(row_id,) for row_id, seconds in kept_s.items() if not seconds]
        kept = [(_time(seconds), row_id) for row_id, seconds in kept_s.items() if seconds]
        with self._writing() as database:
            database.executemany("DELETE FROM danube_outbox WHERE id = ?", deleted)
            database.executemany("UPDATE danube_outbox SET kept_until = ? WHERE id = ?", kept)

    def requeue(self, after_id: int, limit: int) -> Requeued:
        query = (
            "SELECT id, coalesce(claimed_until < ?, 1) FROM danube_outbox WHERE error IS NOT NULL AND id > ? ORDER BY id LIMIT ?"
        )
        refused = self._query(query, _time(), after_id, limit)
        if due := [(row_id,) for row_id, is_due in refused if is_due]:
            statement = "UPDATE danube_outbox SET error = NULL, claimed_until = NULL WHERE id = ? AND error IS NOT NULL"
            with self._writing() as database:
                database.executemany(statement, due)
        return Requeued(len(due), refused[-1][0] if len(refused) == limit else 0)

    def status(self) -> Status:
        ((waiting, claimed, oldest),) = self._query(
            "SELECT count(*) - count(producer) - count(error), count(producer), min(created_at) FROM danube_outbox "
            "WHERE task IS NULL"
        )
        # With `max`, SQLite takes `error` from the row that has the maximum.
        found = self._query("SELECT topic, count(*), error, max(id) FROM danube_outbox WHERE error IS NOT NULL GROUP BY topic")
        refusals = [Refusal(topic, rows, error) for topic, rows, error, _ in found]
        return Status(waiting, claimed, sum(refusal.rows for refusal in refusals), self._age_s(oldest), refusals)

    def retry(self, topics: Sequence[str] = (), tickets: Sequence[str] = ()) -> int:
        statement = "UPDATE danube_outbox SET error = NULL, claimed_until = NULL, created_at = ? WHERE error IS NOT NULL"
        statement += f" AND topic IN ({_marks(topics)})" if topics else ""
        statement += f" AND ticket IN ({_marks(tickets)})" if tickets else ""
        with self._writing() as database:
            now = self._wrapper.ops.adapt_datetimefield_value(timezone.now())
            return database.execute(statement, (now, *topics, *(UUID(ticket).hex for ticket in tickets))).rowcount

    def interrupt(self) -> None:
        """Does nothing: a call that is blocked on a SQLite lock ends by itself at the connection's timeout."""

    def close(self) -> None:
        wrapper, self._wrapper = self._wrapper, None
        if wrapper:
            # The driver's connection is closed directly, because Django's `close` keeps an in-memory database open.
            wrapper.connection.close()

    def _retry_times(self, ending: Ending) -> list[tuple[str, int]]:
        """Returns when each refused row of a batch is tried again, with the row's id."""
        if not ending.refused:
            return []
        rows = self._query_batch(f"SELECT id, sequence, CAST(created_at AS text) FROM danube_outbox WHERE {_BATCH}", ending.stamp)
        return [
            (_time(self._backoff_s(created_at)), row_id) for row_id, sequence, created_at in rows if sequence in ending.refused
        ]

    def _backoff_s(self, created_at: str) -> float:
        try:
            return min(max(self._age_s(created_at) or 0, RETRY_S_MIN), RETRY_S_MAX)
        except ValueError:
            # SQLite does not enforce the type of a column.
            return RETRY_S_MAX

    def _age_s(self, created_at: str | None) -> float | None:
        """Returns the age of a timestamp that Django has stored in the connection's time zone, or else in local time."""
        if created_at is None:
            return None
        created = datetime.fromisoformat(created_at).replace(tzinfo=self._wrapper.timezone if settings.USE_TZ else None)
        return max(0.0, (timezone.now() - created).total_seconds())

    def _update_batches(self, stamps: Sequence[Stamp], change: str, *values: object) -> list[Stamp]:
        """Updates each batch's rows, and returns the changed batches.

        The SQL fragment `change` must end with `WHERE` or `AND`.
        """
        if not stamps:
            return []
        with self._writing() as database:
            statement = f"UPDATE danube_outbox {change} {_BATCH}"
            return [stamp for stamp in stamps if database.executemany(statement, _batch_values(stamp, *values)).rowcount]

    def _query_batch(self, sql: str, stamp: Stamp) -> list[Any]:
        return [row for values in _batch_values(stamp) for row in self._query(sql, *values)]

    def _query(self, sql: str, *values: object) -> list[Any]:
        with self._connected() as database:
            return database.execute(sql, values).fetchall()

    @contextmanager
    def _writing(self) -> Iterator[sqlite3.Connection]:
        with self._connected() as database:
            database.execute("BEGIN IMMEDIATE")
            yield database
            database.execute("COMMIT")

    @contextmanager
    def _connected(self) -> Iterator[sqlite3.Connection]:
        """Yields the connection, opening it if necessary. After an error it closes the connection, which rolls back."""
        self._wrapper = self._wrapper or self._connect()
        try:
            yield self._wrapper.connection
        except BaseException as error:
            with suppress(sqlite3.Error):
                self.close()
            if is_missing_table(error):
                raise DanubeError("there is no table danube_outbox; create it with `manage.py migrate`") from None
            raise


def _ticket(stored: object) -> str:
    """Returns a row's UUID in the form that PostgreSQL prints. SQLite does not enforce the column's type."""
    try:
        return str(UUID(str(stored)))
    except ValueError:
        return str(stored)


def _end(database: sqlite3.Connection, ending: Ending) -> None:
    def row(number: int) -> tuple[str, str, int]:
        return ending.stamp.producer_of(number), ending.stamp.topic, number

    database.executemany(f"DELETE FROM danube_outbox WHERE {_ROW} AND NOT track", map(row, ending.stored))
    is_call = f"json_type(attributes, '$.\"{TASK_ATTRIBUTE}\"') IS NOT NULL"
    database.executemany(
        f"UPDATE danube_outbox SET task = ?, kept_until = ?, payload = iif({is_call}, payload, x'') WHERE {_ROW}",
        [(stored.task, _time(KEPT_S, stored.due_s), *row(number)) for number, stored in ending.stored.items()],
    )
    refusals = [(error, *row(number)) for number, error in ending.refused.items()]
    database.executemany(f"UPDATE danube_outbox SET error = ? WHERE {_ROW}", refusals)
    database.executemany(f"UPDATE danube_outbox SET {_UNSTAMPED} WHERE {_BATCH}", _batch_values(ending.stamp))
