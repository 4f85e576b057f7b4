"""A function that is run for each task, with its lease kept meanwhile.

Law: it runs for as long as its lease is held, through broken connections and restarts of the broker, and no longer.
"""

import asyncio
import base64
import inspect
import os
import re
import secrets
import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, NoReturn, Unpack

from ._cluster import log
from ._consumer import Consumer
from ._errors import DanubeError, LeaseLost
from ._lease import Lease, Leases
from ._message import PREFIX, Duration, Options, decode, encode, millis, topic_name

if TYPE_CHECKING:
    from ._client import Client

CHECKPOINT_LEN_MAX = 64 << 10


class _Parking(BaseException):
    """Ends the function of a task that is to wait. No `except Exception` stops it."""


class Context:
    """A task in a worker's hands."""

    def __init__(self, client: "Client", lease: Lease) -> None:
        self.client, self._lease = client, lease
        self.id = f"{lease.topic}@{lease.offset}"
        """Its name everywhere, such as `/default/jobs@17`."""
        self.attempt = lease.range["attempt"]
        """From 1 on. Parking uses none."""
        self.payload: bytes = lease.message.payload
        self.attributes: Mapping[str, str] = lease.message.attributes

    @cached_property
    def data(self) -> Any:
        """What was submitted: the payload as JSON, or else as text, or else as it is."""
        return decode(self.payload)

    @cached_property
    def checkpoint(self) -> Any:
        """The last one, of this attempt or an earlier one; None without any."""
        return self._saved("checkpoint-b64")

    @property
    def resumed(self) -> bool:
        """Whether it has been parked."""
        return PREFIX + "answer-b64" in self.attributes

    @property
    def answer(self) -> Any:
        """What it was last resumed with."""
        return self._saved("answer-b64")

    @property
    def root(self) -> str:
        """Its tree, which is named after itself unless it was submitted into one."""
        return self.attributes.get(PREFIX + "root-msg-id", self.id)

    @property
    def cancelled(self) -> bool:
        """Whether it is this worker's no more. The function gets `asyncio.CancelledError` then; threads can ask here."""
        return self._lease.is_lost

    async def progress(self, status: str | None = None, *, checkpoint: Any = None) -> None:
        """Says how far it has come, and leaves up to 64 KiB for the next attempt. Returns once that is as durable as the task."""
        saved = None if checkpoint is None else _bounded(checkpoint)
        report = {"range": self._lease.range, "status": status and status[:1024], "checkpoint": saved}
        await self._lease.say(lambda settle: settle.reports.add(**report), size=1024 + len(saved or b""))
        if checkpoint is not None:
            self.checkpoint = checkpoint

    async def park(self, reason: str, *, checkpoint: Any = None, timeout: Duration | None = None, default: Any = None) -> NoReturn:
        """Ends the function. The task waits without a worker until somebody resumes it, or for `timeout`; then the function is
        called anew, and `answer` is what was said, or `default`."""
        if checkpoint is not None:
            await self.progress(checkpoint=checkpoint)
        timeout_ms = 0 if timeout is None else max(1, millis(timeout))
        raise _Parking({"reason": str(reason)[:1024], "timeout_ms": timeout_ms, "default_answer": _bounded(default)})

    async def submit(self, topic: str, data: Any = None, **options: Unpack[Options]) -> str:
        """Submits a task below this one, in its tree."""
        return await self.client.submit(topic, data, **self._below(options))

    async def request(
        self, topic: str, data: Any = None, *, timeout: Duration = 30, reply_topic: str | None = None, **options: Unpack[Options]
    ) -> Any:
        """The same, and waits for its result."""
        return await self.client.request(topic, data, timeout=timeout, reply_topic=reply_topic, **self._below(options))

    def _below(self, options: Options) -> Options:
        attributes = {PREFIX + "parent-msg-id": self.id, **options.get("attributes", {})}
        return {"root": self.root, **options, "attributes": attributes}

    def _saved(self, name: str) -> Any:
        text = self.attributes.get(PREFIX + name)
        return None if text is None else decode(base64.b64decode(text))


def _bounded(value: Any) -> bytes:
    if len(encoded := encode(value)) > CHECKPOINT_LEN_MAX:
        raise ValueError(f"{len(encoded)} bytes, where at most {CHECKPOINT_LEN_MAX} are kept; store them elsewhere, and say where")
    return encoded


Function = Callable[[Context], Awaitable[Any]]


@dataclass(frozen=True)
class Worker:
    """What `worker` makes of a function."""

    function: Function
    topic: str
    concurrency: int
    subscription: str


def worker(topic: str, *, concurrency: int = 1, subscription: str = "workers") -> Callable[[Function], Worker]:
    """Makes a function the worker of a topic, or of all that a pattern such as `/tenants/*/jobs` names.

    When it returns the task is done, and a request has the result as its reply. An exception is a failed attempt; for a request
    it is the reply instead, and the caller's to try again.
    """
    if concurrency < 1:
        raise ValueError(f"concurrency is {concurrency}; a worker runs 1 task at a time, or more")

    def make(function: Function) -> Worker:
        if not inspect.iscoroutinefunction(function):
            raise TypeError("a worker is an `async def`; let it await `asyncio.to_thread` for what blocks")
        return Worker(function, topic_name(topic), concurrency, subscription)

    return make


class Runner:
    """A worker at work."""

    def __init__(self, client: "Client", worker: Worker) -> None:
        self._client, self._worker = client, worker
        self._leases = Leases(self._start)
        # The broker keeps to the concurrency for each topic; this does for all of them together.
        self._places = asyncio.Semaphore(worker.concurrency)
        self._tasks: set[asyncio.Task[None]] = set()
        self._is_closing = False
        name = f"{re.sub(r'[^A-Za-z0-9-]', '-', socket.gethostname())}-{os.getpid()}-{secrets.token_hex(3)}"
        fields = {"subscription": worker.subscription, "consumer_name": name, "concurrency": worker.concurrency}
        self.consumer = Consumer(client._cluster, self._leases, worker.concurrency, **fields)

    async def start(self) -> None:
        topic = self._worker.topic
        await self.consumer.follow(topic, [topic] if "*" in topic else await self._client._cluster.queue(topic))

    async def close(self, grace_s: float) -> None:
        """What has not ended within the grace goes back without using an attempt."""
        self._is_closing = True
        try:
            if self._tasks:
                await asyncio.wait(self._tasks, timeout=grace_s)
        finally:
            self._let_go()
            await asyncio.gather(*self._tasks, return_exceptions=True)
            await self.consumer.close()
            self._let_go()

    def _let_go(self) -> None:
        for lease in list(self._leases.held.values()):
            lease.lose()

    def _start(self, lease: Lease) -> None:
        lease.running = asyncio.create_task(self._run(lease))
        self._tasks.add(lease.running)
        lease.running.add_done_callback(self._tasks.discard)

    async def _run(self, lease: Lease) -> None:
        async with self._places:
            if self._is_closing:
                return
            ctx = Context(self._client, lease)
            is_request = PREFIX + "reply-to" in ctx.attributes and PREFIX + "correlation-id" in ctx.attributes
            outcome: bytes | BaseException
            try:
                result = await self._worker.function(ctx)
                outcome = encode(result) if is_request else b""
            except (Exception, _Parking, asyncio.CancelledError) as error:
                outcome = error
        try:
            # A CancelledError of something that the function awaited is a failure like any other.
            if not lease.is_lost and lease.running and not lease.running.cancelling():
                lease.make_room()
                with suppress(LeaseLost):
                    await self._finish(ctx, lease, outcome, is_request)
        finally:
            lease.end()

    async def _finish(self, ctx: Context, lease: Lease, outcome: bytes | BaseException, is_request: bool) -> None:
        if isinstance(outcome, _Parking):
            park = outcome.args[0]
            try:
                return await lease.say(lambda it: it.parks.add(range=lease.range, **park), 1024 + len(park["default_answer"]))
            except DanubeError as error:
                outcome = error
        payload, reason = (outcome, "") if isinstance(outcome, bytes) else (b"", f"{type(outcome).__name__}: {outcome}"[:1024])
        if isinstance(outcome, BaseException):
            log.error("task %s failed at attempt %d", ctx.id, ctx.attempt, exc_info=outcome)
        if is_request:
            await self._reply(ctx, payload, reason)
        if reason and not is_request:
            await lease.say(lambda settle: settle.nacks.add(range=lease.range, reason=reason))
        else:
            await lease.say(lambda settle: settle.acks.add(**lease.range))

    async def _reply(self, ctx: Context, payload: bytes, reason: str) -> None:
        attributes = {PREFIX + "correlation-id": ctx.attributes[PREFIX + "correlation-id"]}
        if reason:
            attributes[PREFIX + "error"] = reason
        try:
            await self._client._publish(ctx.attributes[PREFIX + "reply-to"], payload, attributes, is_task=False)
        except (DanubeError, TimeoutError) as error:
            log.warning("the reply of task %s is lost, and the task is not run again for that: %s", ctx.id, error)
