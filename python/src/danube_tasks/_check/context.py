"""A context that replays one task from memory, and sends nothing."""

import json
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any, NoReturn

from .._client import Client
from .._context import Context
from .._errors import InvalidPayload
from .._message import topic_name
from .._queue import name_of
from .._step_types import Child
from .._steps.children import failure_of
from .._steps.replay import SignalKey
from .._steps.store import DryRun, StepStore
from .._steps.test_store import MemoryStore
from .._task_name import as_name
from .unfinished import Unfinished


class NeedsBroker(BaseException):
    """Ends a dry run at a call whose result only the broker knows.

    A made-up result or error could lead the handler down a code path that it would not really take.
    """


class DryClient(Client):
    """Drops what a handler sends. It has no address, so no call can reach a broker."""

    def __init__(self) -> None:
        self._backends = {}
        self._timeout_s = 0.0
        self.has_needed_broker = False

    async def submit(self, topic: Any, *arguments: Any, **options: Any) -> Any:
        return f"{topic_name(name_of(topic))}@0"

    async def signal(self, task: Any, *arguments: Any, **options: Any) -> Any:
        name = as_name(task) if "start" in options else None
        return f"{name.topic}@0" if name else None

    async def cancel(self, *arguments: Any, **options: Any) -> int:
        return 0

    async def _drop(self, *arguments: Any, **options: Any) -> None:
        pass

    publish = submit
    resume = schedule = unschedule = _drop

    def _backend(self) -> NoReturn:
        self.has_needed_broker = True
        raise NeedsBroker


class DryContext(Context[Any]):
    def __init__(self, task: Unfinished, client: DryClient, observer: DryRun) -> None:
        self.client = client
        self.id = task.exported.id
        self.attempt = task.exported.attempt
        self.is_last_attempt = False
        self.idempotency_key = task.exported.idempotency_key
        self._message = task.exported.message
        self.payload = task.exported.message.payload
        self.attributes = task.exported.message.attributes
        self._schema = task.schema
        self._store = MemoryStore()
        self._store.load(task.entries, task.now)
        self._store.dry_run = observer
        self._loaded = len(task.entries)
        self.deferral_queues: set[str] = set()
        """The queues that the handler has passed to `defer`."""

    @property
    def cancelled(self) -> bool:
        return False

    def new_signals(self) -> list[SignalKey]:
        """Returns the signals that this replay is the first to take."""
        ends = (json.loads(entry.value) for entry in self._store.entries[self._loaded :] if entry.tag == "wait")
        return [SignalKey(end["signal"], end["number"]) for end in ends if "signal" in end]

    async def defer(self, name: str, topic: Any, data: Any = None, **options: Any) -> Any:
        self.deferral_queues.add(topic_name(name_of(topic)))
        return await super().defer(name, topic, data, **options)

    async def join(self, children: Any, *, return_errors: bool = False, result_type: Any = Any) -> Any:
        """Joins child tasks, but first type-checks the results so far. A real join decodes none until all have arrived."""
        if isinstance(children, Iterable):
            children = list(children)
            self._decode_results(children, result_type)
        return await super().join(children, return_errors=return_errors, result_type=result_type)

    def _decode_results(self, children: Sequence[Child[Any]], kind: Any) -> None:
        steps = self._own_steps()
        for child in children:
            outcome = steps.log.replay.outcome(child)
            if outcome and not failure_of(child, outcome):
                # The decoding has already reported this error as a finding of the check.
                with suppress(InvalidPayload):
                    steps.children.result_of(child, outcome, kind)

    async def _report(self, status: str | None, checkpoint: bytes | None) -> None:
        pass

    def _step_store(self) -> StepStore:
        return self._store
