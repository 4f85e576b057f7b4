"""Plays DANUBE_TEST_ROUNDS rounds. DANUBE_TEST_SEED repeats their plans and faults, but not their timing.

A round is one run of an agent, with at least one fault between its submit and its approval. Rounds overlap in waves. A wave must
finish after its last fault, because another restart could wake a stranded parent and so hide it. Each round also sends messages
to one of a few sessions, before and after its fault.
"""

import asyncio
import json
import logging
import os
import random
import shutil
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import BinaryIO

from danube_tasks import Client, Refused
from lab import PATIENCE_S, POLL_S, ROUNDS

from . import session_checks
from .checks import STATES, Record, Round, violations
from .readers import read_as_browser, read_with_client
from .senders import Senders
from .site import AGENTS, PARTITIONS, SESSIONS, WORKFLOWS, Site

SEED = os.environ.get("DANUBE_TEST_SEED") or str(random.randrange(1 << 32))
DEFAULT_ROUNDS = 100
ROUNDS_PER_FAULT = 3
ROUNDS_PER_WAVE = 60
# A multiple of the rounds per fault.
ROUNDS_PER_DEPLOY = 12
# A run of this length fails unless its sessions have done all that the checks are about.
LONG_RUN_ROUNDS = 30
# After a death the worker's tasks run alone, so a wave can take long to finish.
WAVE_LIMIT_S = 2 * PATIENCE_S
# The longest pause before a round begins, and before its hint.
STAGGER_S = 0.3
HINT_DELAY_S = 3
# The approval follows a fault so late that later ones strike the last steps.
APPROVAL_DELAY_S = 2
QUESTIONS_PER_WORKFLOW = 3


class Soak:
    def __init__(self, site: Site, client: Client, records: BinaryIO) -> None:
        self.site, self.client, self.counts = site, client, site.counts
        self.rounds: list[Round] = []
        self.senders = Senders(client, self._read_records)
        self._records = records
        self._unread = b""
        self._awaiting_fault: list[asyncio.Event] = []

    async def play_wave(self, size: int) -> None:
        first = len(self.rounds)
        with suppress(TimeoutError):
            async with asyncio.timeout(None) as limit, asyncio.TaskGroup() as group:
                watching = group.create_task(self.senders.watch_names())
                talks = []
                for count in range(1, size + 1):
                    dice = random.Random(f"{SEED} {len(self.rounds)}")
                    await asyncio.sleep(dice.uniform(0, STAGGER_S))
                    played = await self._submit(dice)
                    has_struck = asyncio.Event()
                    self._awaiting_fault.append(has_struck)
                    group.create_task(self._follow(played, has_struck, dice))
                    talk = self.senders.play_round(played.number, has_struck, random.Random(dice.random()))
                    talks.append(group.create_task(talk))
                    if count % ROUNDS_PER_FAULT == 0 or count == size:
                        await asyncio.sleep(dice.uniform(0, STAGGER_S))
                        if count % ROUNDS_PER_DEPLOY == 0:
                            await self._strike_during_faulty_release()
                        else:
                            await self.site.strike()
                        while self._awaiting_fault:
                            self._awaiting_fault.pop().set()
                await self.site.recover()
                limit.reschedule(asyncio.get_running_loop().time() + WAVE_LIMIT_S)
                await asyncio.gather(*talks)
                await self.senders.finish_wave(len(self.rounds))
                watching.cancel()
        await self.check(self.rounds[first:])
        assert not limit.expired(), "a signal or a reader has not finished"

    async def check(self, rounds: list[Round]) -> None:
        self._read_records()
        found = []
        for played in rounds:
            if violated := list(violations(played)):
                found += [f"round {played.number}, {played.task}: {violation}" for violation in violated]
                found.append(await self._describe(played.task))
        for name, session in self.senders.sessions.items():
            if violated := list(session_checks.violations(session)):
                found += [f"session {name}: {violation}" for violation in violated]
                found.append(await self._describe(f"{SESSIONS}@name:{name}"))
        assert not found, "\n".join(found)

    async def drain(self) -> None:
        """Waits until every task has run, so that a doubled one has left its record."""
        async with asyncio.timeout(PATIENCE_S):
            for queue in PARTITIONS:
                while await self.client.tasks(queue):
                    await asyncio.sleep(0.2)

    def count(self) -> None:
        for session in self.senders.sessions.values():
            self.counts.update(session_checks.events(session))
        for played in self.rounds:
            runs = Counter(record.name for record in played.records if record.what == "ran")
            self.counts["steps"] += len(runs)
            self.counts["runs of steps that were not recorded"] += runs.total() - len(runs)
            self.counts["deliveries of agents"] += len(played.recorded("task", "agent"))
            self.counts["deferred tasks"] += len(played.deferred)
            self.counts["held agents"] += played.was_held
            patches = {record.name: record.value for record in played.records if record.name.startswith("patched: ")}
            self.counts.update(f"patches that were {answer}".lower() for answer in patches.values())
            self.counts["questions"] += len(played.answers)
            self.counts["children"] += played.children
            self.counts["readers"] += len(played.readers)
            begun = [event.part for event in played.readers["late"] if event.kind == "begin"]
            self.counts["parts that began again"] += len(begun) - len(set(begun))

    async def _strike_during_faulty_release(self) -> None:
        """The last round is a workflow that has not been approved, so the fault meets at least one held task."""
        last = self.rounds[-1]
        await self._until_recorded(last, "got", "plan")
        unfinished = [played for played in self.rounds if played.is_workflow and played.result is None]
        renamed = [played for played in unfinished if played.recorded("got", "plan")]
        for played in renamed:
            played.is_renamed = True
        await self.site.deploy([played.number for played in renamed])
        await self.client.signal(last.task, "wake")
        deadline = time.monotonic() + WAVE_LIMIT_S
        while not last.was_held:
            assert time.monotonic() < deadline, f"round {last.number} is not held: {await self._describe(last.task)}"
            await asyncio.sleep(0.2)
            await self._note_holds()
        await self.site.strike()
        await self.site.deploy([])

    async def _note_holds(self) -> None:
        held = {info.id for info in await self.client.tasks(WORKFLOWS, state="held")}
        for played in self.rounds:
            played.was_held = played.was_held or played.task in held

    async def _until_recorded(self, played: Round, what: str, name: str) -> None:
        async with asyncio.timeout(WAVE_LIMIT_S):
            while not played.recorded(what, name):
                await asyncio.sleep(POLL_S)
                self._read_records()

    async def _cancel(self, task: str) -> None:
        """Repeats a cancellation that a broker's outage has left incomplete."""
        while True:
            try:
                await self.client.cancel(task)
                return
            except Refused as refusal:
                if refusal.reason != "cancel_incomplete":
                    raise
                await asyncio.sleep(0.2)

    async def _signal(self, task: str, name: str, value: str | bool) -> None:
        try:
            await self.client.signal(task, name, value)
        except Refused:
            # The response can be lost, and the repeat find that the signal has let the task end.
            if (await self.client.get(task)).state not in ("done", "blocked", "dead_lettered"):
                raise

    async def _answer_questions(self, played: Round, has_struck: asyncio.Event, dice: random.Random) -> None:
        """Answers each question, repeats that and contradicts it. Each later question gets a wrong answer to it first."""
        earlier: list[str] = []
        for name, answer in played.answers.items():
            while not (asked := played.recorded("asked", name)):
                await asyncio.sleep(POLL_S)
                self._read_records()
            if len(earlier) == 1:
                await has_struck.wait()
            for signal in earlier:
                await self._signal(played.task, signal, not answer)
            # Without a pause, the answer often arrives while `notify` is still running.
            await asyncio.sleep(dice.choice([0, 0, STAGGER_S]))
            earlier.append(asked[0].value)
            for value in (answer, answer, not answer):
                await self._signal(played.task, asked[0].value, value)
            self.counts["repeated and late answers"] += 1 + len(earlier)

    async def _submit(self, dice: random.Random) -> Round:
        played = Round(len(self.rounds), children=dice.choice([1, 3, 3, 8, 20]))
        played.is_workflow = played.number % ROUNDS_PER_FAULT != 0
        played.sandbox_end = dice.choice(list(STATES))
        if played.is_workflow:
            first = dice.randrange(2)
            played.answers = {f"refund {number}": number % 2 == first for number in range(QUESTIONS_PER_WORKFLOW)}
        self.rounds.append(played)
        plan = {
            "round": played.number,
            "release": self.site.release,
            "children": played.children,
            "questions": len(played.answers),
            "steps": dice.randrange(6),
            "words": dice.randrange(1, 12),
            "pause_ms": dice.choice([0, 5, 30, 100]),
            "sleep_ms": dice.choice([1, 100, 1000]),
        }
        queue = WORKFLOWS if played.is_workflow else AGENTS
        played.task = await self.client.submit(queue, plan)
        played.sandbox = await self.client.submit(queue, {**plan, "is_sandbox": True})
        return played

    async def _follow(self, played: Round, has_struck: asyncio.Event, dice: random.Random) -> None:
        async def send(name: str, delay_s: float) -> None:
            await asyncio.sleep(delay_s)
            played.signals[name] = f"{name} {played.number}"
            await self._signal(played.task, name, played.signals[name])

        async def end_sandbox(delay_s: float) -> None:
            await has_struck.wait()
            await asyncio.sleep(delay_s)
            await self._until_recorded(played, "task", "sandbox")
            self._read_records()
            played.records_before_end = len(played.records)
            if played.sandbox_end == "cancelled":
                await self._cancel(played.sandbox)
            else:
                await self._signal(played.sandbox, "end", played.sandbox_end)

        async def approve(delay_s: float) -> None:
            await has_struck.wait()
            await send("approval", delay_s)

        async def finish() -> None:
            played.result = await self.client.result(played.task)

        addresses = [broker.http for broker in self.site.brokers]
        played.readers = {"client": [], "browser": []}
        await asyncio.gather(
            send("hint", dice.uniform(0, HINT_DELAY_S)),
            approve(dice.uniform(0, APPROVAL_DELAY_S)),
            self._answer_questions(played, has_struck, random.Random(dice.random())),
            end_sandbox(dice.uniform(0, APPROVAL_DELAY_S)),
            read_with_client(self.client, played.task, played.readers["client"], dice),
            read_as_browser(addresses, played.task, played.readers["browser"], dice),
            finish(),
        )
        await read_with_client(self.client, played.task, played.readers.setdefault("late", []), dice)
        with suppress(TimeoutError):
            for name in ("successor", *played.deferred):
                await self._until_recorded(played, "task", name)

    def _read_records(self) -> None:
        *lines, self._unread = (self._unread + self._records.read()).split(b"\n")
        for fields in map(json.loads, lines):
            if "session" in fields:
                note = session_checks.Note(fields["what"], fields["task"], fields["chain"], fields["position"], fields["value"])
                self.senders.add_note(fields["session"], note)
                continue
            record = Record(fields["what"], fields["task"], fields["delivery"], fields["name"], fields["value"])
            self.rounds[fields["round"]].records.append(record)

    async def _describe(self, task: str) -> str:
        try:
            return str(await asyncio.to_thread(self.site.brokers[0].ctl, "tasks", "get", task))
        except AssertionError as error:
            return str(error)


async def play(site: Site, records: BinaryIO, rounds: int) -> None:
    began = time.monotonic()
    async with Client(site.brokers[0].url, timeout=PATIENCE_S) as client:
        soak = Soak(site, client, records)
        while left := rounds - len(soak.rounds):
            await soak.play_wave(min(left, ROUNDS_PER_WAVE))
            print(f"{len(soak.rounds)} rounds in {time.monotonic() - began:.0f} s", flush=True)
        await soak.drain()
        await soak.check(soak.rounds)
        soak.count()
    missing = [event for event in session_checks.REQUIRED if not site.counts[event]]
    assert rounds < LONG_RUN_ROUNDS or not missing, f"the run has had no {missing}"


def main() -> None:
    logging.getLogger("danube_tasks").setLevel(logging.CRITICAL)
    directory = Path(tempfile.mkdtemp(prefix="danube-agents-"))
    counts: Counter[str] = Counter()
    print(f"DANUBE_TEST_SEED={SEED}", flush=True)
    try:
        with ExitStack() as stack:
            records = stack.enter_context((directory / "records").open("a+b", buffering=0))
            site = Site(stack, directory, random.Random(SEED), counts)
            asyncio.run(play(site, records, ROUNDS or DEFAULT_ROUNDS))
    except BaseException:
        print(f"DANUBE_TEST_SEED={SEED} has failed. The records and logs are in {directory}", file=sys.stderr)
        raise
    finally:
        print(*(f"{count:8} {name}" for name, count in sorted(counts.items())), sep="\n", flush=True)
    shutil.rmtree(directory)


main()
