"""What surrounds a handler: its task's step log in the JSON of the HTTP API, a virtual clock, other services, and crashes."""

import heapq
import itertools
import json
import random
import threading
from typing import Any

from .oracle import Oracle
from .programs import Json

# Of each sleep, timeout and backoff. Signals, children and steps take less or more.
DURATION = "60s"
ARRIVALS_MS = (0, 30_000, 30_000, 300_000)
STEP_DURATIONS_MS = (0, 0, 0, 100_000)
# Real pauses, which vary the order of concurrent steps.
STEP_PAUSES_MS = (0, 0, 1, 5)


class Crash(Exception):
    """The worker is dead. Nothing that its handler still does has any effect."""


class Task:
    def __init__(self, dice: random.Random) -> None:
        self.dice = dice
        self.oracle = Oracle()
        self.trace: list[str] = []
        self.entries: list[Json] = []
        self.recorded = 0
        self.attempt = 1
        self.now = 1_800_000_000_000
        self._signalled: set[str] = set()
        self._upcoming: list[tuple[int, int, Json]] = []
        self._order = itertools.count()

    def load(self, log: list[Json], length: int) -> None:
        """Begins with the first entries of a log. The children that they have spawned end as the rest of it says."""
        self.entries = log[:length]
        self.recorded = sum(entry["kind"] in ("step", "spawn") for entry in self.entries)
        self.now = self.entries[-1]["at"]
        for entry in log[length:]:
            if entry["kind"] == "outcome" and entry["index"] < self.recorded:
                self._arrive(entry)

    def advance(self, duration_ms: int) -> None:
        end = self.now + duration_ms
        while self._upcoming and self._upcoming[0][0] <= end:
            self.now, _, entry = heapq.heappop(self._upcoming)
            self._add(entry)
        self.now = end

    def record(self, step: Json) -> None:
        assert step["index"] == self.recorded, f"{step} has the wrong index"
        self.recorded += 1
        step["attempt"] = self.attempt
        self.trace.append(f"stored {step['tag']} {step['name']}" + (" inserted" if step.get("is_inserted") else ""))
        spawn = step.pop("spawn", None)
        if not spawn:
            self._add({**step, "kind": "step"})
            self.oracle.stored(step["value"]["text"])
            return
        (message,) = spawn.pop("messages")
        child = json.loads(message["text"])
        self.oracle.published(child["call"], step["name"])
        self._add({**step, **spawn, "kind": "step" if spawn.get("on") else "spawn", "count": 1})
        if not spawn.get("on"):
            self._start_child(step, child)

    def signal_once(self, node: Json) -> None:
        if node["call"] not in self._signalled:
            self._signalled.add(node["call"])
            self._arrive({"kind": "signal", "name": node["name"], "value": _content(self.oracle.token(node["name"]))})

    def accept(self, reason: str) -> None:
        self.oracle.accept(reason)
        self._add({"kind": "signal", "tag": "accept", "name": "accept", "value": {"text": reason, "content_type": "text/plain"}})

    def resume(self, park: Json) -> bool:
        """Advances the clock to the end of a park. Returns False if nothing will end it."""
        deadlines = [self.now + park["timeout_ms"]] if park["timeout_ms"] else []
        while self.now not in deadlines:
            kinds = [entry["kind"] for entry in self.entries[park["seen"] :]]
            if "signal" in kinds or 0 < park["outcomes"] <= kinds.count("outcome"):
                break
            times = deadlines + [at for at, _, _ in self._upcoming]
            if not times:
                return False
            self.advance(min(times) - self.now)
        return True

    def _start_child(self, step: Json, child: Json) -> None:
        place = {"index": step["index"], "name": step["name"]}
        task = f"/default/children@{step['index']}"
        token = self.oracle.token(child["call"])
        self._add({**place, "kind": "spawned", "children": [task]})
        end: Json = {"state": "done", "value": _content(token)}
        if child["mode"]:
            end = {"state": "dead_lettered", "is_failure": True, "error": {"type": "Declined", "message": token, "traceback": ""}}
        self._arrive({**place, "kind": "outcome", "child": 0, "task": task, **end})

    def _arrive(self, entry: Json) -> None:
        heapq.heappush(self._upcoming, (self.now + self.dice.choice(ARRIVALS_MS), next(self._order), entry))

    def _add(self, entry: Json) -> None:
        if entry["kind"] in ("signal", "outcome"):
            self.trace.append(f"{entry['kind']} {entry['name']}")
        self.entries.append({"is_failure": False, **entry, "position": len(self.entries) + 1, "at": self.now})


class Delivery:
    """Serves one run of a handler, from any thread. The worker can crash before and after each write, and before each effect."""

    def __init__(self, task: Task, crash_point: int | None) -> None:
        self.has_entries = bool(task.entries)
        self.attempt = task.attempt
        self.has_crashed = False
        self.points = 0
        """The crash points that it has reached."""
        self.with_ack: list[Json] = []
        """The calls of `submit_with_ack`, which have their effect only if the ack arrives."""
        self._task = task
        self._crash_point = crash_point
        self._lock = threading.Lock()

    def read(self, after: int) -> Json:
        with self._lock:
            self._check_alive()
            self._task.advance(1)
            entries = self._task.entries
            return {"entries": entries[after:], "len": len(entries), "now": self._task.now, "is_expired": False}

    def append(self, steps: list[Json]) -> None:
        with self._lock:
            self._may_crash()
            self._task.advance(1)
            for step in steps:
                self._task.record(step)
            self._may_crash()

    def run(self, node: Json, key: str) -> Json:
        """Has the effect of a step, and says how its function is to end."""
        task = self._task
        with self._lock:
            self._may_crash()
            may_fail = node["mode"] == "fails_once" and not task.oracle.has_run(node["call"])
            is_down = node["mode"] == "fails_always" or (may_fail and task.dice.random() < 0.7)
            token = task.oracle.ran(node, key, is_final=not is_down)
            task.trace.append(f"RAN {node['name']} {token}")
            task.advance(task.dice.choice(STEP_DURATIONS_MS))
            pause_ms = task.dice.choice(STEP_PAUSES_MS) if node["is_concurrent"] else 0
            return {"token": token, "is_down": is_down, "pause_ms": pause_ms}

    def waits(self, node: Json) -> None:
        with self._lock:
            self._task.signal_once(node)

    def submits(self, node: Json) -> None:
        with self._lock:
            self.with_ack.append(node)

    def got(self, node: Json, text: str) -> None:
        with self._lock:
            if not self.has_crashed:
                self._task.trace.append(f"{node['name']} = {text}")
                self._task.oracle.got(node, text)

    def kill(self) -> None:
        with self._lock:
            self.has_crashed = True

    def _may_crash(self) -> None:
        if self.points == self._crash_point:
            self.has_crashed = True
        self.points += 1
        self._check_alive()

    def _check_alive(self) -> None:
        if self.has_crashed:
            raise Crash


def _content(value: Any) -> Json:
    return {"text": json.dumps(value), "content_type": "application/json"}
