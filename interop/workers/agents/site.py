"""Three brokers and the workers of both packages, and the faults that strike them."""

import asyncio
import json
import os
import random
import shutil
import signal
import time
from collections import Counter
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from pathlib import Path

from brokers import Broker, Process, wait_until
from lab import PATIENCE_S, POLL_S, Package

QUEUE = "/default/soak"
AGENTS = f"{QUEUE}-agents"
WORKFLOWS = f"{QUEUE}-workflows"
CHILDREN = f"{QUEUE}-children"
SESSIONS = f"{QUEUE}-sessions"
PARTITIONS = {AGENTS: 2, WORKFLOWS: 2, CHILDREN: 3, SESSIONS: 2}
WORKERS_PER_PACKAGE = 2
# No number of faults may make a dead letter of a task.
RETRIES = 1_000
SHORT_LEASE_S = 4
# Longer than a lease of a task or of a broker.
FREEZE_S = SHORT_LEASE_S + 2

Recovery = Callable[[], Awaitable[None]]


class Site:
    """A fault returns once it has struck. Its recovery runs in the background, and overlaps with later faults."""

    def __init__(self, stack: ExitStack, directory: Path, dice: random.Random, counts: Counter[str]) -> None:
        self.directory, self.dice, self.counts = directory, dice, counts
        self.brokers: list[Broker] = stack.enter_context(Broker.cluster())
        self.workers: dict[Process, Package] = {}
        self.release = 0
        self._renamed: list[int] = []
        self._down: set[Process] = set()
        self._recoveries: list[asyncio.Task[None]] = []
        admin = self.brokers[0]
        for queue, partitions in PARTITIONS.items():
            admin.ctl("topics", "create", queue, "--intent=task_queue", f"--partitions={partitions}")
            policy = [f"--max-redelivery-count={RETRIES}", f"--ack-timeout-ms={SHORT_LEASE_S}s", "--base-redelivery-delay-ms=10"]
            admin.ctl("topics", "set-failure-policy", queue, "--subscription=workers", "--backoff-strategy=fixed", *policy)
        by_url = {broker.url: broker for broker in self.brokers}
        self._by_id = {row["broker_id"]: by_url[row["broker_addr"]] for row in admin.ctl_json("brokers", "list")}
        for package in (Package(name, directory / name) for name in ("python", "typescript")):
            for _ in range(WORKERS_PER_PACKAGE):
                worker = stack.enter_context(Process())
                self.workers[worker] = package
                self._start(worker)
        stack.callback(self._copy_logs)

    async def strike(self) -> None:
        weights = {
            self._kill_worker: 12,
            self._freeze_worker: 2,
            self._restart_broker: 4,
            self._fail_over: 6,
            self._freeze_broker: 1,
            self._kill_all_brokers: 1,
            self._move: 4,
        }
        [fault] = self.dice.choices(list(weights), list(weights.values()))
        await fault()

    async def deploy(self, renamed: list[int]) -> None:
        """Replaces all workers with the next release, which adds steps under `patched`, and renames a step for these rounds."""
        await self._until(lambda: self._down.isdisjoint(self.workers))
        for worker in self.workers:
            _check_running(worker)
            worker.process.terminate()
        for worker in self.workers:
            await asyncio.to_thread(worker.process.wait, PATIENCE_S)
        self.release += 1
        self._renamed = renamed
        for worker in self.workers:
            self._replace(worker)
        self.counts["deploys"] += 1

    async def recover(self) -> None:
        """Waits until every process runs again. Fails if one has ended by itself."""
        await asyncio.gather(*self._recoveries)
        self._recoveries.clear()
        for process in (*self.brokers, *self.workers):
            _check_running(process)

    async def _kill_worker(self) -> None:
        worker = await self._worker()
        self._kill(worker, f"{self.workers[worker].name} workers killed")
        self._replace(worker)

    def _replace(self, worker: Process) -> None:
        self._start(worker)
        self._recover([worker], lambda: asyncio.to_thread(worker.wait_until, lambda: "started on" in worker.output()))

    async def _freeze_worker(self) -> None:
        self._freeze(await self._worker(), "workers frozen")

    async def _restart_broker(self) -> None:
        broker = await self._owner(self._partition())
        self._kill(broker, "brokers killed and restarted at once")
        self._recover([broker], lambda: _start_brokers([broker]))

    async def _fail_over(self) -> None:
        async def return_after_failover() -> None:
            survivor = next(other for other in self.brokers if other is not broker)
            await asyncio.to_thread(wait_until, lambda: self._ask_owner(survivor, partition) is not broker, "a failover")
            await _start_brokers([broker])

        partition = self._partition()
        broker = await self._owner(partition)
        self._kill(broker, "brokers killed and left down until a failover")
        self._recover([broker], return_after_failover)

    async def _freeze_broker(self) -> None:
        self._freeze(await self._owner(self._partition()), "brokers frozen")

    async def _kill_all_brokers(self) -> None:
        await self._until(lambda: self._down.isdisjoint(self.brokers))
        for broker in self.brokers:
            self._kill(broker, "brokers killed together")
        self._recover(list(self.brokers), lambda: _start_brokers(self.brokers))

    async def _move(self) -> None:
        await self._until(lambda: self._down.isdisjoint(self.brokers))
        try:
            await asyncio.to_thread(self.brokers[0].ctl, "topics", "unload", self._partition())
            self.counts["moves"] += 1
        except AssertionError:
            # The partition may still be failing over, or its replicas catching up.
            self.counts["moves refused"] += 1
            await self._kill_worker()

    def _partition(self) -> str:
        queue = self.dice.choice(list(PARTITIONS))
        return f"{queue}-part-{self.dice.randrange(PARTITIONS[queue])}"

    async def _owner(self, partition: str) -> Broker:
        """Returns the owner of a partition, once all brokers run."""
        await self._until(lambda: self._down.isdisjoint(self.brokers))
        return await asyncio.to_thread(self._ask_owner, self.brokers[0], partition)

    def _ask_owner(self, broker: Broker, partition: str) -> Broker:
        deadline = time.monotonic() + PATIENCE_S
        while True:
            try:
                return self._by_id[broker.ctl_json("topics", "describe", partition)["broker_id"]]
            except (AssertionError, KeyError):
                # It has no owner during a failover.
                if time.monotonic() > deadline:
                    raise
            time.sleep(POLL_S)

    async def _worker(self) -> Process:
        worker = self.dice.choice(list(self.workers))
        await self._until(lambda: worker not in self._down)
        return worker

    async def _until(self, condition: Callable[[], bool]) -> None:
        while not condition():
            ended, _ = await asyncio.wait(self._recoveries, return_when=asyncio.FIRST_COMPLETED)
            for recovery in ended:
                self._recoveries.remove(recovery)
                recovery.result()

    def _start(self, worker: Process) -> None:
        package = self.workers[worker]
        broker = self.dice.choice(self.brokers)
        variables = {"DANUBE_SERVICE_ADDR": broker.url, "DANUBE_HTTP_ADDR": broker.http_url}
        variables |= {"QUEUE": QUEUE, "RUN_DIRECTORY": str(self.directory)}
        variables |= {"RELEASE": str(self.release), "RENAMED": json.dumps(self._renamed)}
        handlers = [package.home / f"{module}{package.extension}" for module in ("soak_agents", "soak_sessions")]
        worker.spawn([package.interpreter, *package.command, "worker", *handlers], {**os.environ, **variables})

    def _kill(self, process: Process, counted_as: str) -> None:
        _check_running(process)
        process.kill()
        self.counts[counted_as] += 1

    def _freeze(self, process: Process, counted_as: str) -> None:
        async def thaw() -> None:
            await asyncio.sleep(FREEZE_S)
            process.process.send_signal(signal.SIGCONT)

        process.process.send_signal(signal.SIGSTOP)
        self.counts[counted_as] += 1
        self._recover([process], thaw)

    def _recover(self, processes: list[Process], recovery: Recovery) -> None:
        async def run() -> None:
            await recovery()
            self._down.difference_update(processes)

        self._down.update(processes)
        self._recoveries.append(asyncio.create_task(run()))

    def _copy_logs(self) -> None:
        for number, broker in enumerate(self.brokers):
            shutil.copy(broker.log, self.directory / f"broker-{number}.log")
        for number, (worker, package) in enumerate(self.workers.items()):
            shutil.copy(worker.log, self.directory / f"{package.name}-{number}.log")


def _check_running(process: Process) -> None:
    assert process.process.poll() is None, f"a process has ended by itself:\n{process.output()[-4000:]}"


async def _start_brokers(brokers: list[Broker]) -> None:
    for broker in brokers:
        broker.launch()
    for broker in brokers:
        await asyncio.to_thread(broker.wait_until_ready)
