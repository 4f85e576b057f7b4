"""Plain messages, content types, schemas and schedule options."""

import asyncio
import json
import os
import subprocess
from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from uuid import UUID

from danube_tasks import Context, Refused, worker
from google.protobuf.wrappers_pb2 import Int64Value
from support import JOBS, Case, soon
from test_official import Official
from test_values import NOON


@dataclass
class Payment:
    id: UUID
    at: datetime
    amount: Decimal


class Messages(Case):
    async def test_submit_refuses_a_topic_that_keeps_nothing_until_it_is_replaced(self) -> None:
        await self.broker.ctl("topics", "create", JOBS, "--intent", "realtime")
        async with self.client.subscribe("jobs", "live") as messages:
            with self.assertRaisesRegex(Refused, "keeps nothing.*--intent task_queue"):
                await self.client.submit("jobs", "task")
            await asyncio.gather(*(self.client.publish("jobs", number) for number in range(3)))
            for number in range(3):
                message = await soon(messages.receive())
                self.assertEqual((message.data, await message.ack()), (number, True))
        async with self.client.working(worker("jobs", subscription="workers")(lambda ctx: ctx.data)):
            self.assertEqual(await self.client.request("jobs", 1), 1)
        await self.broker.ctl("topics", "delete", JOBS, "--yes")
        self.assertEqual(await self.client.submit("jobs"), f"{JOBS}@0")

    async def test_payloads_keep_their_type_and_unlabelled_ones_are_read_as_before(self) -> None:
        async with self.client.working(worker("jobs")(lambda ctx: ctx.data)):
            for value in (b"123", "123", 123, b"", "", None, "\udc80"):
                self.assertEqual(await self.client.request("jobs", value), value)
        puppet, official = await self.puppet(), Official(self)
        for payload in (b'{"a": 1}', b"text", b"\xff"):
            await official.send(payload)
        self.assertEqual(await puppet.take(3), [{"a": 1}, "text", b"\xff"])

    async def test_a_forwarded_or_returned_payload_keeps_its_type(self) -> None:
        async def forward(ctx: Context) -> bytes:
            await ctx.client.submit("next", ctx.payload)
            return ctx.payload

        puppet, values = await self.puppet(topic="next"), [{"a": 1}, "123", b"123"]
        async with self.client.working(worker("jobs")(forward)):
            self.assertEqual([await self.client.request("jobs", value) for value in values], values)
            await Official(self).send(b'{"unlabelled": 1}')
            self.assertEqual(await puppet.take(4), [*values, {"unlabelled": 1}])
            self.assertEqual(await soon(self.client.result("jobs@3")), {"unlabelled": 1})

    async def test_a_subscription_keeps_order_and_redelivers_after_a_nack_or_a_crash(self) -> None:
        await self.broker.ctl("topics", "create", "events", "--intent", "event_stream")
        await asyncio.gather(*(self.client.publish("events", number, key="k") for number in range(20)))
        async with self.client.subscribe("events", "audit", type="exclusive", start="earliest", prefetch=3) as messages:
            for number in range(20):
                message = await soon(anext(messages))
                self.assertEqual((message.data, message.key, await message.ack()), (number, "k", True))
            with self.assertRaises(TimeoutError):
                await messages.receive(timeout=0.05)
            await self.client.publish("events", "again")
            await (await soon(messages.receive())).nack("not now", delay="1ms")
            second = await soon(messages.receive())
            await self.crash()
            third = await soon(messages.receive())
            self.assertEqual((second.attempt, third.data, await second.ack(), await third.ack()), (2, "again", False, True))
        self.assertEqual([message async for message in messages], [])

    async def test_schedule_options_apply_to_each_firing_or_are_refused(self) -> None:
        for options in ({"delay": 2}, {"at": NOON}, {"schema": "orders"}, {"data": b"\xff"}):
            with self.assertRaisesRegex(Refused, "schedule"):
                await self.client.schedule("jobs", "sync", every=1, **options)
        puppet = await self.puppet()
        await self.client.schedule("jobs", "sync", b"1", every="1 sec", dedup="sync")
        self.assertEqual(await puppet.take(2), [b"1", b"1"])


class Schemas(Case):
    async def register(self, name: str, kind: str, definition: str, policy: str = "enforce") -> None:
        file = self.broker.data_dir.parent / name
        file.write_text(definition)
        await self.broker.ctl("schemas", "register", name, "--schema-type", kind, "--file", str(file))
        await self.broker.ctl("topics", "create", name, "--intent", "task_queue", "--schema-subject", name, "--partitions", "2")
        await self.broker.ctl("topics", "set-validation-policy", name, "--policy", policy, "--enable-payload-validation")

    async def test_each_format_is_encoded_validated_and_decoded(self) -> None:
        for kind, definition in (
            ("avro", '{"type": "record", "name": "Order", "fields": [{"name": "id", "type": "long"}]}'),
            ("json_schema", '{"type": "object", "properties": {"id": {"type": "integer"}}}'),
            ("protobuf", 'syntax = "proto3"; package shop; message Order { int64 id = 1; }'),
        ):
            await self.register(kind, kind, definition)
            puppet = await self.puppet(topic=kind)
            produce = ("produce", "--service-addr", self.broker.url, "-t", f"/default/{kind}", "--schema-subject", kind)
            subprocess.run([os.environ["DANUBE_BIN"], *produce, "-m", '{"id": 25}'], check=True, capture_output=True)
            await self.client.submit(kind, {"id": 25})
            await self.client.submit(kind, Int64Value(value=25) if kind == "protobuf" else {"id": 25}, schema=kind)
            self.assertEqual(await puppet.take(3), [{"id": 25}] * 3)
            with self.assertRaisesRegex(Refused, f"(?s)does not match version 1 of schema `{kind}`.*id"):
                await self.client.submit(kind, {"id": "many"})
            with self.assertRaisesRegex(Refused, "cannot have a schema"):
                await self.client.schedule(kind, "tick", {"id": 1}, every=1)

    async def test_a_task_stays_json_if_its_queue_does_not_enforce_the_schema(self) -> None:
        await self.register("counts", "avro", '{"type": "record", "name": "C", "fields": [{"name": "n", "type": "int"}]}', "warn")
        puppet = await self.puppet(topic="counts", concurrency=2)
        for options, payload in (({}, b'{"n": 25}'), ({"schema": "counts"}, b"2")):
            await self.client.submit("counts", {"n": 25}, **options)
            ctx = await puppet.next()
            self.assertEqual((ctx.payload, ctx.data), (payload, {"n": 25}))

    async def test_logical_types_references_and_a_topic_that_only_warns(self) -> None:
        money = {"type": "fixed", "name": "Money", "size": 8, "logicalType": "decimal", "precision": 9, "scale": 2}
        await self.register("Money", "avro", json.dumps(money))
        fields = [
            {"name": "id", "type": {"type": "string", "logicalType": "uuid"}},
            {"name": "at", "type": {"type": "long", "logicalType": "timestamp-micros"}},
            {"name": "amount", "type": "Money"},
        ]
        definition = json.dumps({"type": "record", "name": "Payment", "fields": fields})
        await self.register("payments", "avro", definition, "warn")
        payment = Payment(UUID(int=1), NOON, Decimal("12.50"))
        async with self.client.subscribe("payments", "books", data_type=Payment) as messages:
            await self.client.publish("payments", payment)
            message = await soon(messages.receive())
            self.assertEqual((message.data, message.attributes["content-type"]), (payment, "application/octet-stream"))
            with self.assertLogs("danube_tasks", "WARNING"):
                await self.client.publish("payments", {"other": 1})
            self.assertEqual((await soon(messages.receive())).payload, b'{"other": 1}')
