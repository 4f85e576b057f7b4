"""The relay's store in PostgreSQL. It keeps no state in the session, so it works through transaction pooling.

A queue's statistics are usually stale: a table that was analyzed while empty may have a million rows. No statement therefore
leaves the planner a join to order. A lateral lookup finds and locks rows, and a second statement changes them by id.
"""

import json
import socket
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from operator import itemgetter
from typing import Any

from .._errors import DanubeError
from .._transport.fork import private_files
from ._naming import NAMED_ROW_COST, NAMED_TASK
from ._store import KEPT_S, RETRY_S_MAX, RETRY_S_MIN, Batch, Connection, Ending, Refusal, Requeued, Row, Stamp, Status, Want
from ._table import WAITING

# The timeouts keep a frozen relay from holding locks, and a locked row from freezing a relay.
_SETTINGS = """
SET LOCAL enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL enable_sort = off; SET LOCAL jit = off;
SET LOCAL lock_timeout = '5s'; SET LOCAL idle_in_transaction_session_timeout = '10s'"""
_BEGIN = f"BEGIN ISOLATION LEVEL READ COMMITTED; {_SETTINGS}"
# Begins a transaction with a synchronous commit. If a crash undid the assignment of sequence numbers, the broker would store the
# rows twice.
_BEGIN_DURABLE = f"""{_BEGIN};
SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'"""
_SIZE = "(octet_length(payload)::bigint + octet_length(attributes::text) + coalesce(octet_length(key), 0))"
_UNTIL = "clock_timestamp() + make_interval(secs => %s::float8)"
# The age is computed in seconds, because an application may have written an infinite `created_at`.
_AGE_S = "extract(epoch FROM now())::float8 - extract(epoch FROM created_at)::float8"
_RETRY_AT = f"now() + make_interval(secs => least(greatest({_AGE_S}, {RETRY_S_MIN}), {RETRY_S_MAX}))"
_BY_ID = "id = ANY (%s::bigint[])"
_UNDEFINED_TABLE = "42P01"
# The most topics whose refused rows `status` describes.
_REFUSALS_SHOWN = 20
# The longest topic name that is claimed, in bytes. No broker accepts a longer one, and it may not fit the index of claimed rows.
_STAMPED_TOPIC_LEN = 2_000

_WAITING_TOPICS = f"""
WITH RECURSIVE found (topic) AS (
    (SELECT topic FROM danube_outbox WHERE {WAITING} AND topic >= %s ORDER BY topic LIMIT 1)
    UNION ALL
    SELECT (SELECT topic FROM danube_outbox WHERE {WAITING} AND topic > found.topic ORDER BY topic LIMIT 1)
    FROM found WHERE found.topic IS NOT NULL
) SELECT topic FROM found WHERE topic IS NOT NULL LIMIT %s"""

# The topic is compared as a range. With `topic = want.topic`, the primary key would have the right order too, and the planner
# might scan it.
_LOCK_WAITING = f"""
SELECT want.n, found.* FROM jsonb_to_recordset(%s::jsonb) AS want (n int, topic text, rows int), LATERAL (
    SELECT id, {_SIZE} + {NAMED_ROW_COST} * (attributes ? '{NAMED_TASK}')::int
    FROM danube_outbox WHERE {WAITING} AND topic >= want.topic AND topic <= want.topic
    ORDER BY topic, id LIMIT want.rows FOR UPDATE SKIP LOCKED
) AS found"""

_STAMP = f"""
UPDATE danube_outbox SET
    producer = %s::jsonb ->> id::text, sequence = (%s::jsonb ->> id::text)::bigint, principal = %s, claimed_until = {_UNTIL}
WHERE {_BY_ID}"""

# Sizes are computed only for the batches that are returned.
_EXPIRED = f"""
SELECT producer, topic, first, last, principal, (
    SELECT coalesce(sum({_SIZE}), 0) FROM danube_outbox
    WHERE producer = batch.producer AND topic = batch.topic AND sequence BETWEEN first AND last
) FROM (
    SELECT producer, topic, min(sequence) AS first, max(sequence) AS last, coalesce(min(principal), '') AS principal
    FROM danube_outbox WHERE producer IS NOT NULL AND sequence IS NOT NULL GROUP BY producer, topic
    HAVING max(claimed_until) <= clock_timestamp() OR %s::jsonb ? producer ORDER BY min(id) LIMIT %s
) AS batch"""

_OF_STAMPS = """
SELECT stamp.n, found.* FROM jsonb_to_recordset(%s::jsonb) AS stamp (n int, producer text, topic text, first bigint, last bigint),
LATERAL (
    SELECT {columns} FROM danube_outbox
    WHERE producer = stamp.producer AND topic = stamp.topic AND sequence BETWEEN stamp.first AND stamp.last
    ORDER BY sequence {lock}
) AS found"""

# Releases claimed rows and writes their outcomes. Django's rows keep their payloads, since `get_result` returns a task's
# arguments.
_UNSTAMP = f"""
UPDATE danube_outbox SET
    producer = NULL, sequence = NULL, principal = NULL, taken_over = NULL,
    schema_id = NULL, schema_version = NULL,
    (task, error, claimed_until, kept_until, payload) = (
        SELECT ending ->> 'task', ending ->> 'error', CASE WHEN ending ->> 'error' IS NOT NULL THEN {_RETRY_AT} END,
            CASE WHEN ending ? 'task' THEN greatest(now(), to_timestamp((ending ->> 'due')::float8)) + interval '{KEPT_S} s' END,
            CASE WHEN ending ? 'task' AND NOT attributes ? 'django-task' THEN '' ELSE payload END
        FROM (SELECT %s::jsonb -> id::text AS ending) AS given
    )
WHERE {_BY_ID}"""

_OVERDUE = "SELECT id, coalesce(task, '') FROM danube_outbox WHERE kept_until <= now() ORDER BY kept_until LIMIT %s"

# Locked rows are skipped, so that relays cannot deadlock. They stay as they are until the next round.
_UNLOCKED = f"id = ANY (ARRAY (SELECT id FROM danube_outbox WHERE {_BY_ID} FOR UPDATE SKIP LOCKED))"

_KEEP = f"UPDATE danube_outbox SET kept_until = now() + make_interval(secs => (%s::jsonb ->> id::text)::float8) WHERE {_UNLOCKED}"

_NEXT_REFUSED = """
SELECT id, coalesce(claimed_until <= now(), true) FROM danube_outbox WHERE error IS NOT NULL AND id > %s ORDER BY id LIMIT %s"""

_REQUEUE = f"UPDATE danube_outbox SET error = NULL, claimed_until = NULL WHERE {_UNLOCKED} AND error IS NOT NULL"

_STATUS = f"""
SELECT waiting.rows, claimed.rows, refused.rows,
    extract(epoch FROM clock_timestamp()) - extract(epoch FROM least(waiting.oldest, claimed.oldest, refused.oldest))
FROM (SELECT count(*) AS rows, min(created_at) AS oldest FROM danube_outbox WHERE {WAITING}) AS waiting,
    (SELECT count(*) AS rows, min(created_at) AS oldest FROM danube_outbox WHERE producer IS NOT NULL) AS claimed,
    (SELECT count(*) AS rows, min(created_at) AS oldest FROM danube_outbox WHERE error IS NOT NULL) AS refused"""

_REFUSALS = f"""
SELECT topic, rows, (SELECT error FROM danube_outbox WHERE id = latest) FROM (
    SELECT topic, count(*) AS rows, max(id) AS latest FROM danube_outbox WHERE error IS NOT NULL
    GROUP BY topic ORDER BY count(*) DESC, topic LIMIT {_REFUSALS_SHOWN}
) AS refused"""

_RETRY = """
WITH given AS (SELECT %s::jsonb AS topics, %s::jsonb AS tickets), retried AS (
    UPDATE danube_outbox SET error = NULL, claimed_until = NULL, created_at = statement_timestamp() FROM given
    WHERE error IS NOT NULL AND (topics = '[]' OR topics ? topic) AND (tickets = '[]' OR tickets ? ticket::text) RETURNING 1
) SELECT count(*) FROM retried"""


class PostgresStore:
    """Implements `Store`. It calls `connect` at first, and after each failure."""

    allows_quick_polls = True

    def __init__(self, connect: Callable[[], Connection]) -> None:
        self._connect = connect
        self._connection: Connection | None = None
        # A duplicate of the connection's socket, which stays valid for `interrupt` after the driver has closed its own.
        self._socket: socket.socket | None = None
        self._socket_lock = threading.Lock()

    def waiting_topics(self, start: str, limit: int) -> list[str]:
        return [topic for (topic,) in self._select(_WAITING_TOPICS, start, limit)]

    def claim(self, producer: str, principal: str, wants: Sequence[Want], size: int, claim_s: float) -> list[Batch]:
        asked = [{"n": n, "topic": want.topic, "rows": want.rows} for n, want in enumerate(wants)]
        batches = []
        producers: dict[int, str] = {}
        sequences: dict[int, int] = {}
        with self._transaction(_BEGIN_DURABLE):
            for n, rows in _grouped(self._execute(_LOCK_WAITING, _json(asked))).items():
                want, count, total = wants[n], 0, 0
                if len(want.topic.encode()) > _STAMPED_TOPIC_LEN:
                    ids = _array(row_id for row_id, _ in rows)
                    refuse = f"UPDATE danube_outbox SET error = %s, claimed_until = {_RETRY_AT} WHERE {_BY_ID}"
                    self._execute(refuse, "the topic's name is too long", ids)
                    continue
                for _, row_size in rows:
                    if count and total + row_size > size:
                        break
                    count += 1
                    total += row_size
                stamp = want.stamp(producer, count)
                for sequence, (row_id, _) in enumerate(rows[:count], want.first):
                    producers[row_id] = stamp.producer_of(sequence)
                    sequences[row_id] = sequence
                batches.append(Batch(stamp, principal, total))
            if sequences:
                self._execute(_STAMP, _json(producers), _json(sequences), principal, claim_s, _array(sequences))
        return batches

    def expired(self, producers: Sequence[str], limit: int) -> list[Batch]:
        found = self._select(_EXPIRED, json.dumps(list(producers)), limit)
        return [Batch(Stamp(*stamp), principal, int(size)) for *stamp, principal, size in found]

    def take_over(self, stamps: Sequence[Stamp], producers: Sequence[str], claim_s: float) -> list[Stamp]:
        with self._transaction(_BEGIN_DURABLE):
            found = self._rows_of(stamps, "id, claimed_until <= clock_timestamp()")
            taken = [n for n, rows in found.items() if stamps[n].producer in producers or all(ended for _, ended in rows)]
            ids = _array(row[0] for n in taken for row in found[n])
            self._execute(f"UPDATE danube_outbox SET taken_over = true, claimed_until = {_UNTIL} WHERE {_BY_ID}", claim_s, ids)
        return [stamps[n] for n in taken]

    def renew(self, stamps: Sequence[Stamp], claim_s: float) -> list[Stamp]:
        with self._transaction():
            found = self._rows_of(stamps, "id")
            ids = _array(row[0] for rows in found.values() for row in rows)
            self._execute(f"UPDATE danube_outbox SET claimed_until = {_UNTIL} WHERE {_BY_ID}", claim_s, ids)
        return [stamps[n] for n in found]

    def read(self, stamps: Sequence[Stamp], row_size_max: int) -> list[list[Row]]:
        fitting = (f"CASE WHEN {_SIZE} <= {row_size_max:d} THEN {name} END" for name in ("key", "attributes::text", "payload"))
        columns = f"sequence, ticket::text, {', '.join(fitting)}, {_SIZE}, left(schema_subject, 1024), schema_id, schema_version"
        found = _grouped(self._select(_OF_STAMPS.format(columns=columns, lock="OFFSET 0"), _stamps_json(stamps)))
        return [
            [
                Row(sequence, ticket, key, attributes or "", bytes(payload or b""), *rest)
                for sequence, ticket, key, attributes, payload, *rest in found.get(n, ())
            ]
            for n in range(len(stamps))
        ]

    def pin_schema(self, stamp: Stamp, sequences: Sequence[int], schema_id: int, version: int) -> None:
        with self._transaction(_BEGIN_DURABLE):
            rows = self._rows_of([stamp], "id, sequence, schema_id").get(0, ())
            chosen = set(sequences)
            ids = _array(row_id for row_id, sequence, pinned in rows if sequence in chosen and pinned is None)
            self._execute(f"UPDATE danube_outbox SET schema_id = %s, schema_version = %s WHERE {_BY_ID}", schema_id, version, ids)

    def finish(self, endings: Sequence[Ending]) -> list[Stamp]:
        left, deleted = [], []
        changes: dict[int, dict[str, object]] = {}
        with self._transaction():
            for n, rows in self._rows_of([ending.stamp for ending in endings], "id, sequence, track, taken_over").items():
                ending = endings[n]
                if ending.needs_first_claim and any(row[-1] for row in rows):
                    left.append(ending.stamp)
                    continue
                for row_id, sequence, is_tracked, _ in rows:
                    if (stored := ending.stored.get(sequence)) is None:
                        changes[row_id] = {"error": _ascii(ending.refused.get(sequence))}
                    elif is_tracked:
                        changes[row_id] = {"task": stored.task, "due": stored.due_s}
                    else:
                        deleted.append(row_id)
            if deleted:
                self._execute(f"DELETE FROM danube_outbox WHERE {_BY_ID}", _array(deleted))
            if changes:
                self._execute(_UNSTAMP, _json(changes), _array(changes))
        return left

    def overdue(self, limit: int) -> dict[int, str]:
        return dict(self._select(_OVERDUE, limit))

    def purge(self, kept_s: Mapping[int, float]) -> None:
        kept = {row_id: seconds for row_id, seconds in kept_s.items() if seconds}
        with self._transaction():
            self._execute(f"DELETE FROM danube_outbox WHERE {_UNLOCKED}", _array(kept_s.keys() - kept.keys()))
            if kept:
                self._execute(_KEEP, _json(kept), _array(kept))

    def requeue(self, after_id: int, limit: int) -> Requeued:
        refused = self._select(_NEXT_REFUSED, after_id, limit)
        if due := [row_id for row_id, is_due in refused if is_due]:
            with self._transaction():
                self._execute(_REQUEUE, _array(due))
        return Requeued(len(due), refused[-1][0] if len(refused) == limit else 0)

    def status(self) -> Status:
        with self._transaction():
            [(waiting, claimed, refused, oldest_s)] = self._execute(_STATUS)
            refusals = [Refusal(*row) for row in self._execute(_REFUSALS)]
        return Status(waiting, claimed, refused, None if oldest_s is None else max(0.0, float(oldest_s)), refusals)

    def retry(self, topics: Sequence[str] = (), tickets: Sequence[str] = ()) -> int:
        """Queues refused rows again, and returns their number. An empty filter selects all."""
        with self._transaction():
            [(count,)] = self._execute(_RETRY, _json(list(topics)), json.dumps(list(tickets)))
        return int(count)

    def interrupt(self) -> None:
        with self._socket_lock, suppress(OSError):
            if self._socket:
                self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        if connection := self._connection:
            self._connection = None
            private_files.discard(connection)
            with suppress(Exception):
                connection.close()
        with self._socket_lock:
            if self._socket:
                private_files.discard(self._socket)
                self._socket.close()
                self._socket = None

    def _rows_of(self, stamps: Sequence[Stamp], columns: str) -> dict[int, list[Any]]:
        """Locks the rows of batches, and returns them by their batch's index in `stamps`."""
        return _grouped(self._execute(_OF_STAMPS.format(columns=columns, lock="FOR UPDATE"), _stamps_json(stamps)))

    def _select(self, sql: str, *values: str | int) -> list[Any]:
        """Runs a query with `_SETTINGS` in one round trip. Statements sent together share a transaction, but no parameters."""
        query = sql % tuple(map(_literal, values))
        return self._execute(f"SET TRANSACTION ISOLATION LEVEL READ COMMITTED; {_SETTINGS}; {query}")

    @contextmanager
    def _transaction(self, begin: str = _BEGIN) -> Iterator[None]:
        try:
            self._execute(begin)
            yield
            self._execute("COMMIT")
        except BaseException:
            self.close()
            raise

    def _execute(self, sql: str, *parameters: object) -> list[Any]:
        try:
            return (self._connection or self._open()).execute(sql, parameters or None)
        except Exception as error:
            self.close()
            if _is_missing_table(error):
                remedy = "create it with the SQL that `danube-tasks outbox schema` prints, or with Django's `manage.py migrate`"
                raise DanubeError(f"there is no table danube_outbox in the search path; {remedy}") from None
            raise

    def _open(self) -> Connection:
        connection = self._connection = self._connect()
        with self._socket_lock:
            self._socket = socket.socket(fileno=socket.dup(connection.fileno()), family=socket.AF_INET, type=socket.SOCK_STREAM)
        private_files.update((connection, self._socket))
        return connection


def _is_missing_table(error: BaseException) -> bool:
    # psycopg and psycopg2 name the code differently, and Django wraps their errors.
    codes = [getattr(cause, name, None) for cause in (error, error.__cause__) for name in ("sqlstate", "pgcode")]
    return _UNDEFINED_TABLE in codes


def _grouped(rows: Iterable[Any]) -> dict[int, list[Any]]:
    groups = defaultdict(list)
    for row in rows:
        groups[row[0]].append(row[1:])
    return groups


def _stamps_json(stamps: Sequence[Stamp]) -> str:
    """Returns the batches as the JSON parameter of `_OF_STAMPS`.

    They are sorted, so that all relays lock rows in one order and cannot deadlock.
    """
    parts = [
        {"n": n, "producer": part.producer, "topic": part.topic, "first": part.first, "last": part.last}
        for n, stamp in enumerate(stamps)
        for part in stamp.parts()
    ]
    return _json(sorted(parts, key=itemgetter("producer", "topic")))


def _literal(value: str | int) -> str:
    """Returns an SQL literal. Text is written in hexadecimal, so that no character needs quoting."""
    if isinstance(value, int):
        return f"{value:d}"
    return f"convert_from(decode('{value.encode().hex()}', 'hex'), 'UTF8')"


def _json(value: object) -> str:
    """Returns JSON without Unicode escapes for non-ASCII characters, which a database with the encoding SQL_ASCII refuses."""
    return json.dumps(value, ensure_ascii=False)


def _ascii(error: str | None) -> str | None:
    """Escapes an error to ASCII, because it may quote a payload with characters that the database's encoding lacks."""
    return error and error.encode("ascii", "backslashreplace").decode()


def _array(ids: Iterable[int]) -> str:
    return "{" + ",".join(map(str, ids)) + "}"
