"""Handlers that crash, hang and fork run among healthy ones, on workers that are restarted when they die.

DANUBE_TEST_ROUNDS is the number of rounds; by default each fault occurs once with and once without `--processes`.
DANUBE_TEST_SEED repeats their order. Healthy tasks have no time limit, which a slow machine could make them exceed.
"""

import asyncio
import os
import random
import resource
import signal
import sys
from collections import Counter
from dataclasses import dataclass

from danube_tasks import TaskFailed, TaskInfo
from lab import PATIENCE_S, ROUNDS, Lab, Process, until

SEED = os.environ.get("DANUBE_TEST_SEED") or str(random.randrange(1 << 32))
ROUNDS_AT_A_TIME = 16
HEALTHY_PER_ROUND = 5

RETRIES = {"once": 1, "twice": 2, "timed": 1}
CRASHES = {"kill": "SIGKILL", "segfault": "SIGSEGV", "exit": "exit code 3"}
HANGS = ("hang", "block", "spin", "stray")
FAULTS = (*CRASHES, *HANGS, "fork")


@dataclass(frozen=True)
class Job:
    queue: str
    do: str
    ms: int
    number: int


@dataclass(frozen=True)
class Round:
    has_children: bool
    fault: str
    jobs: list[Job]


def _plan(dice: random.Random) -> list[Round]:
    # Only a child process can be stopped in a CPU loop.
    kinds = [(has_children, fault) for has_children in (False, True) for fault in FAULTS if has_children or fault != "spin"]
    rounds: list[Round] = []
    while len(rounds) < (ROUNDS or len(kinds)):
        # Each retry of a crash waits for a lease to expire, so the first pass has only one.
        culprit_queues = ["once", "twice"] if rounds else ["once"]
        for has_children, fault in dice.sample(kinds, len(kinds)):
            actions = [(dice.choice(["once", "twice"]), "work") for _ in range(HEALTHY_PER_ROUND)]
            actions.insert(dice.randrange(len(actions)), ("timed" if fault in HANGS else dice.choice(culprit_queues), fault))
            jobs = [Job(queue, do, dice.choice([0, 10, 50, 200]), dice.randrange(1 << 30)) for queue, do in actions]
            rounds.append(Round(has_children, fault, jobs))
    return rounds[: ROUNDS or None]


class Soak:
    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        self.counts: Counter[str] = Counter()
        self._turns = asyncio.Semaphore(ROUNDS_AT_A_TIME)

    def prefix(self, has_children: bool) -> str:
        return self.lab.queue + ("-children" if has_children else "-plain")

    async def supervise(self, has_children: bool, finished: asyncio.Future[None]) -> None:
        """Keeps one worker command running until the rounds have finished, and then shuts it down."""
        flags = ["--processes", "3"] if has_children else []
        while not finished.done():
            process = await self.lab.worker("soak", "--grace", "100ms", *flags, QUEUE=self.prefix(has_children))
            ended = asyncio.create_task(process.ended(limit_s=None))
            await asyncio.wait([ended, finished], return_when=asyncio.FIRST_COMPLETED)
            if process.is_running:
                await _shut_down(self.lab, process)
            else:
                self.lab.test.assertFalse(has_children, "the supervisor has died")
                self.lab.test.assertIn(await ended, (-signal.SIGKILL, -signal.SIGSEGV, 3), process.output)
                self.counts["restarts"] += 1

    async def play(self, played: Round) -> None:
        async with self._turns:
            queue = self.prefix(played.has_children)
            tasks = [await self.lab.client.submit(f"{queue}-{job.queue}", vars(job)) for job in played.jobs]
            for job, task in zip(played.jobs, tasks, strict=True):
                info = await self._ended(task)
                try:
                    self._check(job, info, played.has_children)
                except AssertionError as error:
                    error.add_note(f"DANUBE_TEST_SEED={SEED}: {job} ended as {info} after {info.history}")
                    raise
            self.counts["rounds"] += 1

    async def _ended(self, task: str) -> TaskInfo:
        try:
            await self.lab.client.result(task, timeout=2 * PATIENCE_S)
        except TaskFailed:
            pass
        except TimeoutError as error:
            error.add_note(f"DANUBE_TEST_SEED={SEED}: {await self.lab.client.get(task)}")
            raise
        return await self.lab.client.get(task)

    def _check(self, job: Job, info: TaskInfo, has_children: bool) -> None:
        test = self.lab.test
        errors = [past.error for past in info.history if past.error]
        # No worker reports a death, so it has no type.
        deaths = [error for error in errors if not error.type]
        if has_children:
            test.assertEqual(deaths, [])
        if job.do in ("work", "fork"):
            test.assertEqual((info.state, info.result, errors), ("done", job.number * 2, deaths))
            self.counts["healthy tasks done"] += 1
            self.counts["of them on their last attempt"] += len(errors) == RETRIES[job.queue]
            return
        test.assertEqual((info.state, len(errors)), ("dead_lettered", RETRIES[job.queue] + 1))
        if job.do in HANGS:
            # A neighbour's crash can take one attempt, after which the task runs alone.
            test.assertLessEqual(len(deaths), 1)
            # Python only logs a stray error, and on a slow machine the time limit can precede it.
            for error in errors:
                is_stray = job.do == "stray" and error.message == "the stray error"
                test.assertTrue(is_stray or error in deaths or error.type == "TimeoutError", error)
        elif has_children:
            for error in errors:
                test.assertEqual(error.type, "WorkerCrashed")
                test.assertIn(CRASHES[job.do], error.message)
        else:
            test.assertEqual(errors, deaths)
            test.assertIn("ran alone", errors[-1].message)
        self.counts["culprits dead"] += 1


async def _shut_down(lab: Lab, process: Process) -> None:
    # A signal ends a process that is still starting.
    await process.prints("started on", times=len(RETRIES))
    process.send(signal.SIGTERM)
    lab.test.assertEqual(await process.ended(), 0)


async def no_healthy_task_becomes_a_dead_letter_among_misbehaving_ones(lab: Lab) -> None:
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    soak = Soak(lab)
    for has_children in (False, True):
        for name, retries in RETRIES.items():
            await lab.create_queue_for_deaths(f"{soak.prefix(has_children)}-{name}", retries)
    finished = asyncio.get_running_loop().create_future()
    async with asyncio.TaskGroup() as group:
        for has_children in (False, False, True):
            group.create_task(soak.supervise(has_children, finished))
        await asyncio.wait([group.create_task(soak.play(played)) for played in _plan(random.Random(SEED))])
        finished.set_result(None)
    await until(lambda: not any(process.has_survivors for process in lab.processes))
    print(f"{lab.package.name}, DANUBE_TEST_SEED={SEED}: {dict(soak.counts)}", file=sys.stderr)
