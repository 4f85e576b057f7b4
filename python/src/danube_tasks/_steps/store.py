"""Where a delivery's steps and output go: to the broker, or to the memory of a `TestContext`."""

import time
from typing import TYPE_CHECKING, Any, Protocol

from .._errors import LeaseLost
from .._lease import Lease, Refusal
from .._messaging.backend import TASKS
from .._messaging.encoding import TaskSchema
from .._messaging.registry import Lookup
from .._transport.io import spawn
from .._values.versions import SchemaChoice

if TYPE_CHECKING:
    from .._client import Client

# A delivery's time limit is extended by this many extra seconds, so that quick steps share one message to the supervisor.
_ALLOWED_AHEAD_S = 1.0


class DryRun(Protocol):
    """Receives the mismatches between code and step log that a dry run finds. A dry run replays without running steps."""

    def diverged(self, reason: str) -> None: ...
    def misfit(self, tag: str, name: str, message: str) -> None: ...


class StepStore(Protocol):
    """The storage of one delivery's step log and output. Its coroutines run on the I/O thread."""

    # The offset range and attempt that identify the delivery in a `Settle` message.
    range: dict[str, int]
    # Why this task cannot store steps or output, or an empty string if it can.
    unsupported: str
    # Whether the handler is restarted from the top after each step log entry, to test its replay.
    restarts: bool
    # Whether the step log outlasts the process, so that a later version of the handler may replay it.
    is_durable: bool

    @property
    def has_entries(self) -> bool: ...
    @property
    def dry_run(self) -> DryRun | None: ...

    def allow(self, duration_s: float) -> None:
        """Extends the time limit of a workflow's delivery, so that a step can run for another `duration_s` seconds."""

    def deferred_names(self) -> list[str]:
        """Returns names of armed deferred tasks that the log may lack. In a test, a successor's log has no inherited ones."""

    async def append(self, settle: Any) -> Refusal | None: ...
    async def read(self, after: int) -> Any: ...
    async def schema(self, topic: str, choice: SchemaChoice, lookup: Lookup) -> TaskSchema: ...


class BrokerStore:
    restarts = False
    is_durable = True
    dry_run = None

    def __init__(self, client: "Client", lease: Lease, subscription: str) -> None:
        self._backend, self._lease = client._backend(), lease
        self._task = {"task": f"{lease.topic}@{lease.offset}", "subscription": subscription}
        self.range = lease.range
        self._allowed_until = 0.0
        self.has_entries = "x-delivery-steps" in lease.message.attributes
        self.unsupported = "" if lease.is_stored else f"{lease.topic} stores nothing; steps and output need a task queue"

    def deferred_names(self) -> list[str]:
        return []

    async def append(self, settle: Any) -> Refusal | None:
        answer = await self._lease.append(settle.SerializeToString())
        # In a child process, the supervisor answers with None if the task's attempt has already ended.
        if answer is None:
            raise LeaseLost(f"the attempt of task {self._task['task']} has ended")
        return answer if answer.type else None

    async def read(self, after: int) -> Any:
        """Reads the log entries after a position, and retries through an outage.

        An error could send the handler down a code path that a replay would not take.
        """

        async def read_once() -> Any:
            if self._lease.is_lost:
                raise LeaseLost(f"task {self._task['task']} was cancelled or parked, or its lease ran out")
            return await self._backend.cluster.call_once(TASKS + "ReadSteps", 20.0, {**self._task, "after": after})

        return await self._backend.cluster.persistently(read_once)

    async def schema(self, topic: str, choice: SchemaChoice, lookup: Lookup) -> TaskSchema:
        return await self._backend.registry.for_task(topic, choice, lookup)

    def allow(self, duration_s: float) -> None:
        if (deadline := time.monotonic() + duration_s) > self._allowed_until:
            self._allowed_until = deadline + _ALLOWED_AHEAD_S
            self._backend.io.post(spawn, self._lease.allow(duration_s + _ALLOWED_AHEAD_S))
