"""A context for calling a handler in a unit test, without a broker."""

import asyncio
import base64
import copy
import hashlib
import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import date
from typing import Any, ParamSpec, TypeVar, Unpack

from ._check.saved_log import SavedTask, read_log
from ._context import Context
from ._current import CurrentTask
from ._errors import InvalidPayload, NoResponder
from ._message import PREFIX, Options, attributes_of, topic_name, unix_ms
from ._messaging.registry import Lookup
from ._queue import name_of, resolve
from ._step_errors import StepRefused
from ._step_types import Returned, StepEntry, entry_of
from ._steps.branches import current_branch
from ._steps.entries import check_name
from ._steps.function import policy_for
from ._steps.store import StepStore
from ._steps.test_answers import Answer
from ._steps.test_mutations import Mutations
from ._steps.test_store import MemoryStore, Spawned
from ._task_id import expected_of, expecting
from ._task_name import FIRST_TASK_ATTRIBUTE, NAME_ATTRIBUTE, SubmitOptions, check_task_name, split_options
from ._transport.io import block, is_blocking, unblocked
from ._values.codec import CONTENT_TYPE, PAYLOAD_TYPE, decode, encode, encode_labelled, encode_with_classes
from ._values.duration import Duration, millis
from ._values.sizes import ALLOW_LARGE_RESULT, check_signal, result_len_max
from ._wire import Message, Settle
from ._wire import StepEntry as EntryMessage
from ._worker import Worker
from ._workers.call import run_blocking_to_end, run_to_end
from ._workers.outcome import Failure, Held, HeldOnError, Outcome, Parked, Success, of_exception, of_return

R = TypeVar("R")
P = ParamSpec("P")

_NOT_RESUMED: Any = object()
_DEFAULT_ID = "/default/test@0"
# The attribute with a child's delay in virtual milliseconds, since its `deliver-at-ms` is by the real clock.
_DELAY = PREFIX + "test-delay-ms"
_NOT_INHERITED = (CONTENT_TYPE, PAYLOAD_TYPE, PREFIX + "checkpoint-b64", PREFIX + "answer-b64")


@dataclass(frozen=True)
class Submitted:
    """A task that the handler submitted or requested."""

    topic: str
    data: Any
    options: Options


def _identity(topic: str, message: Any) -> tuple[str, bytes]:
    return topic, message.SerializeToString(deterministic=True)


class TestContext(Context[Any]):
    """Encodes and decodes `data` as a real delivery would, and records the handler's calls in `statuses` and `submitted`.

    `replies` maps a topic, worker or `Queue` to the result of `ctx.request` or of a child, or to an exception. `workers` run the
    other children. `signals` are there from the start. `client` becomes `ctx.client`.

    `log` is a file from `danube ctl tasks export ID --output json`, whose task the test then continues.
    `id` selects one of several tasks.
    """

    # Keeps pytest from collecting this class.
    __test__ = False

    def __init__(
        self,
        data: Any = None,
        *,
        id: str = _DEFAULT_ID,
        attempt: int = 1,
        is_last_attempt: bool = False,
        idempotency_key: str | None = None,
        attributes: Mapping[str, str] | None = None,
        checkpoint: Any = None,
        answer: Any = _NOT_RESUMED,
        cancelled: bool = False,
        replies: Mapping[Any, Any] | None = None,
        client: Any = None,
        signals: Mapping[str, Any] | None = None,
        workers: Iterable[Worker] = (),
        log: str | os.PathLike[str] | None = None,
        task_name: str | None = None,
        key: str | None = None,
        publish_time: date | str | None = None,
        producer_name: str | None = None,
        schema_version: int | None = None,
    ) -> None:
        given = Message(routing_key=key, producer_name=producer_name, schema_version=schema_version)
        self._message = Message(producer_name="test", publish_time=unix_ms("now"))
        labelled = dict(attributes or {})
        if task_name is not None:
            labelled[NAME_ATTRIBUTE] = check_task_name(task_name)
        if checkpoint is not None:
            labelled[PREFIX + "checkpoint-b64"] = base64.b64encode(encode(checkpoint, merges_keys=True)[0]).decode()
        if answer is not _NOT_RESUMED:
            labelled[PREFIX + "answer-b64"] = base64.b64encode(encode(answer)[0]).decode()
        self.id, self.attempt, self.client = id, attempt, client
        self.is_last_attempt = is_last_attempt
        self.idempotency_key = f"test:{id}" if idempotency_key is None else idempotency_key
        self.payload, self.attributes = encode_with_classes(data, labelled)
        self.statuses: list[str] = []
        self.submitted: list[Submitted] = []
        self._is_cancelled = cancelled
        self._replies = {topic_name(name_of(topic)): reply for topic, reply in (replies or {}).items()}
        self.deliveries = 0
        """How often `run` has called the handler."""
        self.successor: TestContext | None = None
        """After `continue_with`, the context of the next task, with the signals that are left. It has not run yet."""
        self._workers = {worker.topic: worker for worker in workers}
        self._store = MemoryStore()
        self._store.on_spawn = self._list_tasks
        self._with_ack: list[Submitted] = []
        # The child tasks and deferred tasks that the handler has created, keyed by queue and encoded message.
        self._built: dict[tuple[str, bytes], Submitted] = {}
        self._has_failed = False
        self._mutations = Mutations()
        if log is not None:
            saved = read_log(log, None if id is _DEFAULT_ID else id)
            self._store.load(saved.entries, saved.now)
            if saved.task:
                self._continue_task(saved.task, data, idempotency_key)
        self._message.MergeFrom(given)
        if publish_time is not None:
            self._message.publish_time = unix_ms(publish_time)
        for name, value in (signals or {}).items():
            self.signal(name, value)

    @property
    def cancelled(self) -> bool:
        return self._is_cancelled or bool(self._steps and self._steps.has_try_ended)

    @property
    def elapsed(self) -> float:
        """The virtual time that the task has waited, in seconds."""
        return (self._store.now - self._store.began) / 1000

    @property
    def steps(self) -> list[StepEntry]:
        return [entry_of(entry) for entry in self._store.entries]

    @property
    def output(self) -> dict[str, list[Any]]:
        """The task's emitted chunks, by output part, as a reader would see them."""
        if self._steps:
            block(self._steps.log.drain(has_running_calls=False))
        return self._store.output

    def signal(
        self, name: str, value: Any = None, *, after: Duration = 0, id: str | None = None, allow_large: bool = False
    ) -> None:
        """Sends a signal to the task, now or after some virtual time."""
        payload, content_type = encode(value)
        check_signal(payload, allow_large)
        entry = EntryMessage(kind="signal", name=name, value=payload, content_type=content_type, id=id)
        self._store.arrive(entry, self._store.now + millis(after))

    def answer_question(self, name: str, value: Any, *, after: Duration = 0) -> None:
        """Answers one question of `ctx.ask(name)`: the open one, or else the next. It arrives no sooner than `after` from now."""
        check_name(name)
        payload, content_type = encode(value)
        check_signal(payload, allow_large=False)
        entry = EntryMessage(kind="signal", value=payload, content_type=content_type)
        self._store.answer(Answer(name, entry, self._store.now + millis(after)))

    def accept(self, reason: str) -> None:
        """Accepts a workflow code change, as an operator would. `reason` comes from the `Held` error that `run` raised."""
        self._store.arrive(EntryMessage(kind="signal", tag="accept", name="accept", value=reason.encode()), self._store.now)

    async def run(self, worker: Worker[Any, R], *, replay: bool = False) -> R:
        """Calls a handler until it has ended, and skips the time of its waits. After an error, another call is the next attempt.

        It raises `Parked` if nothing would end a wait, and `Held` if a broker would hold the task.
        With `replay`, the handler also runs from the top after each entry.
        """
        if not isinstance(worker, Worker):
            raise TypeError("`run` takes a worker; decorate the function with @worker or @workflow")
        self.attempt += self._has_failed
        self._has_failed, self._store.restarts, self._store.attempt = False, replay, self.attempt
        used: set[tuple[str, str]] = set()
        while True:
            delivery, entries = self._next_delivery(), len(self._store.entries)
            try:
                result: R = await self._deliver(worker, delivery)
                if replay:
                    delivery._check_replay(used)
                self.successor = delivery._next_task()
                if self.successor is None:
                    self._publish_deferred("done")
                return result
            except Held as held:
                if used and not isinstance(held, HeldOnError):
                    raise AssertionError(f"the handler is not replay-safe: it {held.reason}") from None
                raise
            except Parked as parked:
                if replay:
                    used = delivery._check_replay(used)
                is_restart = replay and parked._wait and len(self._store.entries) > entries
                if not (is_restart or await self._resume(worker, parked)):
                    raise
            except Exception as error:
                self._has_failed = True
                is_accepted = delivery._steps and delivery._steps.error_holds.is_accepted
                if is_accepted or (isinstance(failure := of_exception(error), Failure) and self._is_final(failure)):
                    self._publish_deferred("failed")
                raise

    def run_sync(self, worker: Worker[Any, R], *, replay: bool = False) -> R:
        """Like `run`, for a test without an event loop."""
        running = self.run(worker, replay=replay)
        return block(running) if getattr(worker, "is_blocking", False) else asyncio.run(running)

    async def step(self, name: str, fn: Callable[P, "Returned[R]"], /, *args: P.args, **kwargs: P.kwargs) -> R:
        if not (self._store.restarts and self._policy):
            return await super().step(name, fn, *args, **kwargs)
        arguments = [*args, *kwargs.values()]
        policy = policy_for(fn, self._policy)
        if policy and policy.is_strict and (complaint := self._mutations.complaint(name, arguments)):
            raise AssertionError(f"the handler is not replay-safe: {complaint}")
        with self._mutations.watching(name, [self._readable_data(), *arguments]):
            return await super().step(name, fn, *args, **kwargs)

    async def submit_with_ack(self, topic: Any, data: Any = None, **options: Unpack[Options]) -> None:
        is_repeat = self._durable().nodes.peek("submit", topic_name(name_of(topic))) is not None
        await super().submit_with_ack(topic, data, **options)
        if is_repeat:
            return
        submitted = Submitted(name_of(topic), data, options)
        self.submitted.append(submitted)
        self._with_ack.append(submitted)

    async def submit(self, topic: Any, data: Any = None, **options: Unpack[SubmitOptions]) -> Any:
        self._check_may_act()
        name, expected = resolve(topic, data, options)
        _, attributes = split_options(options)
        encode_labelled(data, attributes)
        self.submitted.append(Submitted(name, data, options))
        return expecting(f"{topic_name(name)}@{len(self.submitted) - 1}", expected)

    async def request(
        self,
        topic: Any,
        data: Any = None,
        *,
        timeout: Duration = 30,
        reply_topic: str | None = None,
        subscription: str = "",
        result_type: Any = Any,
        **options: Unpack[Options],
    ) -> Any:
        # This raises for the option `task_name`, which `submit` takes but a request does not.
        attributes_of(options)
        # This raises for an invalid timeout, as a real client would.
        millis(timeout)
        task = await self.submit(topic, data, **options)
        topic = name_of(topic)
        reply = self._replies.get(topic_name(topic), NoResponder(f"the test context has no entry for {topic!r} in `replies`"))
        if isinstance(reply, BaseException):
            raise reply
        return decode(*encode(reply), expected_of(task).result_type() if result_type is Any else result_type)

    async def continue_with(self, data: Any) -> Any:
        await super().continue_with(data)
        # A test may call the handler directly, without `run`.
        self.successor = self._next_task()

    def _next_task(self) -> "TestContext | None":
        if self._steps is None or (step := self._steps.continuing.successor) is None:
            return None
        message = step.spawn.messages[0]
        offset = self.id.rpartition("@")[2]
        successor = TestContext(
            id=f"{step.spawn.topic}@{int(offset) + 1 if offset.isdecimal() else 1}",
            idempotency_key=f"test:{hashlib.sha256(self.idempotency_key.encode()).hexdigest()[:32]}",
            replies=self._replies,
            client=self.client,
            workers=self._workers.values(),
            key=self.key,
        )
        inherited = {name: value for name, value in self.attributes.items() if name not in _NOT_INHERITED}
        successor.attributes = {
            PREFIX + "root-msg-id": self.root,
            FIRST_TASK_ATTRIBUTE: offset,
            **inherited,
            **message.attributes,
        }
        successor.payload = message.payload
        successor.data = successor._decode(self._data_type)
        successor._built = self._built
        unread = [entry for entry in self._store.entries[self._steps.log.replay.seen :] if entry.kind == "signal"]
        successor._store.succeed(self._store, [*self._steps.continuing.untaken_signals(), *unread])
        return successor

    async def _report(self, status: str | None, checkpoint: bytes | None) -> None:
        if status is not None:
            self.statuses.append(status)

    def _continue_task(self, task: SavedTask, data: Any, idempotency_key: str | None) -> None:
        """Fills in the id, keys, data and attributes from an exported task, where the test has not given them."""
        self.id = task.id
        self._message.MergeFrom(task.message)
        self.idempotency_key = task.idempotency_key if idempotency_key is None else idempotency_key
        saved = dict(task.attributes)
        given = dict(self.attributes)
        if data is None:
            if task.has_schema:
                raise ValueError(f"task {task.id} has a schema, which only a broker knows; give its data to the test context")
            self.payload = task.payload
        # The content type must come from the same source as the payload: the test, or the exported task.
        for label in (CONTENT_TYPE, PAYLOAD_TYPE):
            (given if data is None else saved).pop(label, None)
        self.attributes = {**saved, **given}

    def _readable_data(self) -> Any:
        try:
            return self.data
        except InvalidPayload:
            return None

    def _step_store(self) -> StepStore:
        return self._store

    async def _child_messages(self, target: Any, options: Options, lookup: Lookup, items: Sequence[Any]) -> list[Any]:
        messages = await super()._child_messages(target, options, lookup, items)
        for message in messages:
            if at := message.attributes.get(PREFIX + "deliver-at-ms"):
                delay = options.get("delay")
                message.attributes[_DELAY] = str(max(0, int(at) - self._store.now) if delay is None else millis(delay))
        for data, message in zip(items, messages, strict=True):
            self._built[_identity(topic_name(name_of(target)), message)] = Submitted(name_of(target), data, options)
        return messages

    async def _joined_messages(self, target: Any, options: Options, items: Sequence[Any]) -> list[Any]:
        # A test has no subscriptions.
        return await self._child_messages(target, options, Lookup.RECENT, items)

    def _list_tasks(self, spawn: Any) -> None:
        self.submitted.extend(self._built[_identity(spawn.topic, message)] for message in spawn.messages)

    def _publish_deferred(self, ending: str) -> None:
        while self._store.deferred:
            spawn = self._store.deferred.pop(0).spawn
            if ending in spawn.on:
                self._list_tasks(spawn)

    def _next_delivery(self) -> "TestContext":
        """Returns a copy of this context, so that code left running by an earlier delivery cannot act on the next one."""
        self.deliveries += 1
        self._mutations.begin_delivery()
        delivery = copy.copy(self)
        delivery._with_ack = []
        for name in ("data", "_steps"):
            vars(delivery).pop(name, None)
        return delivery

    async def _deliver(self, worker: Worker, delivery: "TestContext") -> Any:
        try:
            result = await delivery._call(worker)
            settle = Settle.FromString(delivery._steps.entries_for_ack() if delivery._steps else b"")
            if settle.records and (refusal := await self._store.append(settle)):
                raise StepRefused(settle.records[-1].step.name, *refusal)
            return result
        except BaseException:
            dropped = set(map(id, delivery._with_ack))
            self.submitted[:] = [submitted for submitted in self.submitted if id(submitted) not in dropped]
            raise
        finally:
            self.checkpoint, self.checkpoint_bytes = delivery.checkpoint, delivery.checkpoint_bytes

    async def _call(self, worker: Worker) -> Any:
        def call_blocking() -> Any:
            self._main_branch = current_branch()
            return run_blocking_to_end(worker, self)

        async def call() -> Any:
            self._main_branch = current_branch()
            return await run_to_end(worker, self)

        with CurrentTask(self):
            if is_blocking():
                return unblocked(call_blocking if worker.is_blocking else lambda: asyncio.run(call()))
            return await (asyncio.to_thread(call_blocking) if worker.is_blocking else call())

    def _check_replay(self, earlier: set[tuple[str, str]]) -> set[tuple[str, str]]:
        """Returns this delivery's durable calls.

        Fails the test if the replay has skipped any of the `earlier` calls, unless the task has a checkpoint.
        """
        used = self._steps.log.replay.used if self._steps else set()
        if (missed := earlier - used) and self.checkpoint_bytes is None:
            tag, name = min(missed)
            advice = "names and branches may depend only on the task's data and on recorded values"
            raise AssertionError(f'the handler is not replay-safe: a replay did not reach the {tag} "{name}"; {advice}')
        return used

    async def _resume(self, worker: Worker, parked: Parked) -> bool:
        """Runs the children and advances the virtual clock for a parked task. Returns whether the task can then continue."""
        if parked._wait is None:
            return False
        # Children run only when a join waits for them. Otherwise the test of a task that spawns its own next run would never end.
        while parked._wait.outcomes and self._store.unstarted:
            await self._run_child(self._store.unstarted.pop(0), {worker.topic: worker, **self._workers})
        return self._store.resume(parked, parked._wait)

    async def _run_child(self, spawned: Spawned, workers: dict[str, Worker]) -> None:
        topic, outcome = spawned.entry.topic, None
        child = TestContext(id=spawned.id, replies=self._replies, client=self.client, workers=workers.values())
        if spawned.message is None and topic not in self._replies:
            raise LookupError(f"a loaded log lacks the data of its child on {topic}; add the child's result to `replies`")
        message = spawned.message or Message()
        child.payload, child.attributes = message.payload, dict(message.attributes)
        child._message.MergeFrom(message)
        child._store.now = spawned.entry.at + int(child.attributes.pop(_DELAY, 0))
        if spawned.entry.is_workflow:
            child.attributes[ALLOW_LARGE_RESULT] = "true"
        if topic in self._replies:
            reply = self._replies[topic]
            len_max = result_len_max(child.attributes)
            outcome = of_exception(reply) if isinstance(reply, BaseException) else of_return(reply, False, True, len_max=len_max)
        elif topic in workers:
            outcome = await child._run_attempts(workers[topic], self._store.restarts)
            while child.successor:
                child = child.successor
                outcome = await child._run_attempts(workers[topic], self._store.restarts)
        else:
            raise LookupError(f"the test context has nothing for a child on {topic}; add it to `workers` or `replies`")
        entry = EntryMessage(kind="outcome", index=spawned.entry.index, name=spawned.entry.name, child=spawned.number)
        entry.task = spawned.id
        if isinstance(outcome, Success):
            entry.state, entry.value, entry.content_type = "done", outcome.payload, outcome.content_type
        elif isinstance(outcome, Failure):
            entry.state, entry.is_failure = "dead_lettered", True
            entry.error.type, entry.error.message, entry.error.traceback = outcome.type, outcome.message, outcome.traceback
        if entry.state:
            self._store.arrive(entry, child._store.now)

    async def _run_attempts(self, worker: Worker, replay: bool) -> Outcome:
        """Runs a child with the retries that its worker declares. A failed assertion fails the test instead."""
        retries = worker.retries or 0
        len_max = result_len_max(self.attributes, worker.is_workflow)
        while True:
            self.is_last_attempt = self.attempt + self._has_failed - self._store.retry_base > retries
            try:
                return of_return(await self.run(worker, replay=replay), False, worker.store_result, len_max=len_max)
            except AssertionError:
                raise
            except (Exception, Parked) as error:
                outcome = of_exception(error)
                if self.attempt - self._store.retry_base > retries or isinstance(outcome, Parked) or outcome.is_permanent:
                    return outcome
