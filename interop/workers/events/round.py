"""Plays the plan of one round on topics of its own, and collects each subscription's history."""

import asyncio
import json
import random
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from dataclasses import fields
from pathlib import Path
from typing import Any

from danube_tasks import Client, DanubeError
from lab import PATIENCE_S, POLL_S, Package

from .consumers import Supervisor
from .history import FAILURES, Entry, History, Position, Record
from .plan import BATCH_SIZE, BATCHES, KEYS, Event, Plan, Subscription
from .site import Site

PARTITIONS = 3
#: A dead handler keeps its events this long. A live one must not lose them on a busy machine, because that uses attempts.
HANDLER_LEASE_S = 15
#: A loop loses its events with its connection.
LOOP_ACK_TIMEOUT_S = 600
ROUND_LIMIT_S = 3 * PATIENCE_S
LULL_S = 0.25
LULL_MAX_S = 2
#: How long a blocked subscription gets to deliver what it must not.
TEMPTATION_S = 0.3
#: A subscription with so many failures of one event makes no progress.
FAILURES_MAX = 30
RECORD_FIELDS = {field.name for field in fields(Record)}


class Stuck(Exception):
    pass


class Round:
    def __init__(self, name: str, plan: Plan, site: Site, client: Client, directory: Path) -> None:
        self.plan = plan
        self.counts: Counter[str] = Counter()
        #: Why the round has not ended, if it has not.
        self.problem: str | None = None
        self._site = site
        self._client = client
        self._publisher = client
        self._resources = AsyncExitStack()
        self._directory = directory
        self._topic = f"/default/{name}/first/orders"
        self._later_topic = f"/default/{name}/later/orders"
        self._consumed = f"/default/{name}/*/orders" if plan.layout == "pattern" else self._topic
        self._topics: list[str] = []
        self._published: dict[int, Position] = {}
        self._next_number = len(plan.events)
        self._replayed: dict[str, set[Position]] = {}
        self._supervisors: dict[str, list[Supervisor]] = {}
        self._lines: list[dict[str, Any]] = []
        self._read_length = 0
        directory.mkdir()
        (directory / "records").touch()
        (directory / "plan").write_text("\n".join(map(repr, [plan.layout, plan.preset, *plan.subscriptions, *plan.events])))

    async def play(self, packages: dict[str, Package], dice: random.Random) -> list[History]:
        await self._create_topic(self._topic)
        for subscription in self.plan.subscriptions:
            await self._create_subscription(subscription)
            self._supervisors[subscription.name] = [
                Supervisor(self._site, packages[each.package], self._directory, each, self._consumed, subscription.name)
                for each in subscription.consumers
            ]
        supervisors = [supervisor for some in self._supervisors.values() for supervisor in some]
        self._site.observers.append(self._mark)
        if self._site.down:
            self._mark("outage")
        try:
            async with self._resources, asyncio.TaskGroup() as group:
                running = [group.create_task(supervisor.run(self._mark_launch)) for supervisor in supervisors]
                await self._run_until_drained(dice)
                for task in running:
                    task.cancel()
        finally:
            self._site.observers.remove(self._mark)
        self.counts["starts of consumers"] += sum(supervisor.starts for supervisor in supervisors)
        return await self._histories()

    async def _run_until_drained(self, dice: random.Random) -> None:
        fault: asyncio.Task[None] | None = None

        def strike() -> None:
            nonlocal fault
            partition = self._published[0].partition
            fault = asyncio.create_task(self._site.strike(partition, random.Random(dice.random())))

        try:
            async with asyncio.timeout(ROUND_LIMIT_S), asyncio.TaskGroup() as group:
                await self._publish(self._topic, self.plan.events[:BATCH_SIZE])
                for subscription in self.plan.subscriptions:
                    self._supervisors[subscription.name][0].join()
                traffic = group.create_task(self._make_traffic(strike, random.Random(dice.random())))
                for subscription in self.plan.subscriptions:
                    group.create_task(self._follow_plot(subscription, traffic, random.Random(dice.random())))
        except* (TimeoutError, Stuck) as stuck:
            self.problem = f"{stuck.exceptions[0]!r}\n{await self._site.ctl('topics', 'why', self._consumed)}"
        if fault:
            await fault

    async def _make_traffic(self, strike: Callable[[], None], dice: random.Random) -> None:
        """Publishes the further batches, and disturbs consumers and brokers while they work on each."""
        for batch in range(BATCHES):
            events = self.plan.events[batch * BATCH_SIZE : (batch + 1) * BATCH_SIZE]
            if batch == 0:
                async for _ in self._polls():
                    if self._read("saw"):
                        break
            elif batch == BATCHES - 1 and self.plan.layout == "pattern":
                await self._add_topic_during_absence(events, dice)
            else:
                if batch == 1 and self.plan.layout == "partitioned":
                    await self._add_partition()
                await self._publish(self._topic, events)
            if batch == self.plan.broker_fault_at:
                strike()
            for subscription in self.plan.subscriptions:
                await asyncio.sleep(dice.uniform(0, 0.04))
                await self._disturb(subscription, subscription.disturbances[batch])
                self._supervisors[subscription.name][-1].join()
            await asyncio.sleep(dice.uniform(0, 0.5))

    async def _add_partition(self) -> None:
        """Moves keys between partitions. A new client follows at once, while the earlier events are still unfinished."""
        await self._site.ctl("topics", "configure", self._topic, f"--partitions={PARTITIONS}")
        client = Client(self._site.brokers[0].url, timeout=PATIENCE_S)
        self._publisher = await self._resources.enter_async_context(client)

    async def _disturb(self, subscription: Subscription, disturbance: str) -> None:
        if not disturbance:
            return
        supervisor = self._supervisors[subscription.name][0]
        self._mark(disturbance, subscription)
        if disturbance == "kill":
            supervisor.kill()
        else:
            await self._leave(subscription, [supervisor])
            supervisor.join()

    async def _leave(self, subscription: Subscription, supervisors: list[Supervisor]) -> None:
        if subscription.plot == "seek":
            # A consumer that holds an event does not leave.
            async for _ in self._polls():
                if (self._directory / f"held-{subscription.name}").exists():
                    break
        await asyncio.gather(*(supervisor.leave() for supervisor in supervisors))

    async def _add_topic_during_absence(self, events: list[Event], dice: random.Random) -> None:
        """Only the consumers of one subscription are away."""
        absent = dice.choice(self.plan.subscriptions)
        self._mark("leave", absent)
        await self._leave(absent, self._supervisors[absent.name])
        await self._create_topic(self._later_topic)
        await self._publish(self._later_topic, events)
        for supervisor in self._supervisors[absent.name]:
            supervisor.join()

    async def _follow_plot(self, subscription: Subscription, traffic: asyncio.Task[None], dice: random.Random) -> None:
        if subscription.plot == "block":
            await self._block_and_release(subscription, dice)
        elif subscription.plot == "seek":
            await self._seek(subscription, dice)
        await traffic
        await self._drain(subscription)
        if subscription.plot in ("replay", "crash"):
            await self._replay(subscription)
            await self._drain(subscription)

    async def _block_and_release(self, subscription: Subscription, dice: random.Random) -> None:
        culprit = self._published[subscription.culprit]
        async for _ in self._lulls(subscription):
            blocked = _blocked(await self._describe(subscription, self._topic))
            if culprit in blocked:
                break
            await self._release(subscription, blocked)
        newer = [Event(self._next_number + index, key, "paid", 0) for index, key in enumerate(KEYS)]
        self._next_number += len(newer)
        for event in newer:
            self._mark("published", subscription, number=event.number)
        await self._publish(self._topic, newer)
        await asyncio.sleep(TEMPTATION_S)
        self._mark("release", subscription, culprit)
        self._open_gate(f"fixed-{subscription.name}")
        # `_drain` retries the event otherwise. Without retries, any disturbance would then make a dead letter.
        if subscription.retries and dice.random() < 0.5:
            policy = ["--poison-policy=dead_letter", f"--dead-letter-topic={self._topic}-dlq"]
            await self._site.ctl("topics", "set-failure-policy", self._topic, "-s", subscription.name, *policy)

    async def _release(self, subscription: Subscription, blocked: list[Position]) -> None:
        """Retries the events that block a subscription. Without retries, a disturbance blocks healthy ones too."""
        for position in blocked:
            try:
                await self._client.retry(str(position), subscription=subscription.name)
                self.counts["blocked events retried"] += 1
            except DanubeError:
                # The caller looks again.
                self.counts["retries that failed"] += 1

    async def _seek(self, subscription: Subscription, dice: random.Random) -> None:
        async for _ in self._polls():
            if any(line["fate"] == "hold" for line in self._read("saw", subscription)):
                break
        await asyncio.sleep(dice.uniform(0, 0.3))
        partition = self._published[subscription.culprit].partition
        positions = sorted(position for position in self._published.values() if position.partition == partition)
        target = dice.choice([positions[0], positions[-1], positions[-1], dice.choice(positions)])
        self._mark("seek", subscription, target)
        await self._site.ctl("topics", "seek", partition, "-s", subscription.name, f"--to=offset:{target.offset}", "--yes")
        self._mark("sought", subscription, target)
        self._open_gate(f"held-{subscription.name}")

    async def _replay(self, subscription: Subscription) -> None:
        self._replayed[subscription.name] = (await self._dead_letters([self._topic])).get(subscription.name, set())
        self._open_gate(f"fixed-{subscription.name}")
        await self._site.ctl("topics", "replay-dlq", self._topic, "-s", subscription.name, "--yes")

    async def _drain(self, subscription: Subscription) -> None:
        for topic in self._topics:
            async for _ in self._lulls(subscription):
                partitions = await self._describe(subscription, topic)
                is_complete = len(partitions) == (PARTITIONS if self.plan.layout == "partitioned" else 1)
                if is_complete and all(partition["why_code"] == "drained" for partition in partitions):
                    break
                if subscription.plot == "block":
                    await self._release(subscription, _blocked(partitions))

    async def _lulls(self, subscription: Subscription) -> AsyncIterator[None]:
        """Yields while the subscription's consumers record nothing, at growing intervals. Asking the broker is costly."""
        count = -1
        due = 0.0
        pause_s = LULL_S
        async for _ in self._polls():
            previous = count
            count = len(self._read(None, subscription))
            if count != previous:
                pause_s = LULL_S
            elif time.monotonic() >= due:
                yield
                pause_s = min(2 * pause_s, LULL_MAX_S)
            else:
                continue
            due = time.monotonic() + pause_s

    async def _polls(self) -> AsyncIterator[None]:
        while True:
            yield
            await asyncio.sleep(POLL_S)
            failures = Counter((line["subscription"], line["task"]) for line in self._read("saw") if line["fate"] in FAILURES)
            for (name, task), count in failures.most_common(1):
                if count > FAILURES_MAX:
                    raise Stuck(f"{task} has failed {count} times in {name}")

    async def _create_topic(self, topic: str) -> None:
        flags = [f"--intent={'audit_log' if self.plan.preset == 'audit_log' else 'event_stream'}", "--if-not-exists"]
        if self.plan.layout == "partitioned":
            flags.append(f"--partitions={PARTITIONS - 1}")
        if self.plan.preset == "ordered":
            flags.append("--ordered")
        await self._site.ctl("topics", "create", topic, *flags)
        self._topics.append(topic)

    async def _create_subscription(self, subscription: Subscription) -> None:
        target = [self._topic, f"--subscription={subscription.name}"]
        flags = [f"--type={subscription.type}", "--if-not-exists"]
        if subscription.declares_order:
            flags.append("--ordered")
        if subscription.kinds:
            flags.append(f"--filter=kind={','.join(subscription.kinds)}")
        await self._site.ctl("topics", "create-subscription", *target, *flags)
        policy = [
            f"--max-redelivery-count={subscription.retries}",
            f"--ack-timeout-ms={HANDLER_LEASE_S if subscription.has_handlers else LOOP_ACK_TIMEOUT_S}s",
            "--base-redelivery-delay-ms=20",
            f"--poison-policy={'block' if subscription.plot == 'block' else 'dead_letter'}",
        ]
        await self._site.ctl("topics", "set-failure-policy", *target, *policy)

    async def _publish(self, topic: str, events: list[Event]) -> None:
        async def publish(event: Event) -> None:
            data = {"number": event.number, "pause_ms": event.pause_ms, "fates": event.fates}
            message_id = await self._publisher.publish(topic, data, key=event.key, attributes={"kind": event.kind})
            self._published[event.number] = Position.parse(message_id)

        await asyncio.gather(*map(publish, events))

    async def _describe(self, subscription: Subscription, topic: str) -> list[Any]:
        described = await self._site.ctl_json("topics", "describe", topic)
        return [partition for partition in described["subscriptions"] if partition["name"] == subscription.name]

    async def _peek(self, partition: str) -> list[Any]:
        """Returns all messages. A round has far fewer than the count."""
        return await self._site.ctl_json("topics", "peek", partition, "--from=earliest", "--count=1000")

    async def _dead_letters(self, topics: list[str]) -> dict[str, set[Position]]:
        found: dict[str, set[Position]] = {}
        for topic in topics:
            for message in await self._peek(f"{topic}-dlq"):
                attributes = message["attributes"]
                position = Position(attributes["x-original-topic"], int(attributes["x-original-topic-offset"]))
                found.setdefault(attributes["x-original-subscription"], set()).add(position)
        return found

    async def _histories(self) -> list[History]:
        log: list[Entry] = []
        types: dict[str, set[str]] = {subscription.name: set() for subscription in self.plan.subscriptions}
        for topic in self._topics:
            described = await self._site.ctl_json("topics", "describe", topic)
            for subscription in described["subscriptions"]:
                types[subscription["name"]].add(subscription["type"])
            for partition in described["partitions"]:
                log += [_entry(partition["name"], message) for message in await self._peek(partition["name"])]
        dead_letters = await self._dead_letters(self._topics)
        return [
            History(
                subscription,
                published=set(self._published),
                log=log,
                records=[_record(line) for line in self._read(None, subscription)],
                dead_letters=dead_letters.get(subscription.name, set()),
                replayed=self._replayed.get(subscription.name, set()),
                types=types[subscription.name],
            )
            for subscription in self.plan.subscriptions
        ]

    def _open_gate(self, name: str) -> None:
        (self._directory / name).touch()

    def _mark(self, what: str, subscription: Subscription | None = None, position: Position | None = None, **more: int) -> None:
        line = {"what": what, "subscription": subscription and subscription.name, "task": position and str(position), **more}
        with (self._directory / "records").open("ab", buffering=0) as records:
            records.write(f"{json.dumps(line)}\n".encode())

    def _mark_launch(self, pid: int) -> None:
        self._mark("launched", pid=pid)

    def _read(self, what: str | None, subscription: Subscription | None = None) -> list[dict[str, Any]]:
        with (self._directory / "records").open("rb") as records:
            records.seek(self._read_length)
            complete, newline, _ = records.read().rpartition(b"\n")
        self._read_length += len(complete) + len(newline)
        self._lines += map(json.loads, complete.splitlines())
        lines = [line for line in self._lines if what in (None, line["what"])]
        return [line for line in lines if not subscription or line["subscription"] in (None, subscription.name)]


def _blocked(partitions: list[Any]) -> list[Position]:
    return [Position(each["topic"], failed["offset"]) for each in partitions for failed in each["failing"] if failed["blocked"]]


def _entry(partition: str, message: Any) -> Entry:
    attributes = message["attributes"]
    number = json.loads(message["payload"])["number"]
    replayed_for = attributes.get("x-danube-replayed-subscription")
    return Entry(Position(partition, message["offset"]), number, message["routing_key"], attributes["kind"], replayed_for)


def _record(line: dict[str, Any]) -> Record:
    position = Position.parse(line["task"]) if line.get("task") else None
    return Record(position=position, **{name: value for name, value in line.items() if name in RECORD_FIELDS})
