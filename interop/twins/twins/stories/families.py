"""Durable tasks: steps, signals, output and children."""

import itertools
from collections.abc import Iterator
from typing import Any

from ..side import Side, topic_of
from ..story import HOURS_MS, Skip, operation
from .tasks import QueueStory
from .topics import UNFINISHED, Lease, encoded


def is_outcome_due(side: Side, parent: Any, child: str, sought_at_ms: float) -> bool:
    topic, offset = child.split("@")
    last_retry = side.client.http("POST", f"/topics{topic}:results", {"offsets": [int(offset)]})["tasks"][0]
    if last_retry["state"] == "dead_lettered" and parent.get("retry_of"):
        # A retry waits ten minutes for a child that was already dead. A seek starts the retry again, and with it that wait.
        events = side.get(f"/tasks{parent['retry_of']}")["events"]
        retried_at = next(event["at"] for event in events if event["kind"] == "retried" and event["detail"] == parent["id"])
        return last_retry["since"] > max(retried_at, sought_at_ms)
    return last_retry["state"] not in UNFINISHED


def lacks_untaken_signals(side: Side, task: str) -> bool:
    """A finished task reports them a moment after its end. Only the named tasks of these stories take signals."""
    found = side.get(f"/tasks{task}")
    if any(map(found.get, ["untaken_signals", "continued_as", "task_name"])) or not found.get("steps"):
        return False
    return any(entry["kind"] == "signal" and not entry.get("tag") for entry in side.get(f"/tasks{task}:steps")["entries"])


class Families(QueueStory):
    #: Whether the end of a task can publish another one to its queue.
    ack_may_publish = False

    def begin(self) -> None:
        super().begin()
        self.has_spawned = False
        self.salts: dict[tuple[Side, str], dict[str, int]] = {}
        self.with_logs: set[str] = set()
        self.signalled: set[str] = set()
        for topic in [self.topic, f"/{self.name}/tools"][: self.one_of(1, 2)]:
            self.create(topic)
            self.subscribe(topic, "workers")

    def changed(self) -> None:
        if self.has_spawned or self.signalled:
            self.await_background_work()

    def comparable(self, tasks: list[Any]) -> list[Any]:
        for task in tasks:
            if task["state"] == "parked":
                # Allowed.CONNECTIONS: after its reason comes what the last check of its children has found.
                task["detail"] = task["detail"].partition("; ")[0]
        return tasks

    def background_work(self, side: Side, unfinished: list[Any]) -> Iterator[str]:
        yield from super().background_work(side, unfinished)
        unfinished_ids = {task["id"] for task in unfinished}
        self.signalled.update(side.normalize(task["id"]) for task in unfinished if task.get("retry_of") or task.get("first_task"))
        for task in set(map(side.localize, self.signalled)) - unfinished_ids:
            if lacks_untaken_signals(side, task):
                yield f"{task} does not report its untaken signals"
        for parent in unfinished:
            if not self.has_spawned or not (parent.get("steps") or parent.get("retry_of")):
                continue
            entries = side.get(f"/tasks{parent['id']}:steps")["entries"]
            kinds = [entry["kind"] for entry in entries]
            if kinds.count("spawn") != kinds.count("spawned"):
                yield f"{parent['id']} has not published its children"
            joined = {(entry["index"], entry.get("child", 0)) for entry in entries if entry["kind"] == "outcome"}
            for entry in entries:
                for number, child in enumerate(entry.get("children", [])):
                    if (entry["index"], number) in joined or child in unfinished_ids:
                        continue
                    if is_outcome_due(side, parent, child, self.sought_at_ms.get(parent["id"].split("@")[0], 0)):
                        yield f"{parent['id']} lacks the outcome of {child}"

    def steps(self, task: str) -> list[Any]:
        def read(side: Side) -> Any:
            response = side.get(side.localize(f"/tasks{task}:steps"))
            for entry in response["entries"]:
                if entry.get("tag") == "key":
                    # Allowed.OFFSETS: a salt consists of offsets. Equal ones get equal numbers.
                    salts = self.salts.setdefault((side, topic_of(task)), {})
                    entry["value"]["text"] = f"salt {salts.setdefault(entry['value']['text'], len(salts))}"
            entries = []
            for kind, group in itertools.groupby(response["entries"], lambda entry: entry["kind"]):
                run = list(group)
                if kind == "outcome":
                    # Children that end together, as in a purge, are reported in any order.
                    positions = [entry["position"] for entry in run]
                    run.sort(key=lambda entry: (entry["index"], entry.get("child", 0)))
                    run = [{**entry, "position": position} for entry, position in zip(run, positions, strict=True)]
                entries += run
            return {**response, "id": task, "entries": entries}

        response = self.read(f"GET /tasks{task}:steps", read)
        return response["entries"] if response else []

    def output(self, task: str) -> None:
        def read(side: Side) -> Any:
            events: list[Any] = []
            after = ""
            while page := side.client.rpc("Tasks/ReadOutput", task=side.localize(task), after=after)["events"]:
                after = page[-1]["id"]
                events += [{"event_id": f"{task} {event.pop('id')}", **event} for event in page]
            return events

        self.read(f"read the output of {task}", read)

    def entry(self, lease: Lease) -> dict[str, Any]:
        self.with_logs.add(lease.task)
        index = sum(entry["kind"] in ("step", "spawn") for entry in self.steps(lease.task))
        return {"receipt": lease.receipt, "index": index, "name": self.word()}

    @operation(5)
    def record(self) -> None:
        entry = self.entry(self.held_lease())
        # Sometimes a repeat or a gap.
        entry["index"] = max(0, entry["index"] + self.one_of(0, 0, 0, 0, -1, 1))
        self.post("/settle", record=[{**entry, "tag": "step", "value": {"text": self.word()}, "is_failure": self.chance(0.15)}])

    @operation(4)
    def emit(self) -> None:
        lease = self.held_lease()
        self.with_logs.add(lease.task)
        index = max(0, lease.emitted - self.chance(0.2))
        output = {"index": index, "part": self.one_of("main", "log"), "begin": self.chance(0.3), "chunks": [self.word()]}
        self.post("/settle", emit=[{"receipt": lease.receipt, **output}])
        lease.emitted = index + 1

    @operation(4)
    def spawn(self) -> None:
        with_ack = self.chance(0.3)
        lease = self.take_lease() if with_ack else self.held_lease()
        topic = self.pick(self.topics)
        if with_ack and topic == topic_of(lease.task) and self.ack_may_publish:
            # The ack and the spawn would both publish to this topic, and no order is promised between them.
            with_ack = False
            self.leases.append(lease)
        children = [self.new_message() for _ in range(self.one_of(1, 2))]
        entry = {**self.entry(lease), "spawn": {"topic": topic, "messages": children}}
        if self.post("/settle", record=[entry], ack=[lease.receipt] if with_ack else []) is None:
            return
        self.has_spawned = True
        last = encoded(children[-1]["text"])
        for side in self.sides:
            side.wait_until(
                "the children are published",
                lambda side=side: any(each["message"]["payload"] == last for each in side.stored(topic)),
            )
        self.changed()

    @operation(3)
    def wait(self) -> None:
        lease = self.take_lease()
        seen = max(0, len(self.steps(lease.task)) - self.chance(0.2))
        wait = {"seen": seen, "outcomes": self.one_of(0, 1, 2), "timeout_ms": self.one_of(None, HOURS_MS)}
        self.post("/settle", park=[{"receipt": lease.receipt, "reason": "waits", **wait}])

    @operation(3, "http", "rpc", "tool")
    def signal(self, way: str) -> None:
        task = self.task()
        self.with_logs.add(task)
        self.signalled.add(task)
        match way:
            case "http":
                self.post(f"/tasks{task}:signal", name="go", value={"text": self.word()}, id=self.word())
            case "rpc":
                self.rpc("Tasks/SignalTask", task=task, name="go", value=encoded(self.word()))
            case "tool":
                self.tool("signal_task", task=task, name="go", value="true")

    @operation(3)
    def read_logs(self) -> None:
        task = self.pick(sorted(self.with_logs))
        self.steps(task)
        self.output(task)

    @operation()
    def read_tree(self) -> None:
        if not self.has_spawned:
            raise Skip
        self.listing(f"topic=/{self.name}/*&root={self.task()}")

    def end(self) -> None:
        for task in sorted(self.with_logs):
            self.steps(task)
            self.output(task)
        super().end()
