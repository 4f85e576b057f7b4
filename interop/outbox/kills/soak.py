"""Plays waves of faults on a replicated cluster. In each, every stage of the relay and of the application gets a kill."""

import asyncio
import json
import multiprocessing
import os
import random
import shutil
import signal
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, suppress
from multiprocessing.process import BaseProcess
from pathlib import Path
from typing import Any, TypeVar

import psycopg
from brokers import TIMEOUT_S, Broker, wait_until
from danube_tasks import outbox
from postgres import PgBouncer, Postgres

from . import victims
from .checks import Order, Task, violations
from .victims import APPLICATION_STAGES, CLAIM_S, RELAY_STAGES, TOPICS, Plan, StagedStore

T = TypeVar("T")

#: One for each stage, and one of a broker.
KILLS_PER_WAVE = len(RELAY_STAGES) + len(APPLICATION_STAGES) + 1
#: A process that has not reached its stage by then is killed wherever it is.
STAGE_LIMIT_S = 3 * CLAIM_S
#: The relay that is never killed polls rarely, so that the others find work.
SURVIVOR_POLL_S = 0.5
VICTIM_POLL_S = 0.02
DOOMED_RELAYS = 2
PARTITIONS = [f"{topic}-part-{number}" for topic, count in TOPICS.items() for number in range(count)]

# A fork starts in milliseconds, whereas a new interpreter would spend most of the run on imports.
_forks = multiprocessing.get_context("forkserver")
_forks.set_forkserver_preload([victims.__name__])


class Soak:
    """`stack` ends the servers, and their logs are copied to `directory`."""

    def __init__(
        self, stack: ExitStack, postgres: Postgres, pgbouncer: PgBouncer, directory: Path, seed: str, store: type[StagedStore]
    ) -> None:
        self.directory, self.store, self.dice = directory, store, random.Random(seed)
        self.counts: Counter[str] = Counter()
        self.kills = 0
        name = postgres.create_database()
        self.databases = [postgres.url(name), pgbouncer.url(name)]
        self.connection = stack.enter_context(psycopg.connect(self.databases[0], autocommit=True))
        self.connection.execute(outbox.SCHEMA)
        self.connection.execute("CREATE TABLE orders (ticket text, topic text, token text, is_tracked boolean)")
        self.brokers: list[Broker] = stack.enter_context(Broker.cluster())
        stack.callback(self._copy_logs)
        admin = self.brokers[0]
        for topic, partitions in TOPICS.items():
            flags = [f"--partitions={partitions}"] if partitions else []
            admin.ctl("topics", "create", topic, "--intent=task_queue", *flags)
        by_url = {broker.url: broker for broker in self.brokers}
        self._by_id = {row["broker_id"]: by_url[row["broker_addr"]] for row in admin.ctl_json("brokers", "list")}
        self._down: Broker | None = None

    def play(self, kills: int) -> list[str]:
        """Returns the violations."""
        began = time.monotonic()
        with self._relay(self._plan(), SURVIVOR_POLL_S) as relay:
            with self._application(self._plan()) as application:
                while self.kills < kills:
                    asyncio.run(self._wave())
                    assert relay.is_alive() and application.is_alive(), self._failure()
                    if self.kills % (10 * KILLS_PER_WAVE) == 0:
                        print(f"{self.kills} kills in {time.monotonic() - began:.0f} s", flush=True)
            # A commit that was sent before the kill may still happen.
            sessions = f"SELECT FROM pg_stat_activity WHERE application_name = '{victims.APPLICATION_NAME}'"
            wait_until(lambda: not self._query(sessions), "the application's sessions have ended")
            unfinished = "SELECT topic, producer, sequence, claimed_until::text, error FROM danube_outbox WHERE task IS NULL"
            with suppress(AssertionError):
                wait_until(lambda: not self._query(f"{unfinished} AND error IS NULL LIMIT 1"))
        return [*(f"left in the outbox: {row}" for row in self._query(unfinished)), *self._check()]

    async def _wave(self) -> None:
        # The stages of a takeover come last, when the relays before have left batches behind.
        stages = [*self.dice.sample(RELAY_STAGES[:-2], len(RELAY_STAGES) - 2), *RELAY_STAGES[-2:]]
        pending = iter(stages)

        async def kill_relays() -> None:
            for stage in pending:
                plan = self._plan(stage, signal.SIGKILL, passes=0 if stage in RELAY_STAGES[-2:] else self.dice.randrange(3))
                with self._relay(plan, VICTIM_POLL_S) as relay:
                    await self._await_kill(relay, f"relays killed {stage}", "relays killed at another time")

        async def kill_applications() -> None:
            for stage in APPLICATION_STAGES:
                with self._application(self._plan(stage, signal.SIGKILL, self.dice.randrange(8))) as application:
                    await self._await_kill(application, f"applications killed {stage}", "applications killed at another time")

        async with asyncio.TaskGroup() as group:
            group.create_task(self._kill_broker(fails_over=self.kills % (3 * KILLS_PER_WAVE) == 0))
            group.create_task(self._pause_relay())
            group.create_task(kill_applications())
            for _ in range(DOOMED_RELAYS):
                group.create_task(kill_relays())

    async def _await_kill(self, process: BaseProcess, counted_as: str, otherwise: str) -> None:
        has_ended = await _holds_soon(lambda: not process.is_alive())
        assert process.exitcode in (None, -signal.SIGKILL), self._failure()
        self.counts[counted_as if has_ended else otherwise] += 1
        self.kills += 1

    async def _pause_relay(self) -> None:
        """Stops a relay until its claims have been taken over, and lets it go on."""
        with self._relay(self._plan(self.dice.choice(RELAY_STAGES[:6]), signal.SIGSTOP), VICTIM_POLL_S) as relay:
            if await _holds_soon(lambda: relay.is_alive() and _is_stopped(relay)):
                await asyncio.sleep(self.dice.uniform(1, 2) * CLAIM_S)
                os.kill(relay.pid, signal.SIGCONT)
                await asyncio.sleep(CLAIM_S)
                self.counts["relays paused past their claim"] += 1
            assert relay.is_alive(), self._failure()

    async def _kill_broker(self, *, fails_over: bool) -> None:
        partition = self.dice.choice([*PARTITIONS, *(topic for topic, count in TOPICS.items() if not count)])
        await asyncio.sleep(self.dice.uniform(0, 2))
        broker = self._down = await asyncio.to_thread(self._owner, self.brokers[0], partition)
        assert broker.process.poll() is None, f"a broker has ended by itself:\n{broker.output()[-4000:]}"
        broker.kill()
        self.kills += 1
        if fails_over:
            other = next(other for other in self.brokers if other is not broker)
            await asyncio.to_thread(wait_until, lambda: self._owner(other, partition) is not broker, "a failover")
        self.counts["brokers killed and " + ("left down until a failover" if fails_over else "restarted at once")] += 1
        await asyncio.to_thread(broker.start)
        self._down = None

    def _owner(self, asked: Broker, partition: str) -> Broker:
        # It has no owner during a failover.
        return _eventually(lambda: self._by_id[asked.ctl_json("topics", "describe", partition)["broker_id"]])

    def _plan(self, stage: str | None = None, signal_number: int = 0, passes: int = 0) -> Plan:
        return Plan(self.dice.getrandbits(64), self.databases[0], self.directory / "python.log", stage, signal_number, passes)

    def _application(self, plan: Plan) -> AbstractContextManager[BaseProcess]:
        return _running(victims.run_application, plan)

    def _relay(self, plan: Plan, poll_s: float) -> AbstractContextManager[BaseProcess]:
        plan.database = self.dice.choice(self.databases)
        broker = self.dice.choice([broker for broker in self.brokers if broker is not self._down])
        return _running(victims.run_relay, plan, self.store, broker.url, poll_s)

    def _check(self) -> Iterator[str]:
        orders = [Order(*row) for row in self._query("SELECT * FROM orders")]
        assert orders, "the application has committed nothing"
        self.counts["committed rows"] = len(orders)
        [[inserted]] = self._query("SELECT last_value FROM danube_outbox_id_seq")
        self.counts["rows that were rolled back"] = inserted - len(orders)
        tasks = []
        listed = _eventually(lambda: self.brokers[0].ctl_json("topics", "list", "--namespace", "default"))
        for name in (row["topic"] for row in listed):
            for message in _eventually(lambda name=name: self.brokers[0].messages(name)):
                topic, task = name.partition("-part-")[0], f"{name}@{message.fields['offset']}"
                tasks.append(Task(message.attributes["outbox-id"], topic, json.loads(message.payload), task))
        return violations(orders, tasks, dict(self._query("SELECT ticket::text, task FROM danube_outbox")))

    def _query(self, sql: str) -> list[tuple[Any, ...]]:
        return self.connection.execute(sql).fetchall()

    def _failure(self) -> str:
        return f"a process has ended by itself:\n{(self.directory / 'python.log').read_text()[-4000:]}"

    def _copy_logs(self) -> None:
        for number, broker in enumerate(self.brokers):
            shutil.copy(broker.log, self.directory / f"broker-{number}.log")


@contextmanager
def _running(target: Callable[..., None], *arguments: object) -> Iterator[BaseProcess]:
    process = _forks.Process(target=target, args=arguments)
    process.start()
    try:
        yield process
    finally:
        process.kill()
        process.join()
        process.close()


def _is_stopped(process: BaseProcess) -> bool:
    return Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"


async def _holds_soon(condition: Callable[[], bool]) -> bool:
    deadline = time.monotonic() + STAGE_LIMIT_S
    while not condition():
        if time.monotonic() > deadline:
            return False
        await asyncio.sleep(0.01)
    return True


def _eventually(request: Callable[[], T]) -> T:
    """Repeats a command while the cluster recovers."""
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return request()
        except (AssertionError, KeyError):
            if time.monotonic() > deadline:
                raise
        time.sleep(0.1)
