"""Routes outgoing messages to the producers of their topics' partitions, in order, and applies the topics' schemas."""

import asyncio
import copy
import itertools
import time
from typing import Any

from .._cluster import GROWTH_CHECK_S, Cluster, cancel
from .._errors import DanubeError, Refused
from .._message import PREFIX
from .._producer import Entry, Producer, Purpose, Routing
from .._transport.io import Promise, spawn
from .._transport.reasons import MESSAGE_TOO_LARGE
from .._values.attributes import InheritedKey
from .._values.versions import SchemaChoice
from .._wire import Message
from .encoding import NeedsOlderVersions, TopicSchema, enforce_schema, prefer_schema
from .registry import SCHEMA_REFRESH_S, Lookup, Registry

# Topics for which producers stay open.
OPENED_MAX = 1_024
# No topic takes more bytes, and many more would end the stream for all its users.
MESSAGE_LEN_MAX = 4 << 20
# The pause before changed partitions are looked up, because the broker that answers may learn of them a little later.
REROUTE_PAUSE_S = 0.02


def new_entry(purpose: Purpose, value: Any, payload: bytes, attributes: dict[str, str], key: str | None = None) -> Entry:
    """Builds a message for the calling thread to await. `value` is kept in case the topic has a schema."""
    return Entry(new_message(payload, attributes, key), Promise(), purpose, value)


def new_message(payload: bytes, attributes: dict[str, str], key: str | None = None) -> Any:
    key = key or attributes.get(PREFIX + "fairness-key")
    if isinstance(key, InheritedKey):
        key = None
    return Message(payload=payload, attributes=attributes, routing_key=key, publish_time=int(1000 * time.time()))


class Route:
    """The producers and the schema of one topic."""

    def __init__(self, cluster: Cluster, registry: Registry, topic: str, choice: SchemaChoice) -> None:
        self._cluster, self._registry, self._topic, self._choice = cluster, registry, topic, choice
        self._producers: list[Producer] = []
        self._turns = itertools.count()
        self._schema: TopicSchema | None = None
        self._is_stale = True
        self._refresh_at = 0.0
        self._next_lookup = Lookup.FRESH
        self._is_closed = False
        self._waiting: list[Entry] = []
        self._lookup: asyncio.Task[None] | None = None
        self._follower: asyncio.Task[None] | None = None

    def is_idle(self) -> bool:
        return not self._lookup and all(producer.is_idle() for producer in self._producers)

    def send(self, entry: Entry) -> None:
        if self._lookup or self._is_stale or (self._schema and time.monotonic() > self._refresh_at):
            self._wait_for_lookup(entry)
        else:
            self._forward(entry)

    async def close(self) -> None:
        self._is_closed = True
        await cancel(*(task for task in (self._lookup, self._follower) if task))
        for entry in self._waiting:
            entry.stored.set_exception(DanubeError("the client was closed"))
        for producer in self._producers:
            await producer.close()

    def _wait_for_lookup(self, entry: Entry) -> None:
        self._waiting.append(entry)
        self._lookup = self._lookup or asyncio.create_task(self._look_up())

    async def _look_up(self) -> None:
        opening = asyncio.create_task(self._open())
        try:
            while self._waiting and not (await asyncio.wait([opening], timeout=1))[0]:
                self._waiting = [entry for entry in self._waiting if not entry.stored.done()]
        finally:
            opening.cancel()
        waiting, self._waiting, self._lookup = self._waiting, [], None
        for entry in waiting:
            if error := opening.exception():
                entry.stored.set_exception(error)
            elif self._lookup:
                # An earlier message waits for another lookup, and must not be overtaken.
                self._waiting.append(entry)
            else:
                self._forward(entry)

    async def _open(self) -> None:
        first = self._waiting[0]
        if self._choice.subject:
            self._schema = await self._registry.of_topic(self._topic, self._choice, self._next_lookup)
        if not self._producers:
            await self._add_first(first)
        # The topic's own subject is looked up after opening, which may have created the topic from a template.
        if not self._choice.subject:
            self._schema = await self._registry.of_topic(self._producers[0].topic, self._choice, self._next_lookup)
        self._is_stale, self._refresh_at = False, time.monotonic() + SCHEMA_REFRESH_S

    async def _add_first(self, entry: Entry) -> None:
        producer = self._new_producer(self._topic, 1)
        # Opening creates a missing topic, which a rejected message must not do.
        owners = await producer.attach_or_locate(entry.purpose) if self._is_valid(entry) else None
        if owners:
            self._producers = [self._new_producer(owner.topic, len(owners), owner) for owner in owners]
        elif owners is not None and producer.is_attached():
            self._producers = [producer]
        else:
            names = await self._cluster.partitions(self._topic) or [self._topic]
            self._producers = [self._new_producer(name, len(names)) for name in names]
        if (partitions := [it.topic for it in self._producers]) != [self._topic]:
            self._follower = asyncio.create_task(self._follow(partitions))

    def _is_valid(self, entry: Entry) -> bool:
        """Checks a message against the size limit and the schema that the caller has named."""
        trial = Entry(copy.deepcopy(entry.message), entry.stored, entry.purpose, entry.value) if self._schema else entry
        try:
            enforce_schema(self._topic, trial.message, trial.value, self._schema)
        except (Refused, NeedsOlderVersions):
            return False
        return bool(trial.message.ByteSize() <= MESSAGE_LEN_MAX)

    async def _follow(self, partitions: list[str]) -> None:
        await asyncio.sleep(GROWTH_CHECK_S)
        async for _ in self._cluster.added_partitions(self._topic, partitions):
            self._start_rerouting()

    def _new_producer(self, partition: str, count: int, owner: Any = None) -> Producer:
        routing = Routing(count, self._start_rerouting) if partition != self._topic else None
        return Producer(self._cluster, partition, self._invalidate, owner, self._reroute_if_removed, self._reencode, routing)

    async def _reroute_if_removed(self, partition: str) -> bool:
        """Starts to replace the producers if the topic no longer has `partition`, and returns whether it did."""
        try:
            partitions = await self._cluster.partitions(self._topic) or [self._topic]
        except Refused:
            return False
        if partition in partitions or self._is_closed:
            return False
        self._start_rerouting()
        return True

    def _start_rerouting(self) -> None:
        """Starts to replace the producers by those of the topic's current partitions."""
        if self._is_closed:
            return
        if self._lookup:
            self._lookup.cancel()
        self._lookup = asyncio.create_task(self._reroute())

    async def _reroute(self) -> None:
        # New messages wait until every producer has finished or stopped, so that they overtake no earlier one.
        for producer in self._producers:
            await producer.wait_until_idle()
        await asyncio.sleep(REROUTE_PAUSE_S)
        if self._follower:
            self._follower.cancel()
        self._waiting[:0] = [entry for producer in self._producers for entry in producer.drain()]
        self._producers = []
        self._is_stale = True
        await self._look_up()

    def _invalidate(self) -> None:
        """Has the schema fetched again after a rejected message, because it may have changed."""
        self._is_stale = True

    def _forward(self, entry: Entry) -> None:
        message, index = entry.message, 0
        entry.may_reencode, entry.outdated_by = entry.purpose is not Purpose.REPLY, None
        if self._schema and entry.purpose is not Purpose.REPLY:
            try:
                self._apply_schema(entry, self._schema)
            except NeedsOlderVersions:
                self._next_lookup = Lookup.WITH_OLDER
                return self._wait_for_lookup(entry)
            except Refused as error:
                self._invalidate()
                return entry.stored.set_exception(error)
        entry.size = message.ByteSize()
        if entry.size > MESSAGE_LEN_MAX:
            return entry.stored.set_exception(self._too_large(entry))
        if len(self._producers) > 1:
            # Limits and deduplication apply per partition, so related messages go to the same one.
            key = message.routing_key or message.attributes.get(PREFIX + "dedup-key")
            index = (_hash(key) if key else next(self._turns)) % len(self._producers)
        self._producers[index].send(entry)

    def _apply_schema(self, entry: Entry, setting: TopicSchema) -> None:
        # Existing workers expect JSON on a queue that does not enforce its schema.
        if setting.is_enforced:
            enforce_schema(self._topic, entry.message, entry.value, setting)
        elif entry.purpose is Purpose.MESSAGE:
            prefer_schema(self._topic, entry.message, entry.value, setting)
        else:
            return
        entry.may_reencode = False

    async def _reencode(self, entries: list[Entry]) -> None:
        """Applies the schema that the topic has begun to enforce to messages that it has refused. Fails the others."""
        lookup = asyncio.create_task(self._registry.of_topic(self._producers[0].topic, self._choice, Lookup.WITH_OLDER))
        try:
            while not (await asyncio.wait([lookup], timeout=1))[0]:
                if all(entry.stored.done() for entry in entries):
                    return
        finally:
            lookup.cancel()
        setting = lookup.result()
        for entry in entries:
            try:
                enforce_schema(self._topic, entry.message, entry.value, setting)
            except Refused as error:
                entry.stored.set_exception(error)
                continue
            entry.size = entry.message.ByteSize()
            if entry.outdated_by and not entry.message.HasField("schema_id"):
                entry.stored.set_exception(entry.outdated_by)
            elif entry.size > MESSAGE_LEN_MAX:
                entry.stored.set_exception(self._too_large(entry))

    def _too_large(self, entry: Entry) -> Refused:
        problem = f"a message for {self._topic} has {entry.size} bytes, more than {MESSAGE_LEN_MAX} bytes"
        return Refused(f"{problem}; store the data elsewhere, and send a reference", reason=MESSAGE_TOO_LARGE)


class Publisher:
    def __init__(self, cluster: Cluster, registry: Registry) -> None:
        self._cluster, self._registry = cluster, registry
        self._routes: dict[tuple[str, SchemaChoice], Route] = {}

    def send(self, topic: str, choice: SchemaChoice, entry: Entry) -> None:
        route = self._routes.get((topic, choice))
        if route is None:
            if len(self._routes) >= OPENED_MAX:
                idle = (key for key, other in self._routes.items() if other.is_idle())
                for key in list(itertools.islice(idle, 1 + len(self._routes) - OPENED_MAX)):
                    spawn(self._routes.pop(key).close())
            route = self._routes[topic, choice] = Route(self._cluster, self._registry, topic, choice)
        route.send(entry)

    async def close(self) -> None:
        while self._routes:
            await self._routes.popitem()[1].close()


def _hash(key: str) -> int:
    """FNV-1a, by which all clients choose a partition."""
    value = 0xCBF29CE484222325
    for byte in key.encode():
        value = (value ^ byte) * 0x100000001B3 % (1 << 64)
    return value
