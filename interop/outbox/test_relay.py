"""The relay, with a real database and a real broker."""

import asyncio
import json
import random
import threading
import time
from collections.abc import Callable
from contextlib import closing
from typing import Any
from unittest import mock

import support
from brokers import TIMEOUT_S, Broker, wait_until
from danube_tasks import Client, ResultExpired, SyncClient, named, outbox, worker
from danube_tasks.outbox import _loop, _plan, _store, _store_thread, _tracking
from danube_tasks.outbox._principal import principal_of
from danube_tasks.outbox._progress import Failure, Progress
from danube_tasks.outbox._psycopg import store_at
from danube_tasks.outbox._store import Ending, Want
from relay_case import LONG, RelayCase, Watched


def lose_connection() -> None:
    raise ConnectionError("the connection was lost")


class Case(RelayCase):
    def stall(self, hooks: dict[str, Callable[[], object]], name: str) -> tuple[threading.Event, threading.Event]:
        """Makes a relay stall at a call of its store. Returns the event that it has, and the one that lets it continue."""
        reached, resume = threading.Event(), threading.Event()
        hooks[name] = lambda: (reached.set(), resume.wait(TIMEOUT_S))
        return reached, resume

    def stalled_relay(self, name: str, **options: Any) -> None:
        """Starts a relay that stalls before it calls `name`, for the rest of the test."""
        store = Watched(self.store())
        reached, resume = self.stall(store.before, name)
        self.relay(store, **options)
        self.addCleanup(resume.set)
        self.assertTrue(reached.wait(TIMEOUT_S))


class Names(Case):
    def test_a_name_starts_one_task_and_outlives_its_ticket(self) -> None:
        with self.connect(autocommit=True) as connection, SyncClient(self.broker.url) as client:
            tickets = [outbox.submit(connection, self.topic, value, task_name="order-42", track=True) for value in (1, 2)]
            self.assertIsNone(outbox.task_id(connection, tickets[0]))
            for member in ("order-42", {"name": 42}, {"name": ""}, {"name": "a", "restart": "no"}):
                self.insert([3], attributes=json.dumps({"x-danube-named-task": member}))
            self.relay()
            self.drained()
            self.assertEqual((self.values(), len(self.errors())), ([1], 4))
            (task,) = {outbox.task_id(connection, ticket) for ticket in tickets}
            self.sql("DELETE FROM danube_outbox")
            self.assertRaises(ResultExpired, outbox.task_id, connection, tickets[0])
            self.assertEqual(client.get(named(self.topic, "order-42")).id, task)

    def test_a_takeover_stores_no_row_twice_among_many_named_ones(self) -> None:
        with self.connect() as connection:
            for value in range(150):
                outbox.submit(connection, self.topic, value, task_name=str(value) if value % 2 else None)
        self.stalled_relay("finish")
        self.expire_claims()
        self.relay()
        self.drained()
        self.assertEqual(self.values(), list(range(150)))


class Rows(Case):
    def test_committed_rows_are_published_in_order_with_their_tickets_and_no_others(self) -> None:
        with self.connect() as connection:
            outbox.submit(connection, self.topic, "rolled back")
            connection.rollback()
            ticket = outbox.submit(connection, self.topic, "first", key="ann")
        self.insert(range(2_100))
        self.insert(["last"], key="own")
        self.relay(poll=LONG)
        self.drained()
        messages = self.broker.messages(self.topic)
        self.assertEqual([json.loads(message.payload) for message in messages], ["first", *range(2_100), "last"])
        self.assertEqual((messages[0].key, messages[0].attributes["outbox-id"], messages[-1].key), ("ann", ticket, "own"))
        self.assertEqual(self.count(), 0)

    def test_a_transaction_that_commits_late_is_not_skipped(self) -> None:
        self.relay()
        with self.connect() as late:
            outbox.submit(late, self.topic, "late")
            self.insert(["early"])
            self.drained()
            self.assertEqual(self.values(), ["early"])
        self.drained()
        self.assertEqual(self.values(), ["early", "late"])

    def test_a_recreated_table_reuses_ids_and_loses_nothing(self) -> None:
        for value in ("old", "new"):
            self.sql(f"DROP TABLE danube_outbox; {outbox.SCHEMA}")
            self.insert([value])
            relay = self.relay()
            self.drained()
            relay.stop()
        self.assertEqual(self.values(), ["old", "new"])

    def test_a_restored_row_is_published_again_with_the_same_ticket(self) -> None:
        self.insert([1])
        [(ticket,)] = self.sql("SELECT ticket::text FROM danube_outbox")
        self.relay()
        self.drained()
        self.insert([1], id=1, ticket=ticket)
        self.drained()
        self.assertEqual([message.attributes["outbox-id"] for message in self.broker.messages(self.topic)], [ticket, ticket])

    def test_a_tracked_row_stays_for_a_day_after_its_task_has_ended(self) -> None:
        topics = [self.topic, self.topic, self.topic, f"{self.topic}-deleted", f"{self.topic}-shared"]
        with self.connect(autocommit=True) as connection:
            delays = [None, None, "7 d", None, None]
            tickets = [
                outbox.submit(connection, topic, 1, track=True, delay=delay) for topic, delay in zip(topics, delays, strict=True)
            ]
            relay = self.relay()
            self.drained()
            relay.stop()
            self.assertEqual(
                [outbox.task_id(connection, ticket) for ticket in tickets[:2]], [f"{self.topic}@0", f"{self.topic}@1"]
            )
        kept = "SELECT round(extract(epoch FROM kept_until - now()) / 86400) FROM danube_outbox WHERE payload = '' ORDER BY id"
        self.assertEqual(self.sql(kept), [(1,), (1,), (8,), (1,), (1,)])
        with SyncClient(self.broker.url) as client, client.working(worker(self.topic, concurrency=1)(lambda ctx: "done")):
            client.result(f"{self.topic}@0", timeout=TIMEOUT_S)
        self.broker.ctl("topics", "delete", topics[3], "--yes")
        for subscription in "a", "b":
            self.broker.ctl("topics", "create-subscription", topics[4], "-s", subscription, "--start", "earliest")

        def purged() -> list[str]:
            self.sql("UPDATE danube_outbox SET kept_until = now()")
            relay = self.relay()
            wait_until(lambda: not self.count("kept_until < now() + interval '23 hours'"))
            relay.stop()
            return [ticket for ticket in tickets if not self.count(f"ticket = '{ticket}'")]

        self.assertLessEqual(set(purged()), {tickets[3]})
        # Two days later, the tasks that have run are forgotten, and those that wait are not.
        with mock.patch.object(_tracking, "time", mock.Mock(time=lambda: time.time() + 2 * 86_400)):
            self.assertEqual(set(purged()) - {tickets[1]}, {tickets[0], tickets[3]})

    def test_a_refused_row_is_tried_again_after_a_backoff(self) -> None:
        self.enterContext(mock.patch.object(_loop, "_REQUEUE_S", 0.02))
        namespace = f"{self.topic.rpartition('/')[2]}-late"
        self.insert([1], f"/{namespace}/jobs", created_at="2001-01-01")
        self.relay()
        self.drained()
        backoff = "SELECT ceil(extract(epoch FROM claimed_until - now()) / 600) FROM danube_outbox WHERE error IS NOT NULL"
        self.assertEqual(self.sql(backoff), [(1,)])
        self.broker.ctl("namespaces", "create", namespace)
        self.sql("UPDATE danube_outbox SET claimed_until = now()")
        wait_until(lambda: not self.count())
        self.assertEqual(self.values(f"/{namespace}/jobs"), [1])

    def test_each_bad_row_keeps_its_reason_and_blocks_no_other(self) -> None:
        volatile = f"{self.topic}-volatile"
        self.broker.ctl("topics", "create", volatile, "--intent", "realtime")
        bad: list[tuple[dict[str, Any], str]] = [
            ({"topic": "short"}, "write '/default/short'"),
            ({"topic": ""}, "not a full name"),
            ({"topic": "/default/no spaces\n"}, "topic"),
            ({"topic": "/nowhere/jobs"}, "nowhere"),
            ({"topic": volatile}, "stores no messages"),
            ({"attributes": "[]"}, "not a JSON object"),
            ({"attributes": "null"}, "not a JSON object"),
            ({"attributes": '{"n": 1}'}, "'n' is not a string"),
            ({"attributes": json.dumps({"n" * 20_000: ""})}, "attribute"),
            ({"key": "k" * 20_000}, "key"),
            ({"schema_subject": "unknown"}, "cannot use the schema subject 'unknown'"),
            ({"attributes": '{"x-danube-schema-version": 1}'}, 'not an object such as {"pinned": 1}'),
            ({"attributes": '{"x-danube-schema-version": {"pinned": 1}}'}, "name the subject with `schema`"),
            ({"schema_id": -1}, "`schema_id` was -1"),
            ({"schema_id": 0}, "cannot fetch schema 0"),
            ({"schema_id": 1 << 62}, "cannot fetch schema"),
            ({"schema_id": 1, "schema_version": -1}, "`schema_version` was -1"),
            ({"schema_id": 1, "schema_version": 1 << 32}, "`schema_version` was 4294967296"),
            ({"producer": "own", "sequence": -1, "claimed_until": "2001-01-01"}, "`sequence` was -1"),
        ]
        for number, (columns, _) in enumerate(bad):
            self.insert([number])
            self.insert(["bad"], **columns)
        self.sql("INSERT INTO danube_outbox (topic, payload) VALUES (%s, repeat('x', 20000000)::bytea)", self.topic)
        self.insert(["last"])
        self.relay()
        self.drained()
        self.assertEqual(self.values(), [*range(len(bad)), "last"])
        for error, expected in zip(self.errors(), [*(reason for _, reason in bad), "20000002 bytes"], strict=True):
            self.assertIn(expected, error)
        self.logged("refused rows")

    def test_a_topic_that_only_just_fits_the_table_blocks_no_other(self) -> None:
        # PostgreSQL cannot compress it.
        self.insert(["bad"], "/" + random.Random(0).randbytes(1_335).hex())
        self.insert([1])
        self.relay()
        self.drained()
        self.assertEqual((self.values(), self.errors()), ([1], ["the topic's name is too long"]))

    def test_a_batch_is_bounded_in_bytes(self) -> None:
        self.insert(["x" * 300_000] * 3 + ["x" * 1_000_000, 1])
        store, first, counts = self.store(), 1, []
        while batches := store.claim("bounded", "", [Want(self.topic, first, 1_000)], 700_000, LONG):
            counts.append(batches[0].stamp.last - first + 1)
            first += counts[-1]
        self.assertEqual(counts, [2, 1, 1, 1])

    def test_many_topics_share_transactions(self) -> None:
        # These names are refused without a call, so the test creates no topics.
        self.sql("INSERT INTO danube_outbox (topic) SELECT 'short' || n FROM generate_series(1, 1000) AS n")
        store = Watched(self.store())
        self.relay(store, poll=LONG)
        self.drained()
        self.assertEqual((store.calls.count("claim"), len(self.errors())), (10, 1_000))

    def test_a_backlog_does_not_delay_another_topic(self) -> None:
        self.insert(range(1_500))
        self.insert([0], f"{self.topic}-other")
        self.stalled_relay("read")
        self.assertEqual(self.count("producer IS NOT NULL AND topic LIKE '%other'"), 1)


class Waking(Case):
    def test_a_submit_wakes_a_relay_in_its_process(self) -> None:
        store = Watched(self.store())
        self.relay(store, poll=LONG)
        wait_until(lambda: "waiting_topics" in store.calls)
        with self.connect(autocommit=True) as connection:
            outbox.submit(connection, self.topic, 1)
            self.drained()
            with connection.transaction():
                polls = store.calls.count("waiting_topics")
                outbox.submit(connection, self.topic, 2)
                wait_until(lambda: store.calls.count("waiting_topics") > polls)
            self.drained()
        self.assertEqual(self.values(), [1, 2])

    def test_a_busy_relay_finds_the_rows_of_other_processes_before_its_next_idle_poll(self) -> None:
        self.enterContext(mock.patch.multiple(_plan, _BUSY_S=LONG, _BUSY_SPEEDUP=100 * LONG))
        self.insert([1])
        self.relay(poll=LONG, quick_poll=True)
        self.drained()
        self.insert([2])
        self.drained()
        self.assertEqual(self.values(), [1, 2])

    def test_a_given_interval_is_kept_after_a_row(self) -> None:
        self.enterContext(mock.patch.multiple(_plan, _BUSY_S=LONG, _BUSY_SPEEDUP=1_000 * LONG))
        self.enterContext(mock.patch.object(_loop, "_PURGE_S", 0.02))
        store = Watched(self.store())
        self.insert([1])
        self.relay(store, poll=LONG)
        self.drained()
        purges = store.calls.count("purge")
        wait_until(lambda: store.calls.count("purge") > purges + 10)
        self.assertEqual(store.calls.count("waiting_topics"), 1)

    def test_an_application_runs_a_relay_beside_its_workers(self) -> None:
        async def main() -> None:
            handled = asyncio.Queue[int]()

            @worker(self.topic)
            async def handle(ctx: Any) -> None:
                handled.put_nowait(ctx.data)

            async with Client(self.broker.url) as client, outbox.Relay(self.url, client), client.working(handle):
                self.insert([7])
                self.assertEqual(await asyncio.wait_for(handled.get(), TIMEOUT_S), 7)

        asyncio.run(main())


class Takeovers(Case):
    def test_a_dead_relays_batch_is_repeated_before_later_rows_and_keeps_its_ids(self) -> None:
        self.create_queue()
        self.insert(range(5), track=True)
        self.stalled_relay("finish")
        self.insert([5], track=True)
        self.expire_claims()
        self.relay()
        self.drained()
        self.assertEqual(self.values(), list(range(6)))
        self.assertEqual(self.sql("SELECT task FROM danube_outbox ORDER BY id"), [(f"{self.topic}@{n}",) for n in range(6)])

    def test_a_repeat_stores_no_row_twice_among_many_refused_ones(self) -> None:
        for refuser, attributes in (("relay", "[]"), ("broker", '{"x-danube-priority": "asap"}')):
            with self.subTest(refuser):
                topic = f"{self.topic}-{refuser}"
                self.sql("TRUNCATE danube_outbox RESTART IDENTITY")
                self.insert(range(300), topic, track=True)
                self.sql("UPDATE danube_outbox SET attributes = %s WHERE mod(id, 2) = 0", attributes)
                self.stalled_relay("finish")
                self.expire_claims()
                replacement = self.relay()
                self.drained()
                replacement.stop()
                self.assertEqual(self.values(topic), list(range(0, 300, 2)))
                tasks = self.sql("SELECT task FROM danube_outbox WHERE error IS NULL ORDER BY id")
                self.assertEqual(tasks, [(f"{topic}@{n}",) for n in range(150)])

    def test_no_row_overtakes_the_divided_batches_of_a_relay_that_held_its_maximum(self) -> None:
        self.enterContext(mock.patch.multiple(_loop, HELD_MAX=2, CLAIM_TOPICS=1))
        self.create_queue()
        self.broker.ctl("topics", "configure", self.topic, "--limit", "max_producers_per_topic=1")
        topics = [f"{self.topic}-other", self.topic]
        for topic in topics:
            self.insert(range(301), topic)
            self.store().claim("stopped", "", [Want(topic, 1, 300)], 1 << 20, 0)
        self.relay()
        self.drained()
        for topic in topics:
            self.assertEqual(self.values(topic), list(range(301)))

    def test_a_large_batch_of_an_earlier_release_is_repeated_under_its_one_name(self) -> None:
        self.create_queue("--partitions", 2)
        self.insert(range(300))
        with mock.patch.object(_store, "PART_ROWS", 1_000):
            self.stalled_relay("finish")
        self.expire_claims()
        self.relay()
        self.drained()
        self.assertEqual(sorted(self.values(f"{self.topic}-part-0") + self.values(f"{self.topic}-part-1")), list(range(300)))

    def test_a_batch_waits_for_its_claim_to_expire(self) -> None:
        self.insert([0])
        self.store().claim("dead", "", [Want(self.topic, 1, 1)], 1_000, LONG)
        self.insert([1])
        self.relay(claim=0.5)
        wait_until(lambda: self.count() == 1)
        self.assertEqual(self.values(), [1])
        self.expire_claims()
        self.drained()
        self.assertEqual(self.values(), [1, 0])

    def test_a_slow_relay_and_its_replacement_both_send_a_batch_to_a_partitioned_topic(self) -> None:
        self.create_queue("--partitions", 3)
        self.insert(range(10))
        self.insert(["bad"], attributes="[]")
        self.insert(range(10, 20), key="ann")
        store = Watched(self.store())
        reached, resume = self.stall(store.after, "read")
        slow = self.relay(store)
        self.addCleanup(resume.set)
        self.assertTrue(reached.wait(TIMEOUT_S))
        self.expire_claims()
        replacement = self.relay()
        self.drained()
        replacement.stop()
        resume.set()
        self.insert([20])
        self.drained()
        slow.stop()
        parts = [self.values(f"{self.topic}-part-{n}") for n in range(3)]
        self.assertEqual(sorted(sum(parts, [])), list(range(21)))
        self.assertTrue(all(parts) and any(set(range(10, 20)) <= set(part) for part in parts), parts)

    def test_a_row_that_is_deleted_from_a_batch_shifts_no_other(self) -> None:
        self.create_queue()
        self.insert(range(5), track=True)
        self.stalled_relay("finish")
        self.sql("DELETE FROM danube_outbox WHERE id IN (1, 3)")
        self.expire_claims()
        self.relay()
        self.drained()
        self.assertEqual(self.values(), list(range(5)))
        self.assertEqual(self.sql("SELECT task FROM danube_outbox ORDER BY id"), [(f"{self.topic}@{n}",) for n in (1, 3, 4)])

    def test_an_overtaken_batch_gets_new_numbers(self) -> None:
        for value, first in (("later", 10), ("overtaken", 1)):
            self.insert([value])
            self.store().claim("restored", "", [Want(self.topic, first, 1)], 1_000, 0)
            relay = self.relay()
            self.drained()
            relay.stop()
        self.assertEqual((self.values(), self.errors()), (["later", "overtaken"], []))

    def test_a_claim_whose_commit_is_not_confirmed_keeps_its_place(self) -> None:
        self.insert(range(1_010))
        store = Watched(self.store())
        store.after.update(claim=lose_connection, finish=lose_connection)
        self.relay(store)
        self.drained()
        self.assertEqual(self.values(), list(range(1_010)))


class ThroughPgBouncer(Case):
    pooled = True

    def test_several_relays_that_take_each_others_batches_store_each_row_once(self) -> None:
        topics = [self.topic, f"{self.topic}-other"]
        for topic in topics:
            self.broker.ctl("topics", "create", topic, "--intent", "task_queue")
        relays = [self.relay(claim=claim, poll=0.005) for claim in (0.01, 0.02, 1)]
        for start in range(0, 400, 20):
            for topic in topics:
                self.insert(range(start, start + 20), topic)
        self.drained()
        for relay in relays:
            relay.stop()
        self.assertEqual([sorted(self.values(topic)) for topic in topics], [list(range(400))] * 2)
        self.assertEqual([line for line in self.log if "deadlock" in line], [])
        self.assertEqual(self.sql("SELECT current_setting('enable_seqscan'), count(*) FROM pg_prepared_statements"), [("on", 0)])


class Schemas(Case):
    def register(self, *fields: dict[str, Any]) -> None:
        schema = json.dumps({"type": "record", "name": "Job", "fields": [{"name": "n", "type": "int"}, *fields]})
        self.broker.ctl("schemas", "register", self.topic.rpartition("/")[2], "--schema-type", "avro", "--schema", schema)

    def decoded(self, topic: str) -> list[Any]:
        """Returns the values as the broker decodes them, each by its version of the schema."""
        return [message["payload"] for message in self.broker.ctl_json("topics", "peek", topic, "--from", "earliest")]

    def enforce(self) -> None:
        self.broker.ctl("topics", "set-validation-policy", self.topic, "--policy", "enforce", "--enable-payload-validation")

    def test_json_is_encoded_by_the_stamped_version_also_in_a_repeat(self) -> None:
        self.register()
        self.create_queue("--schema-subject", self.topic.rpartition("/")[2], "--partitions", 1)
        self.enforce()
        self.insert([{"n": 1}, {"n": "text"}, {"n": 2}])
        store = Watched(self.store())
        reached, resume = self.stall(store.after, "pin_schema")
        self.relay(store)
        self.addCleanup(resume.set)
        self.assertTrue(reached.wait(TIMEOUT_S))
        self.register({"name": "extra", "type": "int", "default": 3})
        self.expire_claims()
        self.relay()
        self.drained()
        self.assertEqual(self.decoded(f"{self.topic}-part-0"), [{"n": 1}, {"n": 2}])
        self.assertRegex("".join(self.errors()), "^the data does not match version 1")

    def test_a_row_that_needs_a_newer_version_than_the_cached_one_is_not_refused(self) -> None:
        subject = self.topic.rpartition("/")[2]
        self.register()
        self.relay()
        self.insert([{"n": 1}], schema_subject=subject)
        self.drained()
        self.register({"name": "extra", "type": "int", "default": 3})
        self.insert([{"n": 1, "extra": 4}], schema_subject=subject)
        self.drained()
        self.assertEqual((self.decoded(self.topic), self.errors()), ([{"n": 1}, {"n": 1, "extra": 4}], []))

    def test_a_running_relay_follows_a_switch_to_enforce(self) -> None:
        self.register()
        self.create_queue("--schema-subject", self.topic.rpartition("/")[2])
        self.relay()
        self.insert([{"n": 1}])
        self.drained()
        self.broker.ctl("topics", "set-validation-policy", self.topic, "--policy", "enforce")
        self.insert([{"n": 2}, {"n": 3}])
        self.drained()
        with SyncClient(self.broker.url) as client, client.subscribe(self.topic, "workers", start="earliest") as messages:
            stored = [(message.schema_version, message.payload) for _, message in zip(range(3), messages, strict=False)]
        self.assertEqual((stored[0][0], stored[1:], self.errors()), (None, [(1, b"\x04"), (1, b"\x06")], []))

    def test_each_row_of_a_batch_has_its_own_version_and_a_mismatch_names_an_older_one(self) -> None:
        self.register({"name": "old", "type": "int"})
        self.register()
        self.create_queue("--schema-subject", self.topic.rpartition("/")[2])
        self.enforce()
        with self.connect() as connection:
            outbox.submit(connection, self.topic, {"n": 1, "old": 7}, schema_version=1)
            outbox.submit(connection, self.topic, {"n": 2, "old": 7})
            outbox.submit(connection, self.topic, {"n": 3}, schema_version=">=3")
            outbox.submit(connection, self.topic, {"n": 4}, schema_version=">=2", task_name="named")
            outbox.submit(connection, self.topic, {"n": 5})
        self.relay()
        self.drained()
        self.assertEqual(self.decoded(self.topic), [{"n": 1, "old": 7}, {"n": 4}, {"n": 5}])
        mismatch, too_new = self.errors()
        self.assertIn("fits version 1, which `schema_version=1` selects", mismatch)
        self.assertIn("at least version 3", too_new)

    def test_bytes_that_do_not_match_are_relayed_in_their_order_with_a_warning(self) -> None:
        self.register()
        with self.connect() as connection:
            for data in (b"7,Ann", {"n": 1}):
                outbox.submit(connection, self.topic, data, schema=self.topic.rpartition("/")[2])
        self.relay()
        self.drained()
        self.logged("are sent unchanged, but readers may fail")
        self.assertEqual(self.decoded(self.topic), ["7,Ann", {"n": 1}])


class Encodings(Case):
    def test_a_database_need_not_be_in_utf_8(self) -> None:
        for encoding in ("sql_ascii", "latin1"):
            self.sql(f"CREATE DATABASE {encoding} ENCODING '{encoding}' TEMPLATE template0")
            self.url = f"{support.postgres().url(encoding)}?client_encoding=UTF8"
            self.sql(outbox.SCHEMA)
            with self.connect() as connection:
                outbox.submit(connection, self.topic, "€", key="é")
            self.insert(["bad"], "é")
            [batch] = (store := self.store()).claim("first", "", [Want("é", 1, 1)], 1_000, LONG)
            store.finish([Ending(batch.stamp, refused={1: "€ is no number"})])
            self.assertEqual((self.errors(), store.retry(["é"])), (["\\u20ac is no number"], 1))
            relay = self.relay()
            self.drained()
            relay.stop()
        self.assertEqual(self.values(), ["€", "€"])
        self.assertEqual([message.key for message in self.broker.messages(self.topic)], ["é", "é"])


class RateLimits(Case):
    def limit(self, rate: int) -> None:
        self.broker.ctl("topics", "configure", self.topic, "--limit", f"max_publish_rate={rate}")

    def test_a_limited_row_waits_for_a_new_number_and_holds_up_no_other_topic(self) -> None:
        self.create_queue()
        self.limit(1)
        self.relay()
        # The first publish passes, and leaves a debt of minutes.
        self.insert(range(128))
        self.drained()
        self.insert([128])
        self.logged("max_publish_rate")
        self.insert([0], f"{self.topic}-other")
        wait_until(lambda: self.count("producer IS NULL") == self.count() == 1)
        self.limit(0)
        self.drained()
        self.assertEqual(self.values(), list(range(129)))

    def test_topics_that_store_nothing_wait_longer_the_more_they_are_and_are_logged(self) -> None:
        self.assertEqual([_plan.pause_s(1, paused, has_stored=False) for paused in (0, 5_000)], [0.05, 50])
        self.assertEqual(_plan.pause_s(1, 5_000, has_stored=True), 0.05)
        self.sql("INSERT INTO danube_outbox (topic) SELECT '/default/junk' || n FROM generate_series(1, 100) AS n")

        async def defer(progress: Progress, *_: object) -> None:
            progress.record([1], [Failure(8, "too many topics")])

        with (
            mock.patch.object(_loop, "pause_s", return_value=LONG),
            mock.patch.object(_loop.Sender, "send", side_effect=defer),
            self.assertLogs("danube_tasks", "WARNING") as logs,
        ):
            self.relay()
            wait_until(lambda: any("wait: too many topics" in line for line in logs.output))

    def test_a_limited_row_that_another_relay_may_store_keeps_its_number(self) -> None:
        self.create_queue()
        self.limit(1)
        self.insert(range(128))
        relay = self.relay()
        self.drained()
        relay.stop()
        self.insert([128])
        self.store().claim("slow", "", [Want(self.topic, 7, 1)], 1_000, 0)
        self.relay()
        wait_until(lambda: sum("max_publish_rate" in line for line in self.log) > 1)
        self.assertEqual(self.sql("SELECT producer, sequence FROM danube_outbox"), [("slow", 7)])
        self.limit(0)
        self.drained()
        self.assertEqual(self.values(), list(range(129)))


class Outages(Case):
    def test_rows_wait_for_the_broker_while_their_claims_are_renewed(self) -> None:
        broker = self.enterContext(closing(Broker()))
        store = Watched(self.store())
        relay = self.relay(store, broker, claim=0.3)
        self.insert([0])
        wait_until(lambda: "renew" in store.calls)
        broker.start()
        self.drained()
        relay.stop()
        relay = self.relay(broker=broker)
        self.insert([1])
        self.drained()
        broker.kill()
        self.log.clear()
        self.insert([2])
        self.logged("broker at")
        # A stop hands over the batch at once, with its numbers if a try may have stored it.
        relay.stop()
        self.assertEqual((self.count(), self.count("claimed_until > now()")), (1, 0))
        self.insert([3])
        broker.start()
        self.relay(broker=broker)
        self.drained()
        self.assertEqual(self.values(broker=broker), [0, 1, 2, 3])

    def test_the_relay_waits_for_its_table_and_outlasts_a_crash_of_the_database(self) -> None:
        self.sql("DROP TABLE danube_outbox")
        store = Watched(self.store())
        reached, resume = self.stall(store.before, "finish")
        self.relay(store)
        self.addCleanup(resume.set)
        self.logged("danube-tasks outbox schema")
        self.sql(outbox.SCHEMA)
        self.insert(range(3))
        self.assertTrue(reached.wait(TIMEOUT_S))
        support.postgres().restart()
        resume.set()
        self.insert([3])
        self.drained()
        self.assertEqual(self.values(), [0, 1, 2, 3])

    def test_a_database_that_hangs_is_disconnected(self) -> None:
        store = Watched(self.store())
        reached, resume = self.stall(store.after, "purge")
        self.relay(store)
        self.addCleanup(resume.set)
        self.assertTrue(reached.wait(TIMEOUT_S))
        with support.postgres().paused(), mock.patch.object(_store_thread, "HANG_S", 0.05):
            resume.set()
            self.logged("cannot relay the outbox: the database has not answered for 0.05 s")
        self.insert([1])
        self.drained()
        self.assertEqual(self.values(), [1])

    def test_a_call_that_outlasts_its_interruption_is_interrupted_again(self) -> None:
        self.enterContext(mock.patch.object(_store_thread, "HANG_S", 0.01))
        store = mock.Mock()
        with closing(_store_thread.StoreThread(store)) as thread:
            asyncio.run(thread.call(wait_until, lambda: store.interrupt.call_count > 1))

    def test_a_relay_that_cannot_write_does_not_say_that_it_relays(self) -> None:
        store = Watched(store_at(f"{self.url}?options=-cdefault_transaction_read_only%3Don"))
        relay = self.relay(store)
        self.logged("read-only transaction")
        store.calls.clear()
        wait_until(lambda: store.calls.count("waiting_topics") > 2)
        relay.stop()
        self.assertNotIn("relaying the outbox", self.log)

    def test_the_first_failure_of_a_slow_try_is_a_warning(self) -> None:
        self.insert([0])
        with (
            mock.patch.object(_loop, "_PATIENCE_S", 0),
            mock.patch.object(_loop, "backoff_s", return_value=LONG),
            mock.patch.object(_loop.Sender, "send", side_effect=TimeoutError),
            self.assertLogs("danube_tasks", "WARNING") as logs,
        ):
            self.relay()
            wait_until(lambda: any("wait: TimeoutError" in line for line in logs.output))


class Principals(Case):
    def test_another_principal_needs_force_and_a_denied_row_can_be_retried(self) -> None:
        broker = self.enterContext(Broker(secured=True))
        ann, bob = (broker.grant(name, "Produce") for name in ("ann", "bob"))
        compact = broker.ctl("security", "tokens", "issue", "--subject", "ann", "--compact")
        self.assertEqual([principal_of(token) for token in (ann, compact, "junk", None)], ["service_account:ann"] * 2 + [""] * 2)
        self.insert([0])
        self.stalled_relay("finish", broker=broker, token=ann)
        self.expire_claims()
        other = self.relay(broker=broker, token=bob)
        self.logged("claimed as 'service_account:ann', and this relay is 'service_account:bob'")
        self.insert([1])
        wait_until(lambda: self.count() == 1)
        other.stop()
        forced = self.relay(broker=broker, token=bob, force=True)
        self.drained()
        forced.stop()
        self.assertEqual(self.values(broker=broker), [0, 1, 0])

        # A token that the broker does not accept is the relay's fault, so rows wait.
        self.check_that_a_bad_token_refuses_no_row_with_a_schema(broker)
        token = ["junk"]
        client = SyncClient(broker.url, token=lambda: token[0], ca=broker.ca)
        store = Watched(self.store())
        self.enterContext(outbox.Relay(store, client, poll=0.02, claim=LONG))
        broker.ctl("namespaces", "create", "private")
        self.log.clear()
        self.insert([2], "/private/jobs")
        self.logged("rows for '/private/jobs' wait")
        self.assertEqual(self.errors(), [])
        # A batch that the old token has claimed, and has not sent, is claimed again.
        store.after["claim"] = lambda: token.__setitem__(0, compact)
        self.drained()
        self.assertIn("Produce", "".join(self.errors()))
        token[0] = broker.admin_token()
        self.assertEqual(self.store().retry(), 1)
        self.drained()
        self.assertEqual(self.values("/private/jobs", broker), [2])

    def check_that_a_bad_token_refuses_no_row_with_a_schema(self, broker: Broker) -> None:
        self.insert([{}])
        store = self.store()
        [batch] = store.claim("dead", "", [Want(self.topic, 1, 1)], 1_000, 0)
        store.pin_schema(batch.stamp, [1], 1, 1)
        self.log.clear()
        relay = self.relay(broker=broker, token="junk")
        wait_until(lambda: self.errors() or any("' wait: " in line for line in self.log))
        relay.stop()
        self.assertEqual(self.sql("DELETE FROM danube_outbox RETURNING producer, error"), [("dead", None)])
