"""Sessions: names, signals that start a task, successors, and signals that no task has taken."""

import json
from typing import Any
from urllib.parse import quote

from ..client import Refused
from ..side import Side, topic_of
from ..story import operation
from .tasks import QueueStory
from .topics import Lease, encoded
from .workflows import Workflows

NAMES = ("order-42", "chat", "a/b@c <ü>:%2F")


class NamedStory(QueueStory):
    def begin(self) -> None:
        self.names: list[str] = []
        self.starts: list[dict[str, Any]] = []
        super().begin()

    def spelling(self, name: str) -> str:
        return f"{self.topic}@name:{name}"

    def path(self, name: str) -> str:
        return f"/tasks{self.spelling(quote(name, safe=''))}"

    def use_name(self) -> str:
        name = self.one_of(*NAMES)
        if name not in self.names:
            self.names.append(name)
        return name

    def changed(self) -> None:
        self.await_background_work()
        self.learn_offsets()

    def check_idle(self, side: Side) -> None:
        """A request by name waits until a finished task's signals have started the next one."""
        for name in self.names:
            try:
                side.client.rpc("Tasks/ResolveTask", task=self.spelling(name))
            except Refused as error:
                if error.kind != "NOT_FOUND":
                    raise
        super().check_idle(side)

    def post_start(self, **request: Any) -> None:
        self.starts.append({**request, "message": self.new_message(), "request_id": self.word()})
        self.post(f"/topics{self.topic}:start", **self.starts[-1])

    @operation(6, "http", "rpc", "tool")
    def start(self, way: str) -> None:
        request = {"task_name": self.use_name(), "restart": self.chance(0.5)}
        match way:
            case "http":
                self.post_start(**request)
            case "rpc":
                self.rpc("Tasks/StartTask", topic=self.topic, message={"payload": encoded(self.word())}, **request)
            case "tool":
                self.tool("submit_task", topic=self.topic, message=self.word(), **request)
        self.changed()

    @operation(8, "http", "rpc")
    def signal_with_start(self, way: str) -> None:
        signal = {"name": "go", "id": self.word()}
        if way == "http":
            self.post_start(task_name=self.use_name(), signal={**signal, "value": {"text": self.word()}})
        else:
            message = {"payload": encoded(self.word())}
            self.rpc("Tasks/StartTask", topic=self.topic, task_name=self.use_name(), message=message, signal=signal)
        self.changed()

    @operation(3)
    def repeat_start(self) -> None:
        self.post(f"/topics{self.topic}:start", **self.pick(self.starts))
        self.changed()

    @operation(4, "http", "rpc", "tool")
    def signal_by_name(self, way: str) -> None:
        name = self.pick(self.names)
        signal = {"name": self.one_of("go", "other"), "id": self.one_of("repeated", self.word())}
        match way:
            case "http":
                self.post(f"{self.path(name)}:signal", **signal)
            case "rpc":
                self.rpc("Tasks/SignalTask", task=self.spelling(name), **signal)
            case "tool":
                self.tool("signal_task", task=self.spelling(name), value="true", **signal)

    @operation(1.5, "task", "topic", "rpc")
    def cancel_by_name(self, way: str) -> None:
        name = self.pick(self.names)
        match way:
            case "task":
                self.post(f"{self.path(name)}:cancel", reason=self.word())
            case "topic":
                self.post(f"/topics{self.topic}:cancel", task_name=name)
            case "rpc":
                self.rpc("Tasks/CancelTasks", topic=self.topic, task_name=name)
        self.changed()

    def lease_named(self, name: str) -> Lease:
        """Takes the lease of the task that has this name, which it starts if there is none."""
        self.post_start(task_name=name, restart=True)
        self.lease(self.pick(each for each in self.subscriptions if each.topic == self.topic))
        holder = self.read_rpc("Tasks/ResolveTask", task=self.spelling(name))
        lease = self.pick([each for each in self.leases if holder and each.task == holder["task"]][-1:])
        self.leases.remove(lease)
        return lease

    @operation(4)
    def finish_named(self) -> None:
        name = self.use_name()
        self.post("/settle", ack=[self.lease_named(name).receipt])
        self.changed()
        self.read_name(name)

    @operation(2, "http", "rpc")
    def retry_by_name(self, way: str) -> None:
        name = self.use_name()
        error = {"type": "Broken", "message": self.word(), "permanent": True}
        self.post("/settle", nack=[{"receipt": self.lease_named(name).receipt, "error": error}])
        self.changed()
        if way == "http":
            self.post(f"{self.path(name)}:retry", from_start=self.chance(0.3))
        else:
            self.rpc("TaskAdmin/RetryTask", task=self.spelling(name))
        self.changed()

    def read_name(self, name: str) -> None:
        self.read_rpc("Tasks/ResolveTask", task=self.spelling(name))
        self.listing(f"topic={self.topic}&task_name={quote(name, safe='')}")

    @operation(3)
    def look_up(self) -> None:
        self.read_name(self.pick(self.names))

    def observe(self) -> None:
        for name in self.names:
            self.read_name(name)
        super().observe()


class Names(NamedStory):
    """Its queue may have partitions, and its workers may come late."""

    def begin(self) -> None:
        super().begin()
        self.create(self.topic, self.one_of(0, 2))
        if self.chance(0.5):
            self.add_workers()

    @operation(3)
    def add_workers(self) -> None:
        self.subscribe(self.topic, "workers")

    def end(self) -> None:
        super().end()
        if self.names and len(self.partitions()) > 1:
            # Both must still know whether the queue has names, which forbid this.
            self.tool("configure_topic", topic=self.topic, partitions=3)


class Sessions(NamedStory, Workflows):
    ack_may_publish = True

    @operation(6)
    def take_signal(self) -> None:
        name = self.use_name()
        lease = self.lease_named(name)
        self.leases.append(lease)
        entries = self.steps(lease.task)
        taken = sum(entry.get("tag") == "wait" for entry in entries) - sum(entry.get("tag") == "unwait" for entry in entries)
        if taken >= sum(entry["kind"] == "signal" and entry.get("name") == "go" for entry in entries):
            self.post_start(task_name=name, signal={"name": "go", "id": self.word()})
        entry = self.entry(lease)
        records = [{**entry, "tag": "wait", "value": {"text": json.dumps({"signal": "go", "number": taken + 1})}}]
        if self.chance(0.2):
            records.append({**entry, "index": entry["index"] + 1, "tag": "unwait"})
        self.post("/settle", record=records)

    @operation(10, "named", "any")
    def continue_task(self, way: str) -> None:
        def successor(side: Side) -> Any:
            return side.get(side.localize(f"/tasks{lease.task}")).get("continued_as")

        lease = self.lease_named(self.use_name()) if way == "named" else self.take_lease()
        earlier = {side: successor(side) for side in self.sides}
        spawn = {"topic": topic_of(lease.task), "messages": [self.new_message()], "is_successor": True}
        entry = {**self.entry(lease), "tag": "continue", "name": "continue", "spawn": spawn}
        if self.post("/settle", record=[entry], ack=[lease.receipt]) is None:
            return
        self.wait_until("the successor is published", lambda side: successor(side) not in (None, earlier[side]))
        task = self.read(f"the successor of {lease.task}", successor)
        self.with_logs.add(task)
        # Unlike a retry, a successor owes its deferred tasks even if it never runs.
        self.delivered.add(task)
        for side, ledger in self.ledgers.items():
            ledger.armed[side.localize(task)] = ledger.armed.pop(side.localize(lease.task), {})
        self.changed()
        self.steps(task)

    @operation(2)
    def resolve_id(self) -> None:
        self.read_rpc("Tasks/ResolveTask", task=self.task())
