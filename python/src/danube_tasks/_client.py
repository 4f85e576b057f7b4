"""The way to a broker, or to a cluster of them.

Law: every call ends within its time limit; only workers wait for as long as it takes.
"""

import asyncio
import dataclasses
import itertools
import math
import os
import re
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Self, TypeVar, Unpack

from ._cluster import Cluster, cancel, log
from ._errors import NoResponder, Refused, RequestFailed, ResponderLost
from ._message import PREFIX, Duration, Options, TaskInfo, attributes_of, decode, encode, millis, topic_name
from ._producer import Producer
from ._replies import Replies
from ._wire import Message
from ._worker import Runner, Worker

T = TypeVar("T")

# Topics for which producers stay open.
OPENED_MAX = 1_024
# No topic takes more bytes, and many more would end the session for everybody.
MESSAGE_LEN_MAX = 4 << 20
# How long a sign of a responder counts, and the pause between two questions about a request, in seconds.
PROBE_S = 0.25

_TASKS = "/danube.task.v1.Tasks/"
_PARTITION = re.compile(r"-part-\d+$")


class Client:
    """Connects when something needs it. To be used in one event loop, with `async with`.

    `url` is DANUBE_SERVICE_ADDR unless it is given, or this machine. `token` may be a function, for one that is renewed; `ca` is
    the file with the certificate of the brokers' authority. `timeout` is that of each call, outages included.
    """

    def __init__(
        self,
        url: str | None = None,
        *,
        token: str | Callable[[], str] | None = None,
        ca: str | os.PathLike[str] | None = None,
        timeout: Duration = 30,
    ) -> None:
        url = url or os.environ.get("DANUBE_SERVICE_ADDR") or "127.0.0.1:6650"
        self._cluster = Cluster(url, token, Path(ca).read_bytes() if ca else None)
        self._timeout = timeout
        self._producers: dict[str, list[Producer]] = {}
        self._followers: dict[str, asyncio.Task[None]] = {}
        self._opening = asyncio.Lock()
        self._turns = itertools.count()
        self._replies: dict[str, Replies] = {}
        self._answered: dict[str, float] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        await cancel(*self._followers.values())
        while self._replies:
            _, replies = self._replies.popitem()
            await cancel(replies.listening)
            await replies.consumer.close()
        await asyncio.gather(*(producer.close() for of_topic in self._producers.values() for producer in of_topic))
        await self._cluster.close()

    async def submit(self, topic: str, data: Any = None, **options: Unpack[Options]) -> str:
        """Hands in a task, and returns its id once it is stored. A topic that is not there is made a task_queue."""
        return await self._publish(topic_name(topic), encode(data), attributes_of(options), is_task=True)

    async def request(
        self, topic: str, data: Any = None, *, timeout: Duration = 30, reply_topic: str | None = None, **options: Unpack[Options]
    ) -> Any:
        """Submits a task and returns what its worker returns.

        Raises `NoResponder`, `ResponderLost`, `RequestFailed` or `TimeoutError`. Replies come by `reply_topic`, which is the
        topic's name with `-replies` unless it is given; all who may read it see all replies.
        """
        topic, attributes = topic_name(topic), attributes_of(options)
        attributes[PREFIX + "reply-to"] = topic_name(reply_topic or f"{topic}-replies")
        attributes[PREFIX + "deadline-ms"] = str(millis(time.time()) + millis(timeout))
        return await self._within(timeout, f"a request on {topic}", self._exchange(topic, encode(data), attributes))

    async def cancel(self, root: str, *topics: str, reason: str = "") -> int:
        """Cancels a tree, or the task with this id and its tree: on `topics`, or wherever it has tasks.

        From the return on nothing of it starts there. Tells how many tasks were taken from their workers.
        """
        interrupted: dict[str, int] = {}
        # Until it is interrupted, a task may submit another to a topic that had none.
        while new := set(map(topic_name, topics) if topics else await self._topics_of(root)) - set(interrupted):
            for topic in sorted(new):
                interrupted[topic] = (await self._call("CancelTasks", topic=topic, root=root, reason=reason)).interrupted
        if not interrupted:
            raise Refused(f"no task of {root!r} was found where this client may read; name its topics")
        return sum(interrupted.values())

    async def resume(self, task: str, answer: Any = None) -> None:
        """Has a parked task go on. The first answer counts; a second one is refused."""
        await self._call("ResumeTask", task=task, answer=encode(answer))

    async def tasks(self, topic: str = "", *, root: str = "", state: str = "", limit: int = 100) -> list[TaskInfo]:
        """Unfinished tasks, or all of a tree."""
        return _infos(await self._call("ListTasks", topic=topic and topic_name(topic), root=root, state=state, limit=limit))

    async def get(self, task: str) -> TaskInfo:
        """How a task stands; of several subscriptions, with the one where most is going on."""
        found = await self._call("ListTasks", task=task)
        if not found.tasks:
            raise Refused("; ".join(found.gaps) or f"there is no task {task}")
        return _infos(found)[0]

    async def schedule(
        self,
        topic: str,
        name: str,
        data: Any = None,
        *,
        cron: str | None = None,
        timezone: str | None = None,
        every: Duration | None = None,
        **options: Unpack[Options],
    ) -> None:
        """Has the broker submit a task by `cron`, or `every` so often. Saying the same once more changes nothing."""
        topic = topic_name(topic)
        when = {"cron": cron, "timezone": timezone, "every": None if every is None else f"{millis(every)}ms"}
        what = {"message": encode(data).decode(), "key": options.get("key"), "attributes": attributes_of(options)}
        await self._within(self._timeout, f"the lookup of {topic}", self._cluster.queue(topic))
        await self._call("SetSchedule", topic=topic, name=name, schedule={**when, **what})

    async def unschedule(self, topic: str, name: str) -> None:
        await self._call("SetSchedule", topic=topic_name(topic), name=name)

    @asynccontextmanager
    async def working(self, *workers: Worker, grace: Duration = 10) -> AsyncIterator[None]:
        """Runs workers for as long as the block lasts. Then what runs has `grace` to end, and the rest goes to others."""
        async with self._runners(workers, grace) as runners:
            for runner in runners:
                runner.consumer.ended.add_done_callback(lambda ended: log.error("a worker has ended: %s", ended.result()))
            yield

    async def serve(self, *workers: Worker, grace: Duration = 10) -> None:
        """Runs workers until this is cancelled. Raises `Refused` when a topic is deleted, or may not be had any more."""
        async with self._runners(workers, grace) as runners:
            ended, _ = await asyncio.wait([it.consumer.ended for it in runners], return_when=asyncio.FIRST_COMPLETED)
            raise ended.pop().result()

    @asynccontextmanager
    async def _runners(self, workers: tuple[Worker, ...], grace: Duration) -> AsyncIterator[list[Runner]]:
        runners = [Runner(self, worker) for worker in workers]
        try:
            for runner in runners:
                await runner.start()
            yield runners
        finally:
            await asyncio.gather(*(runner.close(millis(grace) / 1000) for runner in runners))

    async def _topics_of(self, root: str) -> list[str]:
        found = await self._call("ListTasks", root=root, limit=1)
        for gap in found.gaps:
            log.warning("%r may go on elsewhere: %s", root, gap)
        return [_PARTITION.sub("", partition) for partition in found.topics]

    async def _exchange(self, topic: str, payload: bytes, attributes: dict[str, str]) -> Any:
        if time.monotonic() - self._answered.get(topic, -math.inf) > PROBE_S:
            self._answered.pop(topic, None)
            if not (await self._call("ProbeTask", topic=topic)).has_consumers:
                raise NoResponder(f"nobody answers on {topic}; start a worker there, or submit the task instead")
        replies = await self._listen(attributes[PREFIX + "reply-to"])
        with replies.expect() as (attributes[PREFIX + "correlation-id"], reply):
            task, times_lost = await self._send(topic, payload, attributes, is_task=True), 0
            partition, offset = task.rsplit("@", 1)
            # A reply may still be on its way when its task has ended, so that is asked twice.
            while not reply.done() and not (await asyncio.wait([reply], timeout=PROBE_S))[0]:
                times_lost += (await self._cluster.call(_TASKS + "ProbeTask", topic=partition, offset=int(offset))).is_lost
                if times_lost == 2 and not reply.done():
                    raise ResponderLost(f"request {task} has no reply: its lease ended, it was cancelled, or the reply was lost")
        self._answered[topic] = time.monotonic()
        if reason := reply.result().attributes.get(PREFIX + "error"):
            raise RequestFailed(f"request {task} failed: {reason}")
        return decode(reply.result().payload)

    async def _listen(self, topic: str) -> Replies:
        if topic not in self._replies or self._replies[topic].has_ended():
            self._replies[topic] = Replies(self._cluster, topic)
        replies = self._replies[topic]
        await asyncio.shield(replies.listening)
        return replies

    async def _publish(self, topic: str, payload: bytes, attributes: dict[str, str], is_task: bool) -> str:
        return await self._within(self._timeout, f"a publish to {topic}", self._send(topic, payload, attributes, is_task))

    async def _send(self, topic: str, payload: bytes, attributes: dict[str, str], is_task: bool) -> str:
        key = attributes.get(PREFIX + "fairness-key")
        message = Message(payload=payload, attributes=attributes, routing_key=key, publish_time=int(1000 * time.time()))
        if message.ByteSize() > MESSAGE_LEN_MAX:
            raise Refused(f"a message for {topic} has more than {MESSAGE_LEN_MAX} bytes; store them elsewhere, and say where")
        producers = self._producers.get(topic) or await self._open(topic, is_task)
        # Limits and duplicates are a matter of each partition, so what belongs together goes to one.
        together = key or attributes.get(PREFIX + "dedup-key")
        producer = producers[(_hash(together) if together and len(producers) > 1 else next(self._turns)) % len(producers)]
        return f"{producer.topic}@{await producer.send(message)}"

    async def _open(self, topic: str, is_task: bool) -> list[Producer]:
        # One after the other, so that what is submitted together keeps its order.
        async with self._opening:
            if topic not in self._producers:
                partitions = await self._cluster.partitions(topic) or [topic]
                idle = (name for name, known in self._producers.items() if all(it.is_idle() for it in known))
                for oldest in self._producers.pop(next(idle, ""), []) if len(self._producers) >= OPENED_MAX else []:
                    oldest.detach()
                self._producers[topic] = [Producer(self._cluster, partition, is_task) for partition in partitions]
                for evicted in self._followers.keys() - self._producers.keys():
                    self._followers.pop(evicted).cancel()
                if partitions != [topic]:
                    self._followers[topic] = asyncio.create_task(self._open_added(topic, partitions, is_task))
            return self._producers[topic]

    async def _open_added(self, topic: str, partitions: list[str], is_task: bool) -> None:
        async for added in self._cluster.added_partitions(topic, partitions):
            self._producers[topic] += [Producer(self._cluster, partition, is_task) for partition in added]

    async def _call(self, method: str, /, **fields: Any) -> Any:
        return await self._within(self._timeout, method, self._cluster.call(_TASKS + method, **fields))

    async def _within(self, limit: Duration, doing: str, done: Awaitable[T]) -> T:
        before = self._cluster.trouble
        try:
            async with asyncio.timeout(millis(limit) / 1000):
                return await done
        except TimeoutError:
            why = "" if self._cluster.trouble is before else f"; {self._cluster.trouble}"
            raise TimeoutError(f"{doing} has no answer after {millis(limit) / 1000:g} s, and may still take effect{why}") from None


def run(*workers: Worker, client: Client | None = None, grace: Duration = 10) -> None:
    """The main function of a program that is nothing but workers. It returns after Ctrl-C or SIGTERM."""

    async def main() -> None:
        async with client or Client() as own:
            serving = asyncio.create_task(own.serve(*workers, grace=grace))
            with suppress(NotImplementedError):
                asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, serving.cancel)
            await serving

    with suppress(KeyboardInterrupt, asyncio.CancelledError):
        asyncio.run(main())


def _infos(found: Any) -> list[TaskInfo]:
    return [TaskInfo(*(getattr(task, field.name) for field in dataclasses.fields(TaskInfo))) for task in found.tasks]


def _hash(key: str) -> int:
    """FNV-1a, by which all clients choose a partition."""
    value = 0xCBF29CE484222325
    for byte in key.encode():
        value = (value ^ byte) * 0x100000001B3 % (1 << 64)
    return value
