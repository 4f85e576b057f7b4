"""Runs deliveries on the Python package, with a `Delivery` in place of the broker."""

import linecache
import traceback
from types import FunctionType
from typing import Any

import danube_tasks
from danube_tasks import LeaseLost, PermanentError
from danube_tasks._steps.branches import pause
from danube_tasks._steps.test_store import MemoryStore
from danube_tasks._wire import ReadStepsResponse
from danube_tasks.testing import Held, Parked, TestContext
from handlers.interpreter import FAILURES, BlockingInterpreter, Interpreter, Outage, finish

from .programs import RETRIES, Json, spell_steps
from .world import DURATION, Crash, Delivery


class Store(MemoryStore):
    """Translates between the native protocol and the JSON of the HTTP API."""

    is_durable = True

    def __init__(self, delivery: Delivery) -> None:
        super().__init__()
        self._delivery = delivery

    @property
    def has_entries(self) -> bool:
        return self._delivery.has_entries

    async def append(self, settle: Any) -> None:
        try:
            self._delivery.append([_json_of(record.step) for record in settle.records])
        except Crash:
            raise LeaseLost("the worker has crashed") from None

    async def read(self, after: int) -> Any:
        try:
            page = self._delivery.read(after)
        except Crash:
            raise LeaseLost("the worker has crashed") from None
        return ReadStepsResponse(entries=map(_fields_of, page["entries"]), len=page["len"], now=page["now"])


class SlowContext(TestContext):
    async def _report(self, status: str | None, checkpoint: bytes | None) -> None:
        """Takes time, like a call to a broker."""
        await pause(0.005)


class PythonLibrary:
    def __init__(self, is_blocking: bool) -> None:
        self._is_blocking = is_blocking

    async def deliver(self, decorator: str, code: list[Json], delivery: Delivery) -> Json:
        async def handler(ctx: Any) -> None:
            await Interpreter(ctx, delivery, DURATION).run(code)

        def blocking_handler(ctx: Any) -> None:
            finish(BlockingInterpreter(ctx, delivery, DURATION).run(code))

        decorate = getattr(danube_tasks, decorator)("test", retries=RETRIES, backoff=DURATION)
        ctx = SlowContext()
        ctx.attempt = delivery.attempt
        ctx._store = Store(delivery)
        try:
            await ctx._call(decorate(_with_source(blocking_handler if self._is_blocking else handler, spell_steps(code))))
        except (Exception, BaseExceptionGroup, Parked) as error:
            return {"end": "crashed"} if delivery.has_crashed else _end_of(error, decorator)
        return {"end": "crashed" if delivery.has_crashed else "done"}


def _with_source(handler: Any, source: str) -> Any:
    """Moves a handler to a module that has this source until the next call."""
    file = "generated_workflow.py"
    linecache.cache[file] = (len(source), None, [source], file)
    used = {name: value for name, value in globals().items() if name in handler.__code__.co_names}
    return FunctionType(handler.__code__, {**used, "__file__": file}, closure=handler.__closure__)


def _end_of(error: BaseException, decorator: str) -> Json:
    if isinstance(error, BaseExceptionGroup):
        ends = [_end_of(member, decorator) for member in error.exceptions]
        return next((end for end in ends if end["end"] == "error"), ends[0])
    if isinstance(error, Parked):
        end = "held" if isinstance(error, Held) else "parked"
        return {"end": end, "reason": error.reason, "timeout_ms": error.timeout_ms, **error._wait._asdict()}
    if isinstance(error, FAILURES) and isinstance(error, PermanentError):
        return {"end": "failed"}
    if isinstance(error, Outage) and decorator == "worker":
        return {"end": "retry"}
    return {"end": "error", "reason": "".join(traceback.format_exception(error, limit=-3, chain=False))}


def _json_of(step: Any) -> Json:
    copied = ("index", "tag", "name", "is_failure", "fingerprint", "is_workflow", "is_inserted")
    fields = {name: getattr(step, name) for name in copied}
    if not step.HasField("spawn"):
        return {**fields, "value": {"text": step.value.decode(), "content_type": step.content_type}}
    messages = [{"text": message.payload.decode()} for message in step.spawn.messages]
    return {**fields, "spawn": {"topic": step.spawn.topic, "on": list(step.spawn.on), "messages": messages}}


def _fields_of(entry: Json) -> Json:
    if value := entry.get("value"):
        return {**entry, "value": value["text"].encode(), "content_type": value["content_type"]}
    return entry
