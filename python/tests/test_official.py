"""The three official calls and request and reply, by stubs that protoc makes of the contract: a client that is not ours."""

import base64
import sys
import tempfile
import time
from pathlib import Path

import grpc

from support import JOBS, Case, done, protoc, soon

with tempfile.TemporaryDirectory() as _stubs:
    protoc(f"--python_out={_stubs}", f"--grpc_python_out={_stubs}", "danube/api.proto")
    # As a regular package, the stubs take precedence over the upstream client, which has the same name.
    Path(_stubs, "danube/__init__.py").touch()
    sys.path.insert(0, _stubs)
    from danube import api_pb2 as api
    from danube import api_pb2_grpc as stubs

CHECKPOINT = "x-danube-checkpoint-b64"


class Official:
    """A client with a connection of its own."""

    def __init__(self, case, url=None):
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.initial_reconnect_backoff_ms", 100)]
        channel = grpc.aio.insecure_channel((url or case.broker.url).split("//")[1], options)
        case.addAsyncCleanup(channel.close)
        self.producers, self.consumers = stubs.ProducerServiceStub(channel), stubs.ConsumerServiceStub(channel)

    async def send(self, payload, topic=JOBS, **attributes):
        made = await self.producers.CreateProducer(api.ProducerRequest(producer_name="p", topic_name=topic), wait_for_ready=True)
        attributes = {f"x-danube-{name.replace('_', '-')}": value for name, value in attributes.items()}
        where = api.MsgID(producer_id=made.producer_id, topic_name=topic)
        await self.producers.SendMessage(api.StreamMessage(msg_id=where, payload=payload, producer_name="p", attributes=attributes))

    async def subscribe(self, name, topic=JOBS, subscription="workers", kind="Shared"):
        wish = api.ConsumerRequest(topic_name=topic, consumer_name=name, subscription=subscription, subscription_type=kind)
        consumer = await self.consumers.Subscribe(wish, wait_for_ready=True)
        self.stream = self.consumers.ReceiveMessages(api.ReceiveRequest(consumer_id=consumer.consumer_id))
        await self.stream.initial_metadata()
        return self

    def next(self):
        return soon(self.stream.read())

    def say(self, call, message, **fields):
        request = getattr(api, f"{call}Request")(request_id=7, msg_id=message.msg_id, subscription_name="workers", **fields)
        return soon(getattr(self.consumers, call)(request, wait_for_ready=True))


class Calls(Case):
    async def test_an_extension_and_a_checkpoint_outlast_a_crash(self):
        await self.queue("", "queue: {lease_max: 5m}")
        first = await Official(self).subscribe("first")
        await first.send(b"long", checkpoint_b64="forged")
        message, before = await first.next(), int(1000 * time.time())
        self.assertNotIn(CHECKPOINT, message.attributes)
        for asked, granted in ((3_600_000, 300_000), (60_000, 60_000)):
            answer = await first.say("ExtendVisibility", message, extension_ms=asked)
            self.assertTrue(answer.success and answer.request_id == 7)
            self.assertTrue(before <= answer.new_deadline_ms - granted <= 1000 * time.time(), "from the call on, and capped")
        saved = bytes(range(256)) * 256
        self.assertTrue((await first.say("ReportProgress", message, checkpoint=saved, extension_ms=60_000)).accepted)
        with self.assertRaises(grpc.aio.AioRpcError) as refused:
            await first.say("ReportProgress", message, checkpoint=saved + b"!")
        self.assertEqual(refused.exception.code(), grpc.StatusCode.INVALID_ARGUMENT)
        await self.crash()
        second = await Official(self).subscribe("second")
        await second.send(b"short")
        self.assertEqual((await second.next()).payload, b"short")
        self.assertTrue((await first.say("ExtendVisibility", message, extension_ms=60_000)).success)
        await first.say("Nack", message)
        self.assertEqual(base64.b64decode((await second.next()).attributes[CHECKPOINT]), saved)

    async def test_a_grant_outlasts_a_crash_where_the_topic_uses_leases(self):
        await self.queue("")
        first = await Official(self).subscribe("first")
        await first.send(b"earlier")
        message = await first.next()
        await first.say("ExtendVisibility", message, extension_ms=5_000)
        await first.say("Ack", message)
        await self.crash()
        await first.subscribe("first")
        await first.send(b"running")
        await first.send(b"read ahead")
        held = [await first.next(), await first.next()]
        await self.crash()
        second = await Official(self).subscribe("second")
        await second.send(b"new")
        self.assertEqual((await second.next()).payload, b"new")
        await first.subscribe("first")
        for message in held:
            self.assertTrue((await first.say("ExtendVisibility", message)).success)

    async def test_g3_a_tombstone_stays_beyond_the_retention_time_while_its_tasks_wait(self):
        await self.queue("", "retention: {time: 1ms}")
        client = Official(self)
        await client.send(b"cancelled", root_msg_id="old")
        for root in ("old", *map(str, range(10))):
            await client.consumers.CancelTaskTree(api.CancelTaskTreeRequest(topic_name=JOBS, root_msg_id=root))
        await client.send(b"other")
        await client.subscribe("c")
        self.assertEqual((await client.next()).payload, b"other")

    async def test_g2_a_holder_that_has_lost_its_message_hears_so_and_changes_nothing(self):
        await self.queue("")
        first, second = [await Official(self).subscribe(name) for name in ("first", "second")]
        await first.send(b"t")
        message = await first.next()
        await first.say("ReportProgress", message, checkpoint=b"true", extension_ms=1)
        again = await second.next()
        late = await first.say("ExtendVisibility", message, extension_ms=1)
        self.assertEqual((late.success, late.new_deadline_ms), (False, 0))
        self.assertFalse((await first.say("ReportProgress", message, checkpoint=b"stale")).accepted)
        await first.say("Nack", message)
        await first.say("Ack", message)
        self.assertTrue((await second.say("ExtendVisibility", again)).success)
        await second.say("Nack", again)
        self.assertEqual(base64.b64decode((await first.next()).attributes[CHECKPOINT]), b"true")

    async def test_g3_a_cancel_takes_away_what_is_out_and_skips_what_comes(self):
        await self.queue("")
        await self.broker.ctl("topics", "create", "/default/live", "--intent", "realtime")
        for topic, evicted in ((JOBS, 1), ("/default/live", 0)):
            client = await Official(self).subscribe("c", topic)
            await client.send(b"out", topic, root_msg_id="run")
            message = await client.next()
            answer = await client.consumers.CancelTaskTree(api.CancelTaskTreeRequest(topic_name=topic, root_msg_id="run"))
            self.assertEqual((answer.cancelled, answer.evicted_in_flight), (True, evicted))
            self.assertFalse((await client.say("ExtendVisibility", message, extension_ms=1_000)).success)
            await client.send(b"later", topic, root_msg_id="run")
            await client.send(b"other", topic, root_msg_id="another run")
            self.assertEqual((await client.next()).payload, b"other")

    async def test_a_subscription_for_a_reply_is_in_no_catalog_and_goes_with_its_consumer(self):
        replies, puppet = "/default/replies", await self.puppet()
        await self.apply(f"topics: [{{name: {replies}, intent: realtime}}]")
        caller = await Official(self).subscribe("c", replies, "rr-sub-17", "Exclusive")
        await self.broker.ctl("topics", "configure", replies, "--label", "the-catalog=changes")
        await caller.send(b"?", correlation_id="17", reply_to=replies)
        (await puppet.next()).then(done)
        reply = await caller.next()
        self.assertEqual((reply.payload, reply.attributes["x-danube-correlation-id"]), (b'"done"', "17"))
        self.assertNotIn("rr-sub", await self.broker.ctl("export"))
        self.assertIn("rr-sub", await self.broker.ctl("topics", "describe", replies))
        caller.stream.cancel()

        async def gone():
            while "rr-sub" in await self.broker.ctl("topics", "describe", replies):
                pass

        await soon(gone())
