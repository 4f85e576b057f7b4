"""A story is a short series of operations on topics of its own. Each request goes to both deployments, which must agree."""

import json
import random
import re
import threading
import time
import zlib
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from typing import Any, TypeVar

from .client import UNKNOWN_OUTCOME, Refused, Unavailable, is_success
from .differences import Comparison
from .side import Side

T = TypeVar("T")
HOURS_MS = 6 * 3_600_000
#: The waits of a read for the rest of a write's effects, such as a record in the history.
LAG_DELAYS_S = [0.05, 0.2, 0.5, 1, 2]
#: A broker refuses a manifest while it applies that of another story.
APPLY_LOCK = threading.Lock()


class Skip(Exception):
    """The operation has nothing to work on."""


class Difference(Exception):
    def __init__(self, lines: list[str]) -> None:
        super().__init__("\n".join(lines))
        #: The field that differs, by which the failure is recognised in a shorter story.
        self.field = re.sub(r"\[\d+]", "", lines[0].partition(":")[0])


@dataclass(frozen=True)
class Step:
    #: A method's name, and its way if it has several.
    operation: str
    #: Decides all choices of the operation, so that other steps can be removed.
    seed: int


def operation(weight: float = 1, *ways: str) -> Callable[[T], T]:
    """Marks a method of a story as an operation, with its relative frequency. If there are `ways`, the method takes one."""

    def mark(method: Any) -> Any:
        names = [f"{method.__name__} {way}" for way in ways] or [method.__name__]
        method.weights = dict.fromkeys(names, weight / len(names))
        return method

    return mark


class Story:
    def __init__(self, name: str, sides: list[Side]) -> None:
        self.name = name
        self.sides = sides
        self.comparison = Comparison()
        self.transcript: list[str] = []
        #: When each chapter began. A disturbance separates two chapters.
        self.chapter_times: list[float] = []
        self.random = random.Random()
        self.labels: dict[str, str] = {}
        #: Whether a write has come since the last disturbance. Until then, the first response to a read must be right.
        self.has_written = False
        self.was_refused = False
        self.requests = 0
        self.late_reads = 0
        #: How often the current call was repeated although it may have taken effect.
        self.unknown_outcomes = 0

    @classmethod
    def operations(cls) -> dict[str, float]:
        return {name: weight for member in dir(cls) for name, weight in getattr(getattr(cls, member), "weights", {}).items()}

    @classmethod
    def coverage_name(cls, name: str) -> str:
        method, *way = name.split()
        return " ".join(["story", getattr(cls, method).__qualname__, *way])

    @staticmethod
    def mqtt_mappings(name: str) -> list[dict[str, Any]]:
        """Returns the mappings that the brokers must start with, for the story of this name."""
        return []

    def begin(self) -> None:
        """Creates what the story needs."""

    def observe(self) -> None:
        """Reads all state of the story."""

    def end(self) -> None:
        self.observe()

    def run(self, step: Step) -> None:
        self.random.seed(step.seed)
        self.was_refused = False
        method, *way = step.operation.split()
        getattr(self, method)(*way)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def one_of(self, *choices: T) -> T:
        return self.random.choice(choices)

    def word(self) -> str:
        return f"w{self.random.getrandbits(28):07x}"

    def pick(self, candidates: Iterable[T]) -> T:
        """Chooses so that the choice stays the same when other candidates are gone from a shortened story."""
        salt = self.random.getrandbits(32) | 1

        def score(candidate: T) -> int:
            label = self.labels.get(str(candidate), str(candidate)).replace(self.name, "")
            return zlib.crc32(label.encode()) * salt % 2**32

        if not (candidates := list(candidates)):
            raise Skip
        return max(candidates, key=score)

    def await_catalog(self) -> None:
        """Precedes a call that depends on a change to a namespace or a subject, which a topic's owner learns a moment later."""
        for side in self.sides:
            side.await_catalog()

    def wait_until(self, what: str, condition: Callable[[Side], object]) -> None:
        for side in self.sides:
            side.wait_until(what, partial(condition, side))

    def issue_token(self, subject: str, compact: bool = False) -> str:
        """Returns a name that `Side.localize` replaces with that side's token."""
        name = f"token {self.requests} of {subject}"

        def call(side: Side) -> None:
            side.name_receipt(
                side.client.tool("create_token", subject=subject, ttl="24h", compact=compact, confirm_destructive=True)["token"],
                name,
            )

        self.write(f"issue {name}", call)
        return name

    def apply(self, manifest: dict[str, Any], **options: Any) -> None:
        with APPLY_LOCK:
            self.tool("apply_desired_state", manifest=json.dumps(manifest), owner=self.name, confirm_destructive=True, **options)

    def ask(self, side: Side, call: Callable[[Side], Any], topic: str) -> Any:
        def attempt() -> Any:
            try:
                return call(side)
            except Unavailable as error:
                self.transcript.append(f"  repeated on the {side.deployment.name}: {error}")
                self.unknown_outcomes += UNKNOWN_OUTCOME in str(error)
                raise

        try:
            return side.normalize(side.retry(attempt), topic)
        except Refused as error:
            return error

    def compare(self, call: Callable[[Side], Any], topic: str) -> Any:
        self.unknown_outcomes = 0
        first, found = (self.ask(side, call, topic) for side in self.sides)
        expected = first
        # The cluster may have carried the call out twice. It must then respond as the standalone broker does to a repeat.
        while lines := self.differences(expected, found):
            if not self.unknown_outcomes:
                raise Difference(lines)
            self.unknown_outcomes -= 1
            expected = self.ask(self.sides[0], call, topic)
        return first

    def differences(self, expected: Any, found: Any) -> list[str]:
        if isinstance(expected, Refused) and isinstance(found, Refused) and expected.kind == found.kind:
            return []
        return list(self.comparison.differences(expected, found))

    def write(self, description: str, call: Callable[[Side], Any], topic: str = "") -> Any:
        """Makes a call once on each side. Returns the response, or None if both refuse. Offsets belong to `topic`."""
        self.requests += 1
        self.has_written = True
        self.transcript.append(description)
        response = self.compare(call, topic)
        self.transcript[-1] += f" -> {response!s:.150}"
        if isinstance(response, Refused) or not is_success(response):
            self.was_refused = True
            return None
        return response

    def read(self, description: str, call: Callable[[Side], Any], topic: str = "") -> Any:
        """Like `write`, for a call that changes nothing."""
        self.requests += 1
        delays = iter(LAG_DELAYS_S if self.has_written else [])
        is_late = False
        while True:
            try:
                response = self.compare(call, topic)
            except Difference:
                if (delay := next(delays, None)) is None:
                    self.transcript.append(description)
                    raise
                is_late = True
                time.sleep(delay)
                continue
            self.late_reads += is_late
            if isinstance(response, Refused):
                self.transcript.append(f"{description} -> {response!s:.150}")
                self.was_refused = True
                return None
            return response

    def post(self, path: str, /, headers: dict[str, str] | None = None, **body: Any) -> Any:
        def call(side: Side) -> Any:
            return side.client.http("POST", side.localize(path), side.localize(body), headers)

        return self.write(f"POST {path} {body} {headers or ''}", call)

    def get(self, path: str) -> Any:
        return self.read(f"GET {path}", lambda side: side.get(side.localize(path)))

    def rpc(self, method: str, /, **fields: Any) -> Any:
        return self.write(f"{method} {fields}", lambda side: side.client.rpc(method, **side.localize(fields)))

    def read_rpc(self, method: str, /, **fields: Any) -> Any:
        return self.read(f"{method} {fields}", lambda side: side.client.rpc(method, **side.localize(fields)))

    def tool(self, tool: str, /, **arguments: Any) -> Any:
        def call(side: Side) -> Any:
            return side.client.tool(tool, **side.localize(arguments))

        return self.write(f"{tool} {arguments}", call, arguments.get("topic") or "")

    def drift(self, side: Side) -> Any:
        """Leaves out the authors of changes before the previous chapter.

        A catalog remembers the last 1,000 changes of all stories, which reach the two sides in different orders.
        """
        response = side.client.tool("list_drift", owner=self.name)
        since = min(self.chapter_times[-2:])
        for found in response["drift"]:
            if not found.get("changed_at") or datetime.fromisoformat(found["changed_at"]).timestamp() < since:
                found.update(change=None, changed_at=None, changed_by=None)
        return response

    def read_tool(self, tool: str, /, **arguments: Any) -> Any:
        def call(side: Side) -> Any:
            return side.client.tool(tool, **side.localize(arguments))

        return self.read(f"{tool} {arguments}", call, arguments.get("topic") or "")
