"""One subject, which changes while the producers and consumers of all its versions run."""

import asyncio
import random
from collections import Counter
from contextlib import AsyncExitStack
from typing import Any

from brokers import Broker
from danube_tasks import Client
from lab import PATIENCE_S

from .avro_schema import AvroSchema
from .checks import MODES, History, Published, Received
from .formats import Schema
from .json_schema import JsonSchema
from .libraries import Consumer, Library, Producer

#: The schema type and the JSON level of each group of rounds. A group has one round for each mode.
KINDS = (("avro", "lenient"), ("json_schema", "lenient"), ("avro", "lenient"), ("json_schema", "strict"))
VERSIONS = 5
PROPOSALS_MAX = 200


class Round:
    def __init__(self, number: int, seed: str, broker: Broker, client: Client, libraries: list[Library]) -> None:
        self.history = History(MODES[number % len(MODES)])
        self.counts: Counter[str] = Counter()
        self.schema_type, self._json_level = KINDS[number // len(MODES) % len(KINDS)]
        self._name = f"round-{number}"
        self._dice = random.Random(f"{seed} {number}")
        self._broker = broker
        self._client = client
        self._libraries = libraries
        #: Each consumer's library and the version by which it must read.
        self._consumers: dict[Consumer, tuple[Library, int | None]] = {}
        self._offsets: dict[Consumer, int] = {}

    async def play(self) -> None:
        """Fills `history`. Raises `AssertionError` if a producer is refused, or a consumer misses a message."""
        await self._create_topic()
        async with AsyncExitStack() as stack:
            stored = await stack.enter_async_context(self._client.subscribe(self._name, "stored", auto_ack=True))
            for library in self._libraries:
                stack.push_async_callback(library.reset)
            await self._start_consumers(None)
            for version in range(1, VERSIONS + 1):
                if version > 1:
                    await self._register_next(version)
                await self._start_consumers(version)
                await self._publish_all(stored)
                await self._receive_all()

    async def _create_topic(self) -> None:
        if self.schema_type == "avro":
            first: Schema = AvroSchema.draw(self._dice)
        else:
            first = JsonSchema.draw(self._dice, is_strict=self._json_level == "strict")
        self.history.versions[1] = first
        assert await self._register(first) == 1
        await self._ctl("schemas", "set-compatibility", self._name, "--mode", self.history.mode, "--json-level", self._json_level)
        await self._ctl("topics", "create", self._name, "--intent", "event_stream")
        validation = ["--validation-policy", "enforce", "--enable-payload-validation"]
        await self._ctl("topics", "configure-schema", self._name, "--subject", self._name, *validation)

    async def _register_next(self, version: int) -> None:
        for _ in range(PROPOSALS_MAX):
            schema = self.history.versions[version - 1]
            changes = []
            for _ in range(self._dice.choice([1, 2, 2, 3])):
                schema, change = schema.changed(self._dice)
                changes.append(change)
            if await self._register(schema) == version:
                self.history.versions[version] = schema
                self.counts.update(f"changes: {self.schema_type} {change}" for change in changes)
                return
            self.counts["proposals refused or equivalent"] += 1
        raise AssertionError(f"the registry has accepted none of {PROPOSALS_MAX} changes")

    async def _register(self, schema: Schema) -> int | None:
        """Returns the version, or `None` if the schema is incompatible."""
        definition = schema.definition()
        try:
            registered = await self._ctl(
                "schemas", "register", self._name, "--schema-type", self.schema_type, "--schema", definition
            )
        except AssertionError as error:
            if f"requires {self.history.mode} compatibility" not in str(error):
                error.add_note(definition)
                raise
            return None
        return int(registered["version"])

    async def _start_consumers(self, version: int | None) -> None:
        # A handler fails what it cannot read, so it runs only where it can read everything.
        may_be_handler = version is None or self.history.mode == "full"
        for library in self._libraries:
            option = "latest" if version and self._dice.random() < 0.3 else version
            consumer = Consumer(self._name, f"{library.name}-{version}", option, may_be_handler and self._dice.random() < 0.5)
            await library.start(consumer)
            self._consumers[consumer] = library, version
            self._offsets[consumer] = 0
            self.counts[f"consumers: {library.name} {'handler' if consumer.is_handler else 'loop'}"] += 1

    async def _publish_all(self, stored: Any) -> None:
        for version, schema in self.history.versions.items():
            for library in self._libraries:
                is_minimum = version == len(self.history.versions) and self._dice.random() < 0.5
                subject = self._dice.choice([self._name, None])
                producer = Producer(self._name, subject, f">={version}" if is_minimum else version, self._dice.random() < 0.2)
                value = schema.draw_value(self._dice)
                failure = await library.publish(producer, value)
                assert not failure, f"{producer} in {library.name} cannot publish {value!r}: {failure}"
                message = await stored.receive(timeout=PATIENCE_S)
                self.history.published.append(Published(library.name, version, value, message.schema_version, message.payload))

    async def _receive_all(self) -> None:
        end = len(self.history.published)
        for consumer, (library, version) in self._consumers.items():
            offsets = range(self._offsets[consumer], end)
            try:
                messages = await asyncio.wait_for(library.receive(consumer, len(offsets)), PATIENCE_S)
            except TimeoutError:
                raise RuntimeError(f"{consumer} has not received the offsets in {offsets}") from None
            assert sorted(offset for offset, _ in messages) == list(offsets), f"{consumer} has received {messages}"
            self.history.received += [Received(library.name, version, offset, value) for offset, value in messages]
            self._offsets[consumer] = end

    async def _ctl(self, *arguments: str) -> Any:
        return await asyncio.to_thread(self._broker.ctl_json, *arguments)
