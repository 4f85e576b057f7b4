"""Handlers and loops on event topics: types, fields, blame, recalls, automatic acks and patterns."""

import asyncio
import json
import logging
import os
import signal
import subprocess
import sys
import threading
import time
import unittest
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any
from unittest import mock

from danube_tasks import Client, Context, DanubeError, Queue, Refused, SyncClient, worker, workflow
from danube_tasks._consuming.delivery import State
from danube_tasks._consuming.inbox import Inbox
from danube_tasks._processes.pool import Pool
from danube_tasks._workers.runner import Runner
from danube_tasks._workers.slots import Slots
from danube_tasks.testing import TestContext
from support import PATIENCE_S, Case, soon

# The ack timeout of a subscription, unless its test gives it another.
ACK_TIMEOUT_S = 600

CRASHING_LOOP = """
import os, signal, sys
from danube_tasks import SyncClient

# A shell starts a background job with this signal ignored.
signal.signal(signal.SIGINT, signal.default_int_handler)
url, death, acks = sys.argv[1:]
with SyncClient(url) as client, client.subscribe("orders", "billing", type="keep", auto_ack=acks == "auto") as events:
    for event in events:
        if event.data == 5 and death == "kill":
            os.kill(os.getpid(), signal.SIGKILL)
        assert event.data != 5, "a bad order"
        print(event.data, flush=True)
        if acks != "auto":
            event.ack()
        if event.data == 29:
            print("end", flush=True)
"""

KILLED_WITH_TWO = """
import os, signal, sys
from danube_tasks import SyncClient

with SyncClient(sys.argv[1]) as client, client.subscribe("orders", "billing") as events:
    batch = [events.receive(), events.receive()]
    os.kill(os.getpid(), signal.SIGKILL)
"""


class Recorder(logging.Handler):
    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.lines: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        self.lines.append(record.getMessage())


class LoopClock:
    """The clock by which loops measure their ack timeouts. They check it every 20 ms, and a test can move it forward."""

    def __init__(self, test: unittest.TestCase) -> None:
        self._ahead_s = 0
        for module in ("attention", "inbox", "reporter"):
            test.enterContext(mock.patch(f"danube_tasks._consuming.{module}.time", self))
        renew_within = Inbox._renew_within
        test.enterContext(mock.patch.object(Inbox, "_renew_within", lambda inbox, delay: renew_within(inbox, min(delay, 0.02))))

    def monotonic(self) -> float:
        return time.monotonic() + self._ahead_s

    def pass_ack_timeout(self, share: float = 1) -> None:
        self._ahead_s += share * ACK_TIMEOUT_S


class EventCase(Case):
    def setUp(self) -> None:
        # A consumer that gave up waiting for its goodbye could still hold the subscription when the next one joins.
        self.enterContext(mock.patch("danube_tasks._consumer.GOODBYE_S", PATIENCE_S))

    async def stream(
        self, count: int, kind: str = "shared", policy: str = "", topic: str = "orders", ack_timeout_s: float = ACK_TIMEOUT_S
    ) -> None:
        """Creates a topic with the subscription `billing`, and publishes the numbers below `count`."""
        await self.broker.ctl("topics", "create", topic, "--intent", "event_stream")
        await self.broker.ctl("topics", "create-subscription", topic, "-s", "billing", "--type", kind)
        settings = ("--base-redelivery-delay-ms", "1", "--ack-timeout-ms", str(round(1000 * ack_timeout_s)), *policy.split())
        await self.broker.ctl("topics", "set-failure-policy", topic, "--subscription", "billing", *settings)
        await asyncio.gather(*(self.client.publish(topic, number, key=f"k{number}") for number in range(count)))

    async def relax(self, topic: str = "orders") -> None:
        await self.broker.ctl("topics", "set-failure-policy", topic, "-s", "billing", "--ack-timeout-ms", f"{ACK_TIMEOUT_S}s")

    def warnings(self) -> list[str]:
        logger, recorder = logging.getLogger("danube_tasks"), Recorder()
        self.addCleanup(logger.setLevel, logger.level)
        self.addCleanup(logger.removeHandler, recorder)
        logger.setLevel(logging.WARNING)
        logger.addHandler(recorder)
        return recorder.lines

    async def eventually(self, condition: Any) -> None:
        async with asyncio.timeout(PATIENCE_S):
            while not condition():
                await asyncio.sleep(0.01)

    async def dead_letters(self) -> list[Any]:
        """Returns the dead letters of `orders`, after at least one has arrived."""
        async with self.client.subscribe("orders-dlq", "reader", start="earliest") as letters:
            found = [await soon(letters.receive())]
            await self.client.publish("orders-dlq", "end")
            while (letter := await soon(letters.receive())).data != "end":
                found.append(letter)
        return found

    async def handled(self, topic: str = "orders", **options: Any) -> asyncio.Queue[Context[Any]]:
        seen = asyncio.Queue[Context[Any]]()

        async def handle(ctx: Context[Any]) -> None:
            seen.put_nowait(ctx)

        await soon(self.enterAsyncContext(self.client.working(worker(topic, **{"subscription": "billing", **options})(handle))))
        return seen


class Options(unittest.TestCase):
    def test_bad_options_are_refused_at_once(self) -> None:
        for options, error, text in (
            ({"type": "ordered"}, ValueError, "key_shared or keep"),
            ({"key_filters": ["eu-*"]}, ValueError, 'needs type="key_shared"'),
            ({"type": "keep", "key_filters": ["eu-*"]}, ValueError, 'needs type="key_shared"'),
            ({"type": "key_shared", "key_filters": "eu-*"}, TypeError, "a list of patterns"),
            ({"type": "key_shared", "key_filters": [1]}, TypeError, "a list of patterns"),
            ({"start": "first"}, ValueError, "not a time"),
            ({"start": -1}, ValueError, "an offset from 0"),
        ):
            for declare in (worker, workflow, lambda topic, **given: Client().subscribe(topic, "s", **given)):
                with self.subTest(options), self.assertRaisesRegex(error, text):
                    declare("orders", **options)
        with self.assertRaisesRegex(TypeError, "True or False"):
            Client().subscribe("orders", "s", auto_ack="no")

    def test_a_loop_needs_a_with_block(self) -> None:
        with self.assertRaisesRegex(DanubeError, "in a `with` block"):
            next(iter(SyncClient().subscribe("orders", "s")))

    def test_a_test_context_has_the_fields_of_a_message(self) -> None:
        fields = worker("orders")(lambda ctx: (ctx.key, ctx.publish_time, ctx.producer_name, ctx.schema_version))
        ctx = TestContext(key="k", publish_time="2027-03-01", producer_name="shop", schema_version=2)
        self.assertEqual(ctx.run_sync(fields), ("k", datetime(2027, 3, 1, tzinfo=UTC), "shop", 2))
        self.assertEqual((TestContext().key, TestContext().schema_version), (None, None))


class Types(EventCase):
    async def test_keep_and_a_worker_without_a_type_leave_the_type(self) -> None:
        warnings = self.warnings()
        await self.stream(0, "key_shared")
        async with self.client.subscribe("orders", "billing", type="key_shared"):
            await self.enterAsyncContext(self.client.subscribe("orders", "billing", type="keep"))
            await self.handled()
            await self.handled(type="keep")
        await self.stream(1, "exclusive", topic="ledger")
        self.assertEqual((await soon((await self.handled("ledger", type="keep")).get())).data, 0)
        with self.assertRaisesRegex(Refused, "is Exclusive"):
            await self.handled("ledger", type="keep")
        self.assertEqual(warnings, [])

    async def test_another_type_is_refused(self) -> None:
        await self.stream(0, "key_shared")
        async with self.client.subscribe("orders", "billing"):
            pass
        with self.assertRaisesRegex(Refused, "is key_shared, and the consumer asks for failover"):
            await self.handled(type="failover")

    async def test_a_worker_must_name_its_subscription_except_on_a_task_queue(self) -> None:
        await self.stream(0)
        for topic in ("orders", Queue[Any, Any]("orders")):
            with self.assertRaisesRegex(Refused, "must name its subscription"):
                await soon(self.enterAsyncContext(self.client.working(worker(topic)(lambda ctx: None))))
        await self.handled(subscription="workers")

    async def test_a_key_keeps_its_order_across_a_retry(self) -> None:
        await self.stream(0, "key_shared")
        applied = []

        @worker("orders", subscription="billing", type="key_shared", concurrency=4)
        def bill(ctx: Context[int]) -> None:
            assert (ctx.data, ctx.attempt) != (1, 1)
            applied.append(ctx.data)

        async with self.client.working(bill):
            await asyncio.gather(*(self.client.publish("orders", number, key="a") for number in range(4)))
            await self.eventually(lambda: len(applied) == 4)
        self.assertEqual(applied, [0, 1, 2, 3])

    async def test_key_filters_select_the_keys_of_a_worker_and_a_loop(self) -> None:
        await self.stream(0, "key_shared")
        european = await self.handled(type="key_shared", key_filters=["eu-*"])
        async with self.client.subscribe("orders", "billing", type="key_shared", key_filters=["us-*"]) as american:
            for number in range(8):
                for region in ("eu", "us"):
                    await self.client.publish("orders", key=f"{region}-{number}")
                keys = ((await soon(european.get())).key, (await soon(american.receive())).key)
                self.assertEqual(keys, (f"eu-{number}", f"us-{number}"))

    async def test_a_key_waits_for_a_consumer_whose_filter_matches(self) -> None:
        await self.stream(0, "key_shared")
        keys = ["eu-1", "us-1", "eu-2", "us-2"]
        for key in keys:
            await self.client.publish("orders", key=key)
        for region in ("eu", "us"):
            handled = await self.handled(type="key_shared", key_filters=[f"{region}-*"])
            received = {(await soon(handled.get())).key for _ in range(2)}
            self.assertEqual(received, {key for key in keys if key.startswith(region)})

    async def test_a_pool_keeps_one_task_at_a_time_for_one_active_consumer(self) -> None:
        pool = Pool.__new__(Pool)
        pool.size, pool.slots = 4, Slots(0, is_pooled=True)
        for options, concurrency in (
            ({"type": "exclusive"}, 1),
            ({"type": "failover"}, 1),
            ({"type": "failover", "concurrency": 2}, 2),
            ({"type": "key_shared"}, 4),
        ):
            runner = Runner(self.client, worker("orders", **options)(lambda ctx: None), pool)
            self.assertEqual(runner._concurrency, concurrency)

    async def test_an_ordered_subscription_refuses_a_workflow(self) -> None:
        await self.broker.ctl("topics", "create", "ledger", "--intent", "audit_log")
        with self.assertRaisesRegex(Refused, "ordered"):
            await self.enterAsyncContext(self.client.working(workflow("ledger", subscription="ledger")(lambda ctx: None)))

    async def test_handlers_and_messages_have_the_fields_of_the_event(self) -> None:
        file = self.broker.data_dir.parent / "order.json"
        file.write_text('{"type": "object"}')
        await self.broker.ctl("schemas", "register", "order", "--schema-type", "json_schema", "--file", str(file))
        await self.broker.ctl("topics", "create", "orders", "--intent", "event_stream", "--schema-subject", "order")
        before = datetime.now(UTC).replace(microsecond=0)
        produce = f"produce --service-addr {self.broker.url} -t /default/orders --producer-name shop --key customer-17"
        command = [os.environ["DANUBE_BIN"], *produce.split(), "--schema-subject", "order", "-m", "{}"]
        subprocess.run(command, check=True, capture_output=True)
        events = [await soon((await self.handled(start="earliest")).get())]
        async with self.client.subscribe("orders", "async", start="earliest") as messages:
            events.append(await soon(messages.receive()))
        with SyncClient(self.broker.url) as client, client.subscribe("orders", "sync", start="earliest") as messages:
            events.append(messages.receive(timeout=PATIENCE_S))
        for event in events:
            self.assertEqual((event.key, event.producer_name, event.schema_version), ("customer-17", "shop", 1))
            self.assertTrue(before <= event.publish_time <= datetime.now(UTC))


class Blame(EventCase):
    async def survive(self, death: str, acks: str) -> Any:
        """Restarts a loop that dies at event 5 until that is a dead letter, and returns it."""
        await self.stream(30, "exclusive", "--max-redelivery-count 2")
        seen: set[str] = set()
        deaths = 0
        while True:
            command = [sys.executable, "-c", CRASHING_LOOP, self.broker.url, death, acks]
            with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as loop:
                watchdog = threading.Timer(PATIENCE_S, loop.kill)
                watchdog.start()
                for line in loop.stdout:
                    seen.add(line.strip())
                    if len(seen) == 30:
                        break
                watchdog.cancel()
                if len(seen) == 30 and await self.has_dead_letter(loop):
                    loop.send_signal(signal.SIGINT)
                    break
            deaths += 1
            self.assertLess(deaths, 12)
        [letter] = await self.dead_letters()
        self.assertEqual(letter.data, 5)
        return letter

    async def has_dead_letter(self, loop: subprocess.Popen[str]) -> bool:
        """Waits until there is a dead letter, or the loop has died."""
        async with self.client.subscribe("orders-dlq", "watcher", start="earliest") as letters, asyncio.timeout(PATIENCE_S):
            while loop.poll() is None:
                with suppress(TimeoutError):
                    return bool(await letters.receive(timeout=0.05))
        return False

    async def test_only_the_event_that_kills_a_loop_is_dead_lettered(self) -> None:
        await self.survive("kill", "explicit")

    async def test_the_same_with_automatic_acks(self) -> None:
        await self.survive("kill", "auto")

    async def test_an_exception_that_ends_the_program_uses_an_attempt(self) -> None:
        letter = await self.survive("raise", "explicit")
        self.assertIn("AssertionError: a bad order", json.dumps(letter.attributes))

    async def leave(self, error: BaseException | None, count: int) -> list[int]:
        """Takes messages, leaves the loop without an ack, and returns their attempts."""
        with suppress(type(error) if error else ()):
            async with self.client.subscribe("orders", "billing") as messages:
                attempts = [(await soon(messages.receive())).attempt for _ in range(count)]
                if error:
                    raise error
        return attempts

    async def test_any_end_but_a_shutdown_fails_the_message_in_hand(self) -> None:
        await self.stream(1)
        errors = (KeyboardInterrupt(), asyncio.CancelledError(), SystemExit(), None, TimeoutError(), ValueError())
        self.assertEqual([await self.leave(error, 1) for error in errors], [[1], [1], [1], [1], [2], [3]])

    async def test_several_messages_in_hand_use_no_attempt_and_come_again_alone(self) -> None:
        await self.stream(3)
        await self.leave(ValueError(), 2)
        async with self.client.subscribe("orders", "billing") as messages:
            for number in range(3):
                message = await soon(messages.receive())
                with self.assertRaises(TimeoutError):
                    await messages.receive(timeout=0.1)
                self.assertEqual((message.data, message.attempt, await message.ack()), (number, 1, True))

    async def test_a_loop_that_acks_only_full_batches_still_gets_them(self) -> None:
        await self.stream(3)
        await self.leave(ValueError(), 3)
        clock = LoopClock(self)
        async with self.client.subscribe("orders", "billing") as messages:
            batch = [await soon(messages.receive())]
            clock.pass_ack_timeout(share=0.4)
            batch += [await soon(messages.receive()) for _ in range(2)]
            self.assertEqual([await message.ack() for message in batch], [True] * 3)

    async def test_a_loop_that_is_killed_with_a_message_of_each_partition_uses_no_attempt(self) -> None:
        await self.broker.ctl("topics", "create", "orders", "--intent", "event_stream", "--partitions", "2")
        for number in range(2):
            await self.client.publish(f"orders-part-{number}", number)
        killed = await asyncio.create_subprocess_exec(sys.executable, "-c", KILLED_WITH_TWO, self.broker.url)
        self.assertEqual(await soon(killed.wait()), -signal.SIGKILL)
        async with self.client.subscribe("orders", "billing") as messages:
            for _ in range(2):
                message = await soon(messages.receive())
                self.assertEqual((message.attempt, await message.ack()), (1, True))

    async def test_a_buffered_message_outlasts_its_ack_timeout(self) -> None:
        await self.stream(5, "exclusive", "--max-redelivery-count 0", ack_timeout_s=0.3)
        async with self.client.subscribe("orders", "billing", type="keep") as messages:
            await asyncio.sleep(1)
            await self.relax()
            for number in range(5):
                message = await soon(messages.receive())
                self.assertEqual((message.data, message.attempt, await message.ack()), (number, 1, True))

    async def read_after_a_freeze(self, prefetch: int) -> list[int]:
        """Stops the I/O thread until the buffered messages have expired, and then returns all that the loop gets."""
        await self.stream(40, "exclusive", ack_timeout_s=0.3)
        async with self.client.subscribe("orders", "billing", type="keep", prefetch=prefetch) as messages:
            await self.eventually(lambda: messages._inbox._ready)
            thawed = threading.Event()
            self.addCleanup(thawed.set)
            self.client._backend().io.post(thawed.wait)
            await asyncio.sleep(0.7)
            await self.relax()
            await asyncio.sleep(0.4)
            thawed.set()
            seen = []
            for _ in range(40):
                message = await soon(messages.receive())
                self.assertEqual((message.attempt, await message.ack()), (1, True))
                seen.append(message.data)
            with self.assertRaises(TimeoutError):
                await messages.receive(timeout=0.1)
        return seen

    async def test_an_expired_message_is_passed_on_once(self) -> None:
        self.assertEqual(await self.read_after_a_freeze(30), list(range(40)))

    async def test_so_is_one_that_has_been_sent_again(self) -> None:
        self.assertEqual(await self.read_after_a_freeze(1_000), list(range(40)))


class Hangs(EventCase):
    async def expire(self, message: Any) -> None:
        """Makes the broker time out a message in hand, and waits until its loop has heard of that."""
        reporter, delivery = message._subscription._inbox.reporter, message._delivery
        self.client._backend().io.post(reporter.flush)
        self.client._backend().io.post(reporter.extend, [delivery], 1, lambda deliveries, settled: None)
        await self.eventually(lambda: delivery.state is State.LOST)

    async def stay_away(self, loop: Any, clock: LoopClock | None) -> None:
        """Waits until a loop has left its subscription."""
        async with asyncio.timeout(PATIENCE_S):
            while loop._inbox.queues():
                # The confirmation of a start gives its message a new ack timeout, so one step may not be enough.
                if clock and not loop._inbox.attention.is_absent:
                    clock.pass_ack_timeout()
                await asyncio.sleep(0.05)

    async def drain(self, loop: Any, count: int) -> list[tuple[Any, int]]:
        seen = []
        for _ in range(count):
            message = await soon(loop.receive())
            self.assertTrue(await message.ack())
            seen.append((message.data, message.attempt))
        return sorted(seen)

    async def abandon(self, topic: str, kind: str, asked: str, clock: LoopClock | None, is_broker_first: bool = False) -> None:
        """Lets a loop stop reading. Another gets all messages, and then the first is back.

        With a clock, the loop has a message in hand. Without one it never asks, so a short ack timeout can do no harm.
        """
        warnings = self.warnings()
        await self.stream(5, kind, topic=topic, ack_timeout_s=ACK_TIMEOUT_S if clock else 0.5)
        async with self.client.subscribe(topic, "billing", type=asked) as hung:
            held = await soon(hung.receive()) if clock else None
            if is_broker_first:
                await self.expire(held)
            await self.stay_away(hung, clock)
            await self.relax(topic)
            async with self.client.subscribe(topic, "billing", type=asked) as healthy:
                expected = [(number, 2 if held and number == held.data else 1) for number in range(5)]
                self.assertEqual(await self.drain(healthy, 5), expected)
            if held:
                self.assertFalse(await held.ack())
            await self.client.publish(topic, 5, key="k")
            self.assertEqual(await self.drain(hung, 1), [(5, 1)])
        [warning] = warnings
        self.assertIn("leaves the subscription `billing`", warning)

    async def test_a_loop_that_hangs_on_a_message_leaves_until_it_is_back(self) -> None:
        clock = LoopClock(self)
        for kind in ("shared", "key_shared", "failover", "exclusive"):
            await self.abandon(kind, kind, "keep", clock)
            await self.abandon(f"{kind}-expired", kind, "keep", clock, is_broker_first=True)

    async def test_so_does_one_that_leaves_its_buffer_unread(self) -> None:
        for kind, asked in (("shared", "shared"), ("key_shared", "keep"), ("failover", "keep")):
            await self.abandon(kind, kind, asked, clock=None)

    async def test_an_unread_buffer_does_not_cost_an_exclusive_loop_its_place(self) -> None:
        warnings = self.warnings()
        for asked in ("exclusive", "keep"):
            await self.stream(2, "exclusive", topic=asked, ack_timeout_s=0.3)
            async with self.client.subscribe(asked, "billing", type=asked):
                await asyncio.sleep(1)
                with self.assertRaisesRegex(Refused, "is Exclusive"):
                    await self.enterAsyncContext(self.client.subscribe(asked, "billing", type=asked))
        self.assertEqual(warnings, [])

    async def test_a_loop_that_never_acks_but_keeps_asking_stays(self) -> None:
        warnings, clock = self.warnings(), LoopClock(self)
        await self.stream(1)
        async with self.client.subscribe("orders", "billing") as loop:
            messages = [await soon(loop.receive())]
            for _ in range(2):
                asking = asyncio.create_task(loop.receive())
                for _ in range(4):
                    await asyncio.sleep(0.05)
                    clock.pass_ack_timeout()
                await self.expire(messages[-1])
                messages.append(await soon(asking))
        self.assertEqual([message.attempt for message in messages], [1, 2, 3])
        self.assertEqual(warnings, [])

    async def test_a_pattern_misses_nothing_while_its_loop_is_away(self) -> None:
        warnings, clock = self.warnings(), LoopClock(self)
        await self.stream(1, topic="/default/ann/orders")
        async with self.client.subscribe("/default/*/orders", "billing", start="latest", auto_ack=True) as loop:
            await soon(loop.receive())
            await self.stay_away(loop, clock)
            self.assertIn("leaves the subscription `billing`", "".join(warnings))
            await self.client.publish("/default/ann/orders", 1)
            await self.client.publish("/default/bob/orders", 2)
            self.assertEqual(await self.drain(loop, 3), [(0, 2), (1, 1), (2, 1)])

    async def test_the_timeout_of_a_thread_says_that_it_still_runs(self) -> None:
        warnings, ended = self.warnings(), threading.Event()
        self.addCleanup(ended.set)
        await self.stream(1)
        async with self.client.working(worker("orders", subscription="billing", timeout=0.05)(lambda ctx: ended.wait())):
            await self.eventually(lambda: warnings)
            ended.set()
        self.assertRegex(warnings[0], "time limit.*still runs.*may overlap with its retry")

    async def test_a_timed_out_entry_of_an_audit_log_is_retried_once_its_handler_has_stopped(self) -> None:
        await self.broker.ctl("topics", "create", "ledger", "--intent", "audit_log")
        for entry in (1, 2):
            await self.client.publish("ledger", entry)
        written: list[int] = []
        gate = threading.Event()
        self.addCleanup(gate.set)

        def apply(ctx: Any) -> None:
            if (ctx.data, ctx.attempt) == (1, 1):
                gate.wait()
            written.append(ctx.data)

        async with self.client.working(worker("ledger", subscription="books", timeout=0.2, retries=1, backoff=0.01)(apply)):
            async with asyncio.timeout(PATIENCE_S):
                while "once its handler has stopped" not in await self.broker.ctl("topics", "why", "ledger"):
                    await asyncio.sleep(0.05)
            self.assertIn("restart its worker", await self.broker.ctl("topics", "why", "ledger"))
            self.assertIn("handler_overdue", await self.broker.ctl("overview", "-o", "json"))
            gate.set()
            await self.eventually(lambda: len(written) == 3)
        self.assertEqual(written, [1, 1, 2])


class Recalls(EventCase):
    async def test_nothing_is_delivered_after_a_block(self) -> None:
        await self.stream(300, "exclusive", "--max-redelivery-count 0 --poison-policy block")
        async with self.client.subscribe("orders", "billing", type="keep") as entries:
            self.assertTrue(await (await soon(entries.receive())).nack("unbalanced"))
            with self.assertRaises(TimeoutError):
                await entries.receive(timeout=0.3)
            await self.broker.ctl("tasks", "retry", "orders@0")
            for number in range(150):
                entry = await soon(entries.receive())
                self.assertEqual((entry.data, await entry.ack()), (number, True))

    async def test_a_worker_starts_nothing_after_a_block(self) -> None:
        await self.stream(50, "exclusive", "--max-redelivery-count 0 --poison-policy block")
        seen = []

        @worker("orders", subscription="billing", type="keep")
        async def apply(ctx: Context[int]) -> None:
            seen.append(ctx.data)
            assert ctx.data != 2

        async with self.client.working(apply):
            await self.until("orders@2", "blocked")
            await asyncio.sleep(0.2)
        self.assertEqual(seen, [0, 1, 2])

    async def test_a_seek_empties_the_buffer(self) -> None:
        await self.stream(300, "exclusive")
        async with self.client.subscribe("orders", "billing", type="keep") as events:
            first = await soon(events.receive())
            await self.broker.ctl("topics", "seek", "orders", "-s", "billing", "--to", "latest", "--yes")
            self.assertFalse(await first.ack())
            await self.client.publish("orders", "new")
            self.assertEqual((await soon(events.receive())).data, "new")

    async def test_a_nack_recalls_the_buffer_of_an_exclusive_loop(self) -> None:
        await self.stream(5, "exclusive")
        seen = []
        async with self.client.subscribe("orders", "billing") as entries:
            while len(seen) < 6:
                entry = await soon(entries.receive())
                seen.append(entry.data)
                await (entry.nack() if seen == [0, 1] else entry.ack())
        self.assertEqual(seen, [0, 1, 1, 2, 3, 4])


class AutomaticAcks(EventCase):
    async def first(self) -> tuple[int, int]:
        async with self.client.subscribe("orders", "billing", type="keep") as events:
            event = await soon(events.receive())
            return event.data, event.attempt

    async def test_the_next_request_acks_and_closing_waits(self) -> None:
        await self.stream(500)
        with SyncClient(self.broker.url) as client, client.subscribe("orders", "billing", auto_ack=True) as events:
            self.assertEqual([event.data for _, event in zip(range(450), events, strict=False)], list(range(450)))
        self.assertEqual(await self.first(), (449, 2))

    async def test_an_exception_fails_only_the_message_in_hand(self) -> None:
        await self.stream(10, "exclusive", "--max-redelivery-count 0")
        with self.assertRaises(ZeroDivisionError):
            async with self.client.subscribe("orders", "billing", type="keep", auto_ack=True) as events:
                async for event in events:
                    _ = 1 / (event.data - 5)
        self.assertEqual([letter.data for letter in await self.dead_letters()], [5])
        self.assertEqual(await self.first(), (6, 1))

    async def test_the_ack_of_a_retry_is_confirmed_before_the_next_message(self) -> None:
        await self.stream(1)
        async with self.client.subscribe("orders", "billing", auto_ack=True) as events:
            await (await soon(events.receive())).nack()
            self.assertEqual((await soon(events.receive())).attempt, 2)
            await self.client.publish("orders", 1)
            await self.eventually(lambda: events._inbox._ready)
            thawed = threading.Event()
            self.addCleanup(thawed.set)
            self.client._backend().io.post(thawed.wait)
            try:
                for _ in range(2):
                    with self.assertRaises(TimeoutError):
                        await events.receive(timeout=0.05)
            finally:
                thawed.set()
            self.assertEqual((await soon(events.receive())).data, 1)

    async def test_a_nack_stands_and_a_key_does_not_stall(self) -> None:
        await self.stream(0, "key_shared")
        await asyncio.gather(*(self.client.publish("orders", number, key="a") for number in range(3)))
        seen = []
        async with self.client.subscribe("orders", "billing", type="keep", auto_ack=True) as events:
            for _ in range(4):
                event = await soon(events.receive())
                seen.append((event.data, event.attempt))
                if seen[-1] == (1, 1):
                    await event.nack()
            waiting = asyncio.create_task(events.receive())
            await asyncio.sleep(0)
            with self.assertRaisesRegex(DanubeError, "one reader"):
                await events.receive()
            waiting.cancel()
        self.assertEqual(seen, [(0, 1), (1, 1), (1, 2), (2, 1)])


class Delays(EventCase):
    async def test_the_delay_of_a_nack_exceeds_the_longest_backoff(self) -> None:
        await self.stream(1, policy="--max-redelivery-delay-ms 1")
        async with self.client.subscribe("orders", "billing") as events:
            self.assertTrue(await (await soon(events.receive())).nack("rate limit", delay="1h"))
            with self.assertRaises(TimeoutError):
                await events.receive(timeout=0.3)

    async def test_a_task_expires_in_the_buffer(self) -> None:
        await self.client.submit("texts", "first")
        async with self.client.subscribe("texts", "workers") as texts:
            await (await soon(texts.receive())).ack()
            expiring = await self.client.submit("texts", "code", expires=0.5)
            await self.client.submit("texts", "last", expires="1h")
            await self.until(expiring, "discarded")
            self.assertEqual((await soon(texts.receive())).data, "last")


class Retries(EventCase):
    async def test_a_retry_goes_only_to_the_subscription_that_failed(self) -> None:
        await self.stream(0, policy="--max-redelivery-count 0")
        billing = await self.enterAsyncContext(self.client.subscribe("orders", "billing"))
        shipping = await self.enterAsyncContext(self.client.subscribe("orders", "shipping", type="exclusive"))
        for data in ("only billing", "both"):
            await self.client.publish("orders", data)
            await (await soon(shipping.receive())).ack()
            await (await soon(billing.receive())).nack()
        async with self.client.subscribe("orders-dlq", "reader", start="earliest") as letters:
            for _ in range(2):
                await soon(letters.receive())
        retried = await self.client.retry("orders@0")
        self.assertEqual((retried.subscription, retried.warnings), ("billing", ()))
        await self.client.retry("orders@1", only_failed_subscription=False)
        self.assertEqual([(await soon(billing.receive())).data for _ in range(2)], ["only billing", "both"])
        self.assertEqual((await soon(shipping.receive())).data, "both")


class Patterns(EventCase):
    async def test_a_topic_that_is_left_out_is_reported_once_and_joined_later(self) -> None:
        warnings = self.warnings()
        await self.stream(0, "exclusive", topic="/default/ann/orders")
        await self.stream(0, "exclusive", topic="/default/ann/refunds")
        async with (
            self.client.subscribe("/default/ann/orders", "billing", type="keep"),
            self.client.subscribe("/default/ann/refunds", "billing", type="keep"),
        ):
            handled = await self.handled("/default/*/orders", type="keep")
            loop = await self.enterAsyncContext(self.client.subscribe("/default/*/refunds", "billing", type="keep"))
            await self.eventually(lambda: "".join(warnings).count("left out") >= 2)
            # Further tries to join must not repeat the report.
            await asyncio.sleep(1)
        for number in range(2):
            for topic in ("orders", "refunds"):
                await self.client.publish(f"/default/ann/{topic}", number)
            while (await soon(handled.get())).data != number:
                pass
            refund = await soon(loop.receive())
            self.assertEqual((refund.data, await refund.ack()), (number, True))
            await self.crash()
        self.assertEqual(len([line for line in warnings if "left out" in line]), 2)

    async def test_the_first_topic_is_read_from_its_start_if_it_appeared_during_an_absence(self) -> None:
        async with self.client.subscribe("/default/*/orders", "late", start="latest"):
            pass
        await self.crash()
        await self.stream(2, topic="/default/ann/orders")
        handled = await self.handled("/default/*/orders", subscription="late", start="latest")
        self.assertEqual((await soon(handled.get())).data, 0)

    async def test_a_worker_starts_with_the_stored_events_unless_it_has_a_start(self) -> None:
        await self.stream(2, topic="/default/ann/orders")
        late = await self.handled("/default/*/orders", subscription="late", start="latest")
        early = await self.handled("/default/*/orders", subscription="early")
        await self.client.publish("/default/ann/orders", 2)
        self.assertEqual(((await soon(late.get())).data, (await soon(early.get())).data), (2, 0))
