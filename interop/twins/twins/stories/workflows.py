"""Workflows: deferred tasks, what children inherit, retries, and the holds that a deploy causes."""

import base64
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

from ..side import Side
from ..story import Skip, operation
from .families import Families
from .topics import UNFINISHED, Lease, Subscription, TopicStory

#: The end that each state is. Only a purge or a seek discards a task of these stories.
ENDS = {"done": "done", "dead_lettered": "failed", "dropped": "failed", "cancelled": "cancelled", "discarded": "cancelled"}
DEFERRED_BY = "x-danube-deferred-by"


@dataclass
class Ledger:
    """What one side owes. A deferred task's text is the name of its entry."""

    #: The `on` of each name, by unfinished task.
    armed: dict[str, dict[str, list[str]]] = field(default_factory=lambda: defaultdict(dict))
    #: By name, parent and the parent's state.
    due: Counter[tuple[str, str, str]] = field(default_factory=Counter)


def identity(stored: Any) -> tuple[str, str, str]:
    attributes = stored["message"]["attributes"]
    return base64.b64decode(stored["message"]["payload"]).decode(), attributes[DEFERRED_BY], attributes["x-danube-parent-end"]


class Workflows(Families):
    def begin(self) -> None:
        super().begin()
        self.cleanups = f"/{self.name}/cleanups"
        self.post(f"/topics{self.cleanups}:create")
        self.ledgers: dict[Side, Ledger] = {}
        self.delivered: set[str] = set()

    def lease(self, subscription: Subscription, count: int | None = None) -> list[Lease]:
        leases = super().lease(subscription, count)
        self.delivered.update(lease.task for lease in leases)
        return leases

    def poison_policy(self) -> str:
        return self.one_of("dead_letter", "dead_letter", "block", "drop")

    def attributes(self) -> dict[str, str]:
        return self.one_of({}, {"x-danube-priority": "urgent"}, {"x-danube-fairness-key": "tenant"})

    def entry(self, lease: Lease) -> dict[str, Any]:
        return {**super().entry(lease), "is_workflow": True, "fingerprint": self.word(), "is_inserted": self.chance(0.1)}

    def background_work(self, side: Side, unfinished: list[Any]) -> Iterator[str]:
        """Also checks that exactly the deferred tasks that are due have been published."""
        yield from super().background_work(side, unfinished)
        if not (ledger := self.ledgers.get(side)):
            return
        for task in unfinished:
            if task.get("retry_of"):
                for entry in side.get(f"/tasks{task['id']}:steps")["entries"]:
                    if "on" in entry:
                        ledger.armed[task["id"]][entry["name"]] = entry["on"]
        for parent in ledger.armed.keys() - {task["id"] for task in unfinished}:
            state = side.get(f"/tasks{parent}")["state"]
            if state not in UNFINISHED:
                was_delivered = parent in map(side.localize, self.delivered)
                for name, on in ledger.armed.pop(parent).items():
                    # What a failure has published is not published again for a retry that never ran.
                    if ENDS[state] in on and (was_delivered or "failed" not in on):
                        ledger.due[name, parent, state] += 1
        published = Counter(map(identity, side.stored(self.cleanups)))
        if published != ledger.due:
            yield f"deferred tasks are missing: {ledger.due - published}; others are not due: {published - ledger.due}"

    @operation(8)
    def defer(self) -> None:
        lease = self.held_lease()
        entry = self.entry(lease)
        on = self.random.sample(["done", "failed", "cancelled"], self.one_of(1, 2, 3))
        spawn = {"topic": self.cleanups, "messages": [{"text": entry["name"]}], "on": on}
        response = self.post("/settle", record=[{**entry, "tag": "defer", "spawn": spawn}])
        if response and not response["stale"]:
            self.has_spawned = True
            for side in self.sides:
                self.ledgers.setdefault(side, Ledger()).armed[side.localize(lease.task)][entry["name"]] = on

    @operation(2)
    def fail_in_step(self) -> None:
        lease = self.take_lease()
        entry = self.entry(lease)
        failure = {**entry, "tag": "step", "is_failure": True, "value": {"text": '{"type":"Broken","message":"no"}'}}
        cause = {**entry, "index": entry["index"] + 1, "tag": "failed", "value": {"text": '{"tag":"step","is_continued":false}'}}
        error = {"type": "Broken", "message": "no", "step": entry["name"], "permanent": True}
        self.post("/settle", record=[failure, cause], nack=[{"receipt": lease.receipt, "error": error}])
        self.await_background_work()

    @operation(3)
    def retry_from_step(self) -> None:
        task = self.task_in("failed", self.fail_in_step)
        name = self.pick(entry["name"] for entry in self.steps(task) if entry.get("tag") == "step")
        self.tool("retry_task", task=task, from_step=name, new_key=self.one_of(None, [name]))
        self.changed()

    @operation()
    def read_deferred(self) -> None:
        def read(side: Side) -> Any:
            # Parents that end together publish in any order.
            stored = sorted(side.stored(self.cleanups), key=lambda each: side.normalize(list(identity(each))))
            return [each["message"]["attributes"] for each in stored]

        self.read(f"read {self.cleanups}", read)

    def observe(self) -> None:
        super().observe()
        self.read_deferred()


class Deploys(TopicStory):
    """Its worker stays away while tasks are held, because time decides when those are delivered again."""

    def begin(self) -> None:
        super().begin()
        self.create(self.topic)
        self.workers = self.subscribe(self.topic, "workers")
        #: The reason of each held task.
        self.held: dict[str, str] = {}

    def comparable(self, tasks: list[Any]) -> list[Any]:
        for task in tasks:
            if task.get("held_since"):
                # Allowed.TIMERS: it has the time of its recheck only until that is due.
                task.pop("until", None)
        return tasks

    @operation(6)
    def deploy(self) -> None:
        """Finishes the tasks whose change was accepted, and holds the others."""
        if self.held:
            raise Skip
        self.publish()
        acks, records, parks = [], [], []
        for lease in self.lease(self.workers):
            if self.get(f"/tasks{lease.task}:steps")["entries"]:
                acks.append(lease.receipt)
                continue
            reason = f"would run `{self.one_of('pay', 'bill')}`, but has not reached its recorded `charge`"
            self.held[lease.task] = reason
            records.append({"receipt": lease.receipt, "index": 0, "name": "charge", "tag": "step", "is_workflow": True})
            parks.append({"receipt": lease.receipt, "seen": 1, "reason": reason, "is_hold": True})
        self.post("/settle", record=records, ack=acks)
        self.post("/settle", park=parks)

    @operation(0.2)
    def deploy_and_roll_back(self) -> None:
        def finish_rechecks(side: Side) -> bool:
            request = {"subscription": "workers", "max": 100, "wait_ms": 1000}
            if messages := side.client.http("POST", f"/topics{self.topic}:pull", request)["messages"]:
                side.client.http("POST", "/settle", {"ack": [message["receipt"] for message in messages]})
            return not side.get(f"/tasks?topic={self.topic}")["tasks"]

        self.deploy()
        self.transcript.append("finish the held tasks")
        for side in self.sides:
            side.wait_until("the held tasks are delivered again", lambda side=side: finish_rechecks(side))
        self.held.clear()

    @operation(2, "http", "rpc", "tool")
    def accept(self, way: str) -> None:
        task = self.pick(self.held)
        del self.held[task]
        match way:
            case "http":
                self.post(f"/tasks{task}:accept")
            case "rpc":
                self.rpc("Tasks/AcceptChange", task=task)
            case "tool":
                self.tool("accept_change", task=task, confirm_destructive=True)

    @operation(2, "http", "tool")
    def accept_all(self, way: str) -> None:
        reason = self.pick(self.held.values())
        self.held = {task: other for task, other in self.held.items() if other != reason}
        if way == "http":
            self.post(f"/topics{self.topic}:accept", reason=reason)
        else:
            self.tool("accept_change", topic=self.topic, reason=reason, confirm_destructive=True)

    @operation(2)
    def export(self) -> None:
        def read(side: Side) -> Any:
            page = side.get(f"/topics{self.topic}:unfinished")
            tasks = page["tasks"]
            while page.get("next"):
                page = side.get(f"/topics{self.topic}:unfinished?after={quote(page['next'], safe='')}")
                tasks += page["tasks"]
            return tasks

        self.read(f"export {self.topic}", read)

    @operation(2)
    def depth(self) -> None:
        def read(side: Side) -> Any:
            depth = side.get(f"/topics{self.topic}:depth")
            # Allowed.TIMERS: a held task counts as ready once its recheck is long overdue.
            return {"held": depth["held"], "unfinished": depth["parked"] + depth["ready"]}

        self.read(f"count the tasks of {self.topic}", read)

    @operation()
    def describe(self) -> None:
        if not self.held:
            super().describe()

    def observe(self) -> None:
        self.depth()
        self.export()
        if messages := self.messages():
            self.read_tasks(messages, "workers")
